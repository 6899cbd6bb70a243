"""Replaces a stopped program by an injected execve(), which keeps its PID, parent and terminal.

Who calls this holds all threads of the tree by ptrace.  Until the execve() has succeeded everything can be taken back,
and is: the old program then goes on with the registers and memory that it had.
"""

from __future__ import annotations

import ctypes
import os
import struct
import time

from omcore.linux.ptrace import (
    ALL_SIGNALS,
    Machine,
    SeizeError,
    mask,
    no_restart,
    ptrace,
    registers,
    set_registers,
)

_CONT_SYSCALL, _DETACH = 24, 17
_SETOPTIONS, _SEIZE, _INTERRUPT = 0x4200, 0x4206, 0x4207
_SYSGOOD, _TRACEEXEC = 0x01, 0x10
_WALL, _WNOHANG = 0x40000000, 1
_SIGTRAP, _SIGSTOP, _SIGKILL = 5, 19, 9
_EVENT_EXEC = _SIGTRAP | 4 << 8
_SYSCALL_STOP = _SIGTRAP | 0x80
_WAIT_S = 10.0
_MOST_CODE = 4 << 20  # bytes of a mapping that are searched for a system call instruction
_RED_ZONE = 256  # below the stack pointer, x86-64 keeps 128 bytes that are in use
_libc = ctypes.CDLL(None)


def block(at: int, path: bytes, argv: list[bytes], env: list[bytes]) -> tuple[bytes, int, int, int]:
    """The memory that execve() wants to see at `at`: its bytes, and the addresses of path, argv and envp."""
    text, places = bytearray(), []
    for word in (path, *argv, *env):
        places.append(at + len(text))
        text += word + b"\0"
    text += bytes(-len(text) % 8)
    lists = [*places[1 : 1 + len(argv)], 0, *places[1 + len(argv) :], 0]
    first = at + len(text)
    return bytes(text) + struct.pack(f"<{len(lists)}Q", *lists), places[0], first, first + 8 * (len(argv) + 1)


class Maps:
    """The memory of a stopped process: where a call instruction is, and where a few bytes can lie for a moment."""

    def __init__(self, pid: int, uid: int) -> None:
        self.pid = pid
        self._memory = open_as(uid, f"/proc/{pid}/mem", os.O_RDWR)
        self._ranges: list[tuple[int, int, str, str]] = []
        with open(f"/proc/{pid}/maps", encoding="utf-8", errors="replace") as file:
            for line in file:
                words = line.split(None, 5)
                start, _, end = words[0].partition("-")
                name = words[5].strip() if len(words) > 5 else ""
                self._ranges.append((int(start, 16), int(end, 16), words[1], name))

    def call(self, machine: Machine) -> int:
        """Address of an instruction that calls the kernel; raises SeizeError when there is none."""
        code = [r for r in self._ranges if "x" in r[2] and r[3] != "[vsyscall]"]
        code.sort(key=lambda r: (r[3] != "[vdso]", "libc" not in r[3]))
        for start, end, _, _ in code:
            try:
                data = os.pread(self._memory, min(end - start, _MOST_CODE), start)
            except OSError:
                continue
            at = machine.find_call(data)
            if at >= 0:
                return start + at
        raise SeizeError("no instruction that calls the kernel was found in it")

    def room(self, below: int, size: int) -> int:
        """An aligned address with `size` writable bytes: on the stack below `below`, or else anywhere."""
        for start, end, permissions, _ in self._ranges:
            at = (below - _RED_ZONE - size) & ~15
            if start <= at and below <= end and "w" in permissions:
                return at
        for start, end, permissions, name in self._ranges:
            if "w" in permissions and "p" in permissions and end - start >= size and not name.startswith("[v"):
                return start
        raise SeizeError("it has no writable memory")

    def read(self, at: int, size: int) -> bytes:
        """Read from the process's memory."""
        return os.pread(self._memory, size, at)

    def write(self, at: int, data: bytes) -> None:
        """Write to the process's memory."""
        if os.pwrite(self._memory, data, at) != len(data):
            raise SeizeError("its memory cannot be written")

    def close(self) -> None:
        """Close the process's memory file."""
        os.close(self._memory)


class Seizure:
    """Holds all threads of a frozen tree, in order to replace its root and kill the rest."""

    def __init__(self, root: int, pids: list[int], uid: int) -> None:
        self.root = root
        self.uid = uid
        self.pids = pids
        self.held: set[int] = set()
        self.late: list[int] = []  # signals that cannot be blocked and came meanwhile: sent again at the end

    def take(self, freeze: str) -> None:
        """Seize every thread while frozen, thaw, and wait until all have stopped; raises SeizeError."""
        self.pids = [pid for pid in self.pids if pid == self.root or not _has_ended(pid)]
        for pid in self.pids:
            for name in os.listdir(f"/proc/{pid}/task"):
                ptrace(_SEIZE, int(name))
                self.held.add(int(name))
                ptrace(_INTERRUPT, int(name))
        with open(freeze, "w", encoding="ascii") as file:
            file.write("0")
        until = time.monotonic() + _WAIT_S
        for tid in sorted(self.held):
            while True:
                pid, status = os.waitpid(tid, _WALL | _WNOHANG)
                if pid == tid and os.WIFSTOPPED(status):
                    break
                if pid == tid:
                    self.held.discard(tid)
                    raise SeizeError(f"thread {tid} has ended")
                if time.monotonic() > until:
                    raise SeizeError(f"thread {tid} does not stop")
                time.sleep(0.0002)
        for pid in self.pids:  # what we hold keeps its PID; before, one may have been killed and its PID used again
            if _owners(pid) != {str(self.uid)}:
                raise SeizeError(f"process {pid} is another one now")

    def replace(self, path: bytes, argv: list[bytes], env: list[bytes], machine: Machine) -> None:
        """Make the root another program; raises SeizeError with the old one as it was, still stopped."""
        root = self.root
        maps = Maps(root, self.uid)
        try:
            before, blocked = registers(root, machine), mask(root)
            call = maps.call(machine)
            size = len(block(0, path, argv, env)[0])
            at = maps.room(machine.get(before, "sp"), size)
            kept = maps.read(at, size)
            data, *addresses = block(at, path, argv, env)
            ptrace(_SETOPTIONS, root, 0, _SYSGOOD | _TRACEEXEC)
            try:
                mask(root, ALL_SIGNALS)  # what comes now waits for the new program
                maps.write(at, data)
                set_registers(root, machine.calling(before, call, "execve", *addresses))
                if "asked" not in machine.places:
                    no_restart(root)
                self._run(machine)
            except SeizeError:
                if root in self.held:
                    maps.write(at, kept)
                    set_registers(root, before)
                    mask(root, blocked)
                raise
        finally:
            maps.close()

    def _run(self, machine: Machine) -> None:
        """Let the root go until its execve() has succeeded or failed."""
        root, inside = self.root, False
        ptrace(_CONT_SYSCALL, root)
        until = time.monotonic() + _WAIT_S
        while True:
            pid, status = os.waitpid(-1, _WALL | _WNOHANG)
            if pid == 0:
                if time.monotonic() > until:
                    raise SeizeError("its execve() does not return")
                time.sleep(0.0002)
            elif not os.WIFSTOPPED(status):
                self.held.discard(pid)  # the other threads end with the old program
                if pid == root:
                    raise SeizeError("it was killed")
            elif pid == root:
                what = status >> 8
                if what == _EVENT_EXEC:
                    return
                if what == _SYSCALL_STOP and inside:
                    code = machine.get(registers(root, machine), "result")
                    raise SeizeError(f"its execve() failed: {os.strerror(2**64 - code)}")
                inside = inside or what == _SYSCALL_STOP
                if what != _SYSCALL_STOP and 0 < what < 65 and what != _SIGTRAP:
                    self.late.append(what)
                ptrace(_CONT_SYSCALL, root)

    def kill_others(self) -> None:
        """Kill all processes of the tree except its root; they go on elsewhere."""
        for pid in self.pids:
            if pid != self.root:
                _kill(pid, _SIGKILL, self.uid)
        until = time.monotonic() + _WAIT_S
        while self.held - {self.root} and time.monotonic() < until:
            try:
                pid, status = os.waitpid(-1, _WALL | _WNOHANG)
            except ChildProcessError:
                return
            if pid and not os.WIFSTOPPED(status):
                self.held.discard(pid)
            elif not pid:
                time.sleep(0.0002)

    def leave(self) -> None:
        """Release all held threads."""
        for tid in sorted(self.held, reverse=True):
            try:
                ptrace(_DETACH, tid)
            except SeizeError:
                continue  # it ended
        self.held.clear()
        for number in self.late:
            _kill(self.root, number, self.uid)


def open_as(uid: int, path: str, flags: int) -> int:
    """Open a file as its owner, with our right to trace: root may not open everybody's in every service."""
    _libc.setfsuid(uid)
    try:
        return os.open(path, flags | os.O_CLOEXEC)
    finally:
        _libc.setfsuid(os.geteuid())


def _has_ended(pid: int) -> bool:
    """Whether only the exit status is left of a process; that cannot be traced, and need not be killed."""
    with open(f"/proc/{pid}/stat", "rb") as file:
        return file.read().rpartition(b") ")[2].startswith(b"Z") and len(os.listdir(f"/proc/{pid}/task")) == 1


def _owners(pid: int) -> set[str]:
    """Real, effective, saved and file system uid."""
    with open(f"/proc/{pid}/status", encoding="utf-8", errors="replace") as file:
        return next((set(line.split()[1:]) for line in file if line.startswith("Uid:")), set())


def _kill(pid: int, number: int, uid: int) -> None:
    """Send a signal as the owner of the process: root may not in every service."""
    ours = os.geteuid()
    try:
        os.seteuid(uid)
        os.kill(pid, number)
    except ProcessLookupError:
        return
    finally:
        os.seteuid(ours)
