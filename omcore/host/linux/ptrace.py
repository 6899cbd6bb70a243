"""ptrace(2) operations for the shim and `adoption/holder.py`, on each supported architecture.

The shim traces a stopped copy (`shim/lifecycle/hold.py`) and the CRIU that restores a job.  It must learn of
CRIU's death before the kernel releases CRIU's tracees, and must inject one call into the job's root process before that
executes anything (`make_subreaper`).
"""

from __future__ import annotations

import ctypes
import os
import struct

import msgspec

from omcore.common.libc import libc
from omcore.host.linux.call_numbers import AARCH64, X86_64

_TRACEME, _PEEKTEXT, CONT, _SINGLESTEP, _DETACH, _SYSCALL = 0, 1, 7, 9, 17, 24
_SETOPTIONS, _O_SUSPEND_SECCOMP = 0x4200, 0x200000
_PEEKUSER, _GET_RSEQ_CONFIGURATION = 3, 0x420F
_GETSIGINFO, _PEEKSIGINFO, _GETSIGMASK, _SETSIGMASK = 0x4202, 0x4209, 0x420A, 0x420B
_GETEVENTMSG, _GETREGSET, _SETREGSET, SEIZE, _INTERRUPT, _LISTEN = 0x4201, 0x4204, 0x4205, 0x4206, 0x4207, 0x4208
_O_FORK, _O_VFORK, _O_CLONE, _O_EXIT = 0x02, 0x04, 0x08, 0x40
_EVENT_BIRTH, _EVENT_EXIT, _EVENT_STOP = (1, 2, 3), 6, 128
_NT_PRSTATUS, _NT_PRFPREG, _NT_X86_XSTATE, _NT_ARM_SYSTEM_CALL = 1, 2, 0x202, 0x404
_MOST_XSAVE_BYTES = 1 << 16
_STOPPING = (19, 20, 21, 22)  # SIGSTOP, SIGTSTP, SIGTTIN, SIGTTOU
_SIGINFO, _AT_ONCE, _OF_PROCESS = 128, 64, 1
_UNTOUCHED = 2**64 - 1
_PR_SET_CHILD_SUBREAPER = 36
_ARGUMENTS = ("first", "second", "third", "fourth", "fifth", "sixth")


WALL = 0x40000000  # of waitpid(): threads too
O_TRACE_SECCOMP = 0x80
ALL_SIGNALS = 2**64 - 1


class SeizeError(Exception):
    """A ptrace operation failed; the text goes to the engine."""


class Architecture(msgspec.Struct, eq=False):
    """An architecture's system call convention and its register layout under ptrace."""

    size: int  # of all registers
    call: bytes  # the instruction
    step: int  # its alignment
    numbers: dict[str, int]  # of its system calls
    places: dict[str, int]

    def get(self, registers: bytes, name: str) -> int:
        """Read one register by name."""
        (value,) = struct.unpack_from("<Q", registers, self.places[name])
        return int(value)

    def put(self, registers: bytes, **values: int) -> bytes:
        """Return a copy of `registers` with the named registers changed."""
        changed = bytearray(registers)
        for name, value in values.items():
            struct.pack_into("<Q", changed, self.places[name], value)
        return bytes(changed)

    def find_call(self, code: bytes) -> int:
        """Return the offset of a system call instruction in `code`, or -1."""
        at = code.find(self.call)
        while at >= 0 and at % self.step:
            at = code.find(self.call, at + 1)
        return at

    def calling(self, registers: bytes, at: int, name: str, *arguments: int) -> bytes:
        """Return the registers of a thread that is about to call the kernel at `at`."""
        values = {"pc": at, "number": self.numbers[name], **dict(zip(_ARGUMENTS, arguments, strict=False))}
        if "asked" in self.places:
            values["asked"] = _UNTOUCHED  # else the kernel would restart a call that was interrupted
        return self.put(registers, **values)


MACHINES = {
    # struct user_regs_struct: r15 r14 r13 r12 rbp rbx r11 r10 r9 r8 rax rcx rdx rsi rdi orig_rax rip cs eflags rsp ...
    "x86_64": Architecture(
        216, b"\x0f\x05", 1, X86_64,
        {
            **{"pc": 128, "sp": 152, "number": 80, "asked": 120, "result": 80, "rcx": 88, "rbx": 40},
            **{"first": 112, "second": 104, "third": 96, "fourth": 56, "fifth": 72, "sixth": 64},
        },
    ),
    # struct user_pt_regs: x0-x30 sp pc pstate
    "aarch64": Architecture(
        272, b"\x01\x00\x00\xd4", 4, AARCH64,
        {
            **{"pc": 256, "sp": 248, "number": 64, "result": 0},
            **{"first": 0, "second": 8, "third": 16, "fourth": 24, "fifth": 32, "sixth": 40},
        },
    ),
}  # fmt: skip
"""The supported architectures, by `uname -m` name."""


class _Iovec(ctypes.Structure):
    _fields_ = (("base", ctypes.c_void_p), ("size", ctypes.c_size_t))


def ptrace(request: int, tid: int, address: int = 0, data: int = 0) -> None:
    """Call ptrace(2); raises SeizeError."""
    if libc.ptrace(request, tid, address, data) < 0:
        number = ctypes.get_errno()
        raise SeizeError(f"thread {tid} cannot be traced: {os.strerror(number)}")


def _read_set(tid: int, which: int, most: int) -> bytes:
    data = ctypes.create_string_buffer(most)
    vector = _Iovec(ctypes.addressof(data), most)
    ptrace(_GETREGSET, tid, which, ctypes.addressof(vector))
    return data.raw[: vector.size]


def _write_set(tid: int, which: int, values: bytes) -> None:
    data = ctypes.create_string_buffer(values, len(values))
    vector = _Iovec(ctypes.addressof(data), len(values))
    ptrace(_SETREGSET, tid, which, ctypes.addressof(vector))


def registers(tid: int, machine: Architecture) -> bytes:
    """Read the registers of a stopped thread; raises SeizeError."""
    if len(values := _read_set(tid, _NT_PRSTATUS, machine.size)) != machine.size:
        raise SeizeError("it is a 32-bit program")
    return values


def register(tid: int, machine: Architecture, name: str) -> int:
    """Read one register of a stopped thread on x86-64, which is quicker than all; raises SeizeError."""
    ctypes.set_errno(0)
    value: int = libc.ptrace(_PEEKUSER, tid, machine.places[name], 0)
    if number := ctypes.get_errno():
        raise SeizeError(f"thread {tid} cannot be traced: {os.strerror(number)}")
    return value % 2**64


def set_registers(tid: int, values: bytes) -> None:
    """Write the registers of a stopped thread; raises SeizeError."""
    _write_set(tid, _NT_PRSTATUS, values)


def xsave_area(tid: int) -> bytes:
    """Return the floating-point and vector registers of a stopped thread on x86-64; raises SeizeError."""
    try:
        return _read_set(tid, _NT_X86_XSTATE, _MOST_XSAVE_BYTES)
    except SeizeError:  # a processor without xsave has only the first 512 bytes
        return _read_set(tid, _NT_PRFPREG, _MOST_XSAVE_BYTES)


def set_xsave_area(tid: int, values: bytes) -> None:
    """Write a stopped thread's floating-point and vector registers; raises SeizeError."""
    _write_set(tid, _NT_X86_XSTATE, values)


def no_restart(tid: int) -> None:
    """Keep the kernel from restarting an interrupted call on ARM, where its number is in a separate register set."""
    _write_set(tid, _NT_ARM_SYSTEM_CALL, struct.pack("<i", -1))


def word(tid: int, address: int) -> bytes:
    """Read eight bytes of a stopped thread's memory; return b"" on failure."""
    ctypes.set_errno(0)
    value = libc.ptrace(_PEEKTEXT, tid, address, 0)
    return b"" if ctypes.get_errno() else struct.pack("q", value)


def signal_of(tid: int) -> bytes:
    """Return the siginfo of the signal that stopped a thread; raises SeizeError."""
    data = ctypes.create_string_buffer(_SIGINFO)
    ptrace(_GETSIGINFO, tid, 0, ctypes.addressof(data))
    return data.raw


def mask(tid: int, blocked: int | None = None) -> int:
    """Return the signals that a stopped thread blocks; with `blocked` they are set first.  Raises SeizeError."""
    data = ctypes.create_string_buffer(struct.pack("<Q", blocked or 0), 8)
    if blocked is not None:
        ptrace(_SETSIGMASK, tid, 8, ctypes.addressof(data))
    ptrace(_GETSIGMASK, tid, 8, ctypes.addressof(data))
    (now,) = struct.unpack("<Q", data.raw)
    return int(now)


def waiting(tid: int, own: bool = False) -> list[bytes]:
    """Return the siginfos pending for a stopped thread's process, or with `own` for the thread; raises SeizeError."""
    data, found = ctypes.create_string_buffer(_SIGINFO * _AT_ONCE), list[bytes]()
    while True:
        wanted = ctypes.create_string_buffer(struct.pack("<QIi", len(found), 0 if own else _OF_PROCESS, _AT_ONCE), 16)
        count = libc.ptrace(_PEEKSIGINFO, tid, ctypes.addressof(wanted), ctypes.addressof(data))
        if count < 0:
            raise SeizeError(f"the signals of thread {tid} cannot be read")
        found += (data.raw[at : at + _SIGINFO] for at in range(0, count * _SIGINFO, _SIGINFO))
        if count < _AT_ONCE:
            return found


def sequence_area(tid: int) -> int:
    """Return the address of a stopped thread's `struct rseq`; 0 if it has none, or if the kernel does not tell."""
    data = ctypes.create_string_buffer(24)
    libc.ptrace(_GET_RSEQ_CONFIGURATION, tid, len(data), ctypes.addressof(data))
    return int.from_bytes(data.raw[:8], "little")


def step(tid: int) -> None:
    """Single-step a stopped thread.  Raises SeizeError."""
    ptrace(_SINGLESTEP, tid)


def to_next_call(tid: int) -> None:
    """Let a stopped thread run until it enters or leaves a system call.  Raises SeizeError."""
    ptrace(_SYSCALL, tid)


def trace_me() -> None:
    """Make our parent our tracer; raises OSError."""
    if libc.ptrace(_TRACEME, 0, None, None) < 0:
        raise OSError(ctypes.get_errno(), "it cannot be traced")


def watch(pid: int, births: bool = False) -> None:
    """Trace a child so that it stops just before it exits and, with `births`, whenever it forks or clones.

    Raises SeizeError.
    """
    ptrace(SEIZE, pid, 0, _O_EXIT | (_O_FORK | _O_VFORK | _O_CLONE if births else 0))


def message(pid: int) -> int:
    """Return the ptrace event message of a stopped thread, such as the ID of its new child."""
    number = ctypes.c_ulong(0)
    libc.ptrace(_GETEVENTMSG, pid, None, ctypes.byref(number))
    return number.value


def dying(pid: int, status: int) -> bool:
    """Return whether a traced child's wait status shows that it is exiting, other than by exit(0).

    At that stop it still holds its own tracees, until `let_on` is called.
    """
    return status >> 16 == _EVENT_EXIT and message(pid) != 0


def new_child(pid: int, status: int) -> int:
    """Return the PID that a tracee has just forked, or 0 if its wait status is not a fork event."""
    return message(pid) if status >> 16 in _EVENT_BIRTH else 0


def newborn(status: int) -> bool:
    """Return whether a wait status is the initial ptrace stop of a process that a tracee has forked."""
    return status >> 16 == _EVENT_STOP


def signalled(status: int) -> bool:
    """Return whether a tracee's wait status is a signal-delivery-stop."""
    return status >> 16 == 0


def let_on(pid: int, status: int) -> None:
    """Let a stopped tracee do what it would have done untraced: receive its signal, stay stopped, or exit."""
    event, signal = status >> 16, status >> 8 & 0xFF
    if event == _EVENT_STOP and signal in _STOPPING:
        libc.ptrace(_LISTEN, pid, None, None)
    else:
        go_on(pid, 0 if event else signal)


def go_on(tid: int, signal: int = 0) -> None:
    """Let a stopped thread run, unless it was killed."""
    libc.ptrace(CONT, tid, None, signal)


def hold(tid: int) -> None:
    """Keep a thread stopped whatever signal it gets, short of one that kills it, until `release`; raises SeizeError."""
    ptrace(SEIZE, tid)
    interrupt(tid)


def interrupt(tid: int) -> None:
    """Ask a traced thread to stop; raises SeizeError."""
    ptrace(_INTERRUPT, tid)


def try_interrupt(tid: int) -> bool:
    """Ask a thread to stop; False if it has ended, or we do not trace it."""
    try:
        interrupt(tid)
    except SeizeError:
        return False
    return True


def set_options(tid: int, options: int) -> None:
    """Replace the options with which a stopped thread is traced; raises SeizeError."""
    ptrace(_SETOPTIONS, tid, 0, options)


def suspend_filter(tid: int) -> None:
    """Suspend a held thread's seccomp filter until `release` or `set_options`.

    Raises SeizeError for an ordinary user.
    """
    set_options(tid, _O_SUSPEND_SECCOMP)


def stop_of(tid: int, wait: bool = True) -> int | None:
    """Return a held thread's wait status, or None if it has not stopped yet.  Raises SeizeError if it has exited.

    An exit status is not consumed, because the shim's main loop must still see it.
    """
    seen = os.waitid(os.P_PID, tid, WALL | os.WSTOPPED | os.WEXITED | os.WNOWAIT | (0 if wait else os.WNOHANG))
    if seen is None:
        return None
    if seen.si_code in (os.CLD_EXITED, os.CLD_KILLED, os.CLD_DUMPED):
        raise SeizeError(f"thread {tid} has ended")
    return os.waitpid(tid, WALL)[1]


def release(tid: int) -> None:
    """Detach from a thread, which then runs or stays stopped by a signal.  Raises SeizeError if it is running."""
    ptrace(_DETACH, tid)


def let_go(pid: int) -> None:
    """Detach from a thread like `release`, but ignore errors."""
    libc.ptrace(_DETACH, pid, None, None)


def let_go_with(pid: int, status: int) -> bool:
    """Detach from a stopped thread, which keeps the signal that it was about to get; False if we do not trace it."""
    return bool(libc.ptrace(_DETACH, pid, None, os.WSTOPSIG(status) if signalled(status) else 0) == 0)


def make_subreaper(pid: int) -> None:
    """Make a newly forked, traced process a child subreaper before it executes anything.

    It is stopped just after the system call instruction that created it, which is reused.  Raises SeizeError.
    """
    machine = MACHINES.get(os.uname().machine)
    if machine is None:
        raise SeizeError("this processor architecture is not supported")
    before = registers(pid, machine)
    at = machine.get(before, "pc") - len(machine.call)
    set_registers(pid, machine.calling(before, at, "prctl", _PR_SET_CHILD_SUBREAPER, 1, 0))
    if "asked" not in machine.places:
        no_restart(pid)
    step(pid)
    os.waitpid(pid, 0)
    done = machine.get(registers(pid, machine), "result") == 0
    set_registers(pid, before)
    if not done:
        raise SeizeError("prctl(PR_SET_CHILD_SUBREAPER) failed")
