"""Injects system calls into processes of the job that are held by ptrace.

Afterwards each process gets its registers and signal mask back.  It is not single-stepped, because that would reset a
SIGTRAP that it ignores.
Files are passed to it as descriptors over a socket.
"""

from __future__ import annotations

import contextlib
import errno
import os
import struct
from collections.abc import Callable

from omcore.capture import pod_processes
from omcore.host.linux import procfs, ptrace, syscalls
from omcore.host.linux.ptrace import SeizeError

OWN_CALL = 0x6F6D7661
"""The upper half of the fifth argument of an injected call.  A filter that notifies the shim lets such a call pass."""
_MAY_BE_TRAPPED = ("flock", "connect", "mmap", "lseek", "openat", "seccomp")  # none of these reads that half
_PAGE = 4096
_SEQUENCE_AT = 8  # of rseq_cs in struct rseq
_ERRORS = 2**64 - 4095
_SIGTRAP, _SIGSTOP, _EVENT_STOP = 5, 19, 128
_MARKED = 0x80  # in the signal of a stop at a system call, if the tracer has asked for that
PRIVATE_ANONYMOUS, _MOVE_THERE = 0x22, 3  # of mmap() and mremap()
_MAY_MOVE = 1
_UNIX, _STREAM, _CLOSE_ON_EXEC = 1, 1, 0x40000000  # of socket() and recvmsg()
_CONTROL = struct.Struct("Nii")
_MOST_AT_ONCE = 250  # descriptors that the kernel passes with one message
_last_vdso: dict[int, tuple[int, bytes]] = {}  # of one process


class DescriptorPasser:
    """A socket in the pod's /run over which held processes receive descriptors from the shim."""

    def __init__(self) -> None:
        self.path = f"/run/omview-{os.urandom(8).hex()}"
        self._fd = syscalls.listen_at(self.path)

    def hand(self, parts: list[list[int]]) -> int:
        """Send descriptors to the process that has just connected; close the returned connection once it has them."""
        fd = syscalls.accept(self._fd)
        for files in parts:
            syscalls.send_fds(fd, files)
        return fd

    def close(self) -> None:
        """Close the socket and remove its name."""
        os.close(self._fd)
        os.unlink(self.path)


class CallFailed(SeizeError):
    """An injected system call has returned an error."""

    def __init__(self, pid: int, number: int) -> None:
        super().__init__(f"process {pid}: {os.strerror(number)}")
        self.errno = number


def _vdso(process: int, thread: int) -> tuple[int, bytes]:
    """Return the address and content of a process's vDSO, or no content.

    Each thread adds mappings, so searching them again for each would take quadratic time.
    """
    if known := _last_vdso.get(process):
        with contextlib.suppress(OSError):
            if pod_processes.peek(thread, known[0], len(known[1])) == known[1]:
                return known
    _last_vdso.clear()
    data = procfs.read(thread, "maps")
    line = data[: data.find(b" [vdso]\n") + 1].rpartition(b"\n")[2]
    if not line:
        return 0, b""
    start, end = (int(word, 16) for word in line.partition(b" ")[0].split(b"-"))
    if code := pod_processes.peek(thread, start, end - start):
        _last_vdso[process] = start, code
    return start, code


class Agent:
    """Runs system calls inside one held process; `leave`, or the end of a `with`, restores its state."""

    def __init__(self, pid: int, tid: int) -> None:
        self.pid, self._tid = pid, tid
        self._machine = ptrace.MACHINES[os.uname().machine]
        status = procfs.status(pid)
        if pod_processes.seccomp_mode(pid, status) != "0":
            ptrace.suspend_filter(tid)
        elif status.get("Seccomp", "0") != "0":  # omview's own filter lets a call run once it has stopped for us
            ptrace.set_options(tid, ptrace.O_TRACE_SECCOMP)
        self._before = ptrace.registers(tid, self._machine)
        self._at = self._instruction(int(status["Tgid"]))
        self._blocked = ptrace.mask(tid)
        # Running outside of a restartable sequence makes the kernel forget that the thread was inside one.
        area = ptrace.sequence_area(tid)
        self._sequence = (area + _SEQUENCE_AT, pod_processes.peek(self.pid, area + _SEQUENCE_AT, 8)) if area else None
        ptrace.mask(tid, ptrace.ALL_SIGNALS)
        self._late: list[int] = []
        self._dead = self._in_call = False
        self._room = 0
        self._opened: list[int] = []
        self._mapped: list[tuple[int, int]] = []

    def _instruction(self, process: int) -> int:
        start, code = _vdso(process, self.pid)
        if (found := self._machine.find_call(code)) < 0:
            raise SeizeError("no system call instruction was found in its memory")
        return start + found

    def __enter__(self) -> Agent:
        return self

    def __exit__(self, *_: object) -> None:
        self.leave()

    def call(self, name: str, *arguments: int) -> int:
        """Run one system call in the process and return its result; raises SeizeError if it fails."""
        tid, machine = self._tid, self._machine
        if name in _MAY_BE_TRAPPED:
            padded = (*arguments, 0, 0, 0, 0)
            arguments = (*padded[:4], padded[4] & 0xFFFFFFFF | OWN_CALL << 32, *arguments[5:])
        ptrace.set_registers(tid, machine.calling(self._before, self._at, name, *arguments))
        if "asked" not in machine.places:
            ptrace.no_restart(tid)
        self._in_call = True
        for _ in ("entry", "exit"):
            while self._next_stop(ptrace.to_next_call) >> 8 & ~_MARKED != _SIGTRAP:
                pass
        result = machine.get(ptrace.registers(tid, machine), "result")
        if result >= _ERRORS:
            raise CallFailed(self.pid, 2**64 - result)
        return result

    def _next_stop(self, resume: Callable[[int], None]) -> int:
        """Resume the thread, and return its wait status when it has stopped again."""
        try:
            resume(self._tid)
            status = ptrace.stop_of(self._tid) or 0
        except SeizeError:
            self._dead = True
            raise
        if ptrace.signalled(status) and os.WSTOPSIG(status) & ~_MARKED != _SIGTRAP:
            if os.WSTOPSIG(status) != _SIGSTOP:  # the only one that cannot be blocked, unless the call itself faults
                raise SeizeError(f"process {self.pid} cannot make a call: signal {os.WSTOPSIG(status)}")
            self._late.append(_SIGSTOP)
        return status

    def open(self, name: str, *arguments: int) -> int:
        """Inject a system call that returns a descriptor; `leave` closes that descriptor in the process."""
        self._opened.append(self.call(name, *arguments))
        return self._opened[-1]

    def argument(self, data: bytes) -> int:
        """Put bytes into the process for its next call, and return their address."""
        self._write(0, data)
        return self._room

    def take(self, passer: DescriptorPasser, files: list[int]) -> list[int]:
        """Pass descriptors to the process and return their numbers there; `leave` closes them."""
        address = struct.pack("H", _UNIX) + passer.path.encode() + b"\0"
        control = _PAGE - _CONTROL.size - 4 * _MOST_AT_ONCE
        connection = self.open("socket", _UNIX, _STREAM | os.O_CLOEXEC, 0)
        taken: list[int] = []
        self.call("connect", connection, self.argument(address), len(address))
        ours = passer.hand([files[at : at + _MOST_AT_ONCE] for at in range(0, len(files), _MOST_AT_ONCE)])
        try:
            while len(taken) < len(files):
                room = self._room
                size = _CONTROL.size + 4 * min(_MOST_AT_ONCE, len(files) - len(taken))
                self._write(64, syscalls.MESSAGE.pack(0, 0, room + 160, 1, room + control, size, 0))
                self._write(160, struct.pack("PN", room + 192, 1))
                self.call("recvmsg", connection, room + 64, _CLOSE_ON_EXEC)
                length, _, _ = _CONTROL.unpack_from(
                    came := self.read(room + control, size)
                )  # 0 where not even one fits
                fresh = struct.unpack_from(f"{max(0, length - _CONTROL.size) // 4}i", came, _CONTROL.size)
                self._opened += fresh
                taken += fresh
                if length < size:
                    raise SeizeError(f"process {self.pid}: {os.strerror(errno.EMFILE)}")
        finally:
            os.close(ours)
        return taken

    def _write(self, at: int, data: bytes) -> None:
        """Write into a scratch page in the process, which is mapped on first use."""
        if not self._room:
            self._room = self.map(0, _PAGE, 3, PRIVATE_ANONYMOUS, 2**64 - 1, 0)
        pod_processes.poke(self.pid, self._room + at, data)

    def read(self, address: int, size: int) -> bytes:
        """Read from the process's memory."""
        return pod_processes.peek(self.pid, address, size)

    def map(self, *arguments: int) -> int:
        """Call mmap() in the process; `leave` unmaps the result."""
        start = self.call("mmap", *arguments)
        self._mapped.append((start, arguments[1]))
        return start

    def keep(self, start: int, size: int) -> None:
        """Keep a mapping created by `map`, so that `leave` does not unmap it."""
        self._mapped.remove((start, size))

    def remap(self, start: int, size: int, new_size: int) -> int:
        """Resize a temporary mapping, or duplicate a shared one if `size` is 0; `leave` unmaps the result."""
        new = self.call("mremap", start, size, new_size, _MAY_MOVE)
        self._mapped = [*(one for one in self._mapped if one != (start, size)), (new, new_size)]
        return new

    def unmap(self, start: int, size: int) -> None:
        """Unmap one of the agent's temporary mappings now."""
        self.call("munmap", start, size)
        self._mapped.remove((start, size))

    def move(self, start: int, size: int, place: int) -> None:
        """Move a mapping of the process to the address `place`, replacing whatever is mapped there."""
        self.call("mremap", start, size, size, _MOVE_THERE, place)

    def replace_mapping(self, start: int, size: int, place: int) -> None:
        """Permanently replace the mapping at `place` with one of the agent's temporary mappings."""
        try:
            self.move(start, size, place)
            self.keep(start, size)
        except SeizeError:
            if not self._dead:  # else the caller must still finish the other processes
                raise

    def replace(self, new: int, number: int, flags: int) -> None:
        """Replace the process's descriptor `number` with a duplicate of `new`."""
        try:
            self.call("dup3", new, number, flags & os.O_CLOEXEC)
        except SeizeError:
            if not self._dead:  # else the caller must still finish the other processes
                raise

    def leave(self) -> None:
        """Remove temporary mappings and descriptors, and restore registers and signal mask; the process stays held."""
        try:
            self._leave()
        except SeizeError:
            if not self._dead:
                raise

    def _leave(self) -> None:
        for start, size in self._mapped:
            self.call("munmap", start, size)
        for number in self._opened:
            self.call("close", number)
        if self._in_call:  # the thread restarts an interrupted call only from the kind of stop that we found it in
            ptrace.interrupt(self._tid)
            while self._next_stop(lambda tid: ptrace.ptrace(ptrace.CONT, tid)) >> 16 != _EVENT_STOP:
                pass
        ptrace.set_registers(self._tid, self._before)
        ptrace.mask(self._tid, self._blocked)
        if self._sequence and any(self._sequence[1]):
            pod_processes.poke(self.pid, *self._sequence)
        for number in self._late:
            os.kill(self.pid, number)
