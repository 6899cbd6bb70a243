"""Replaces a stopped program by an injected execve(), which keeps its PID, parent and terminal.

The caller holds all threads of the tree with ptrace.  Any failure before the execve() succeeds is rolled back: the old
program resumes with its original registers and memory.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import struct
import time
from collections.abc import Callable, Sequence

from omcore.host.linux import procfs
from omcore.host.linux.ptrace import (
    ALL_SIGNALS,
    CONT,
    WALL,
    Architecture,
    SeizeError,
    mask,
    no_restart,
    ptrace,
    registers,
    set_registers,
    stop_of,
    waiting,
)
from omcore.host.linux.thread_hold import ThreadHold

_CONT_SYSCALL, _SETOPTIONS = 24, 0x4200
_SYSGOOD, _TRACEEXEC, _EXITKILL = 0x01, 0x10, 0x100000
_SIGTRAP, _SIGSTOP, _SIGKILL = 5, 19, 9
_EVENT_EXEC = _SIGTRAP | 4 << 8
_SYSCALL_STOP = _SIGTRAP | 0x80
_WAIT_S = 10.0
_MOST_ERRNO, _MOST_STOPS = 4095, 10_000
_FD_PATH_BYTES = 32
_MFD_CLOEXEC, _MFD_EXEC = 1, 0x10
_NOEXEC_SETTING = "/proc/sys/vm/memfd_noexec"  # came with MFD_EXEC, in Linux 6.3
_OF_TIMERS, _ITIMERVAL = (14, 26, 27), 32  # SIGALRM, SIGVTALRM, SIGPROF; the size of a timer's setting
_SIGNAL_AND_CODE, _BY_KERNEL = struct.Struct("i4xi"), 0x80  # of a siginfo; SI_KERNEL
_MOST_CODE = 4 << 20  # bytes of a mapping that are searched for a system call instruction
_RED_ZONE = 256  # below the stack pointer, x86-64 keeps 128 bytes that are in use


class NotAProgram(SeizeError):
    """An execve() was permitted, but the file has no known format."""


def block(at: int, path: bytes, argv: list[bytes], env: list[bytes]) -> tuple[bytes, int, int, int]:
    """Lay out execve() arguments for address `at`; return the bytes and the addresses of path, argv and envp."""
    text, places = bytearray(), []
    for word in (path, *argv, *env):
        places.append(at + len(text))
        text += word + b"\0"
    text += bytes(-len(text) % 8)
    lists = [*places[1 : 1 + len(argv)], 0, *places[1 + len(argv) :], 0]
    first = at + len(text)
    return bytes(text) + struct.pack(f"<{len(lists)}Q", *lists), places[0], first, first + 8 * (len(argv) + 1)


class Maps:
    """A stopped process's memory, searched for a system call instruction and for scratch space."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self._memory = os.open(f"/proc/{pid}/mem", os.O_RDWR | os.O_CLOEXEC)
        self._mappings = procfs.maps(pid)

    def call(self, machine: Architecture) -> int:
        """Return the address of a system call instruction in the process; raises SeizeError if there is none."""
        code = [one for one in self._mappings if "x" in one.permissions and one.path != "[vsyscall]"]
        code.sort(key=lambda one: (one.path != "[vdso]", "libc" not in one.path))
        for one in code:
            try:
                data = os.pread(self._memory, min(one.size, _MOST_CODE), one.start)
            except OSError:
                continue
            at = machine.find_call(data)
            if at >= 0:
                return one.start + at
        raise SeizeError("no system call instruction was found in its memory")

    def room(self, below: int, size: int) -> int:
        """Return an aligned address with `size` writable bytes: on the stack below `below`, or else anywhere."""
        writable = [one for one in self._mappings if "w" in one.permissions]
        at = (below - _RED_ZONE - size) & ~15
        if any(one.start <= at and below <= one.end for one in writable):
            return at
        for one in writable:
            if not one.shared and one.size >= size and not one.path.startswith("[v"):
                return one.start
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

    def __init__(self, root: int, pids: list[int], hold: ThreadHold) -> None:
        self.root = root
        self.pids = pids
        self.hold = hold
        self.late: list[int] = []  # signals that cannot be blocked and came meanwhile: sent again at the end
        self._options = _SYSGOOD | _TRACEEXEC

    def tie_to_us(self) -> None:
        """Make the kernel kill the tree, and not resume it, if we die while we hold it; raises SeizeError."""
        self._options |= _EXITKILL
        for thread in self.hold.threads:
            ptrace(_SETOPTIONS, thread, 0, self._options)

    def replace(
        self,
        path: bytes,
        argv: list[bytes],
        env: list[bytes],
        machine: Architecture,
        code: bytes = b"",
        keeps: Sequence[Sequence[int]] = (),
    ) -> None:
        """Make the root process exec another program.  On SeizeError the old one is unchanged and still stopped.

        With `code`, the program is a new file in memory, whose name is `path`.  It inherits 0, 1, 2 and `keeps`.
        Each of those is a number in the root, then a process of the tree that has the file, and its number there.
        They are in the order of the first.
        """
        root = self.root
        maps = Maps(root)
        try:
            before, blocked = registers(root, machine), mask(root)
            call = maps.call(machine)
            size = len(block(0, path + bytes(_FD_PATH_BYTES), argv, env)[0])
            at = maps.room(machine.get(before, "sp"), size)
            kept = maps.read(at, size)
            own = [fd for fd, pid, _ in keeps if pid == root]
            closing = [fd for fd in (0, 1, 2, *own) if _closes_on_exec(root, fd)]  # 0 to 2 in Node.js
            ptrace(_SETOPTIONS, root, 0, self._options)
            undo: list[tuple[str, tuple[int, ...]]] = []

            def run(name: str, *arguments: int) -> int:
                set_registers(root, machine.calling(before, call, name, *arguments))
                if "asked" not in machine.places:
                    no_restart(root)
                return self._run(machine, name)

            try:
                mask(root, ALL_SIGNALS)  # signals stay pending for the new program
                for fd, pid, theirs in keeps:
                    if pid != root:
                        _borrow(run, fd, pid, theirs)
                        undo.append(("close", (fd,)))
                if code:
                    maps.write(at, path + b"\0")
                    fd = run("memfd_create", at, _MFD_CLOEXEC | (_MFD_EXEC if os.path.exists(_NOEXEC_SETTING) else 0))
                    undo.append(("close", (fd,)))
                    self._fill(fd, code)
                    path = b"/proc/self/fd/%d" % fd
                data, *addresses = block(at, path, argv, env)
                maps.write(at, data)
                for fd in closing:
                    undo.append(("fcntl", (fd, fcntl.F_SETFD, fcntl.FD_CLOEXEC)))
                    run("fcntl", fd, fcntl.F_SETFD, 0)
                run("execve", *addresses)
            except SeizeError:
                try:
                    for name, arguments in undo if root in self.hold.threads else ():
                        run(name, *arguments)
                finally:
                    if root in self.hold.threads:
                        maps.write(at, kept)
                        set_registers(root, before)
                        mask(root, blocked)
                raise
        finally:
            maps.close()
        self._stop_timers(machine)

    def _stop_timers(self, machine: Architecture) -> None:
        """Stop the interval timers, which outlive execve(), and drop their signals.  The copy has its own."""
        root = self.root
        try:
            while self._next_stop("execve") != _SYSCALL_STOP:
                pass
            before = registers(root, machine)
            with contextlib.closing(Maps(root)) as maps:
                call, never = maps.call(machine), maps.room(machine.get(before, "sp"), _ITIMERVAL)
                maps.write(never, bytes(_ITIMERVAL))
            try:
                for which in range(len(_OF_TIMERS)):
                    set_registers(root, machine.calling(before, call, "setitimer", which, never, 0))
                    self._run(machine, "setitimer")
            finally:
                set_registers(root, before)
            pending = [_SIGNAL_AND_CODE.unpack_from(info) for info in waiting(root)]
        except SeizeError, OSError:
            return  # it was killed
        self.drop_signals([number for number in _OF_TIMERS if (number, _BY_KERNEL) in pending])

    def _fill(self, fd: int, code: bytes) -> None:
        try:
            with open(os.open(f"/proc/{self.root}/fd/{fd}", os.O_WRONLY | os.O_CLOEXEC), "wb") as file:
                file.write(code)
        except OSError as error:
            raise SeizeError(f"its deputy cannot be written: {error.strerror}") from error

    def run_until_named(self, machine: Architecture) -> None:
        """Let the new program run until it has set its name, also if the old one was stopped."""
        number = "asked" if "asked" in machine.places else "number"
        try:
            for _ in range(_MOST_STOPS):
                in_call = self._next_stop("prctl") == _SYSCALL_STOP
                if in_call and machine.get(registers(self.root, machine), number) == machine.numbers["prctl"]:
                    while self._next_stop("prctl") != _SYSCALL_STOP:
                        pass
                    return
        except SeizeError:
            return  # it was killed, or will do that by itself

    def _run(self, machine: Architecture, name: str) -> int:
        """Run the root process until its system call has ended; return its result, or raise SeizeError."""
        inside = False
        while (what := self._next_stop(name)) != _EVENT_EXEC:
            if what == _SYSCALL_STOP and inside:
                result = machine.get(registers(self.root, machine), "result")
                if (code := 2**64 - result) <= _MOST_ERRNO:
                    kind = NotAProgram if code == errno.ENOEXEC else SeizeError
                    raise kind(f"its {name}() failed: {os.strerror(code)}")
                return result
            inside = inside or what == _SYSCALL_STOP
        return 0

    def _next_stop(self, name: str) -> int:
        """Run the root process until it enters or leaves a call, or stops otherwise; return the kind of its stop."""
        ptrace(_CONT_SYSCALL, self.root)
        until = time.monotonic() + _WAIT_S
        while True:
            pid, status = os.waitpid(-1, WALL | os.WNOHANG)
            if pid == 0:
                if time.monotonic() > until:
                    raise SeizeError(f"its {name}() does not return")
                time.sleep(0.0001)
            elif not os.WIFSTOPPED(status):
                self.hold.threads.pop(pid, None)  # the other threads end with the old program
                if pid == self.root:
                    raise SeizeError("it was killed")
            elif pid == self.root:
                if 0 < (what := status >> 8) < 65 and what != _SIGTRAP:
                    self.late.append(what)
                return what

    def drop_signals(self, saved: list[int]) -> None:
        """Discard the pending signals that were saved in the image, or the deputy would deliver them a second time."""
        root = self.root
        try:
            for number in saved:
                fields = procfs.status(root)
                bit = 1 << number - 1 if 0 < number <= 64 and number not in (_SIGKILL, _SIGSTOP) else 0
                if not (int(fields["SigPnd"], 16) | int(fields["ShdPnd"], 16)) & bit:
                    continue
                mask(root, ALL_SIGNALS & ~bit)
                ptrace(CONT, root)
                if (stop_of(root) or 0) >> 8 == _SIGSTOP:
                    self.late.append(_SIGSTOP)
                mask(root, ALL_SIGNALS)
        except SeizeError, OSError:
            return  # it was killed

    def kill_others(self) -> None:
        """Kill all processes of the tree except its root; they resume elsewhere."""
        for pid in self.pids:
            if pid != self.root:
                _kill(pid, _SIGKILL)
        until = time.monotonic() + _WAIT_S
        while self.hold.threads.keys() - {self.root} and time.monotonic() < until:
            try:
                pid, status = os.waitpid(-1, WALL | os.WNOHANG)
            except ChildProcessError:
                return
            if pid and not os.WIFSTOPPED(status):
                self.hold.threads.pop(pid, None)
            elif not pid:
                time.sleep(0.0002)

    def leave(self) -> None:
        """Release all held threads."""
        self.hold.release()
        for number in self.late:
            _kill(self.root, number)


def _borrow(run: Callable[..., int], fd: int, pid: int, theirs: int) -> None:
    """Give the process that makes the calls of `run` another one's descriptor, as the lowest free number `fd`."""
    process = run("pidfd_open", pid, 0)
    try:
        borrowed = run("pidfd_getfd", process, theirs, 0)
    finally:
        run("close", process)
    if borrowed == fd:
        return
    try:
        if (got := run("fcntl", borrowed, fcntl.F_DUPFD, fd)) != fd:
            run("close", got)
            raise SeizeError("it has just opened or closed a file")
    finally:
        run("close", borrowed)


def _closes_on_exec(pid: int, fd: int) -> bool:
    try:
        return bool(procfs.parse_flags(procfs.read(pid, f"fdinfo/{fd}")) & os.O_CLOEXEC)
    except FileNotFoundError:
        return False  # it is closed


def _kill(pid: int, number: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, number)
