"""Restarts the system calls that a dump interrupted.

CRIU restarts most calls itself, but a signal that comes before such a call has begun again would not end it.  And
poll(), sleeps and a few others would return EINTR without a signal.  Programs take that for an error (tail -f and
script end), ignore it (perl), or sleep their whole time again (sleep).  So the kernel is made to restart both kinds,
with the time that they have left.  That takes other arguments, which `detours.py` hides from the program.
`short_calls.py` finishes the reads and writes that are done in part.

The kernel does not tell when a call began, so that is estimated from when its thread last ran.  Only a sleep that asks
for its remainder shows the time that it has left.
On ARM the kernel itself puts a thread back before its call when it stops it there, so the call starts again.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterable

from omcore.capture import image_entries, pod_processes
from omcore.capture.clocks import Clock
from omcore.capture.criu_fields import Core
from omcore.capture.kind import ProcessTree, StateKind
from omcore.capture.stored import RelayEntry, Row, Unsigned
from omcore.capture.tracing import short_calls
from omcore.capture.tracing.detours import CALL_BYTES, RESTARTS, Detours
from omcore.host.linux import procfs
from omcore.host.linux.call_numbers import X86_64, x86_64_calls

_EINTR, _FOREVER = 2**64 - 4, 2**32 - 1
_RESTARTS_IF_ASKED = 2**64 - 512  # ERESTARTSYS: a handler ends the call, unless it was set with SA_RESTART

_RECEIVING = x86_64_calls("read", "readv", "accept", "recvfrom", "recvmsg", "accept4", "recvmmsg")
_OF_SOCKETS = (*_RECEIVING, *short_calls.WRITES, *x86_64_calls("sendfile", "connect", "splice", "sendmmsg"))
"""Calls that return EINTR after a stop only if their socket has a timeout."""
_PLAIN = (*_OF_SOCKETS, *x86_64_calls("semop", "io_getevents", "io_uring_enter"))
"""Calls that are restarted with unchanged arguments."""
_UNTIL_SIGNAL = x86_64_calls(
    "select",
    "pause",
    "msgsnd",
    "msgrcv",
    "rt_sigsuspend",
    "poll",
    "clock_nanosleep",
    "pselect6",
    "ppoll",
    "io_pgetevents",
)
"""Calls that any handler ends."""
_RESTARTABLE = (
    *_OF_SOCKETS,
    *x86_64_calls("open", "openat", "openat2", "ioctl", "fcntl", "flock", "wait4", "waitid", "futex_waitv"),
    *x86_64_calls("mq_timedsend", "mq_timedreceive", "tee", "vmsplice", "preadv2", "pwritev2"),
)
"""Calls that SA_RESTART restarts."""
_FUTEX_COMMAND, _FUTEX_WAITS = 0x7F, (0, 9)  # no handler ends the wait for a lock with priority inheritance
_MILLISECONDS = {X86_64["poll"]: 2, X86_64["epoll_wait"]: 3, X86_64["epoll_pwait"]: 3}
"""For each call, the argument that is its timeout in milliseconds."""
_TIMES = {
    X86_64["nanosleep"]: 0,
    X86_64["clock_nanosleep"]: 2,
    X86_64["epoll_pwait2"]: 3,
    X86_64["rt_sigtimedwait"]: 2,
    X86_64["semtimedop"]: 3,
}
"""For each call, the argument that points to its timeout as a timespec."""
_SECOND, _MILLISECOND = 10**9, 10**6
_LONGEST = 2**31 - 1  # milliseconds
_ENDLESS = 2**62  # nanoseconds, as in `sleep infinity`
_PAGE = 4096
_RED_ZONE = 128  # bytes below the stack pointer that a function may use
_OF_WORK = (2, 3)  # clocks that count the time of a processor; so do those of negative numbers

Call = tuple[int, list[int]]
"""A system call's number and its first four arguments."""


class SavedWait(Row):
    """The call that a thread was in, with its first four arguments."""

    thread: Unsigned
    ends_ns: Unsigned  # by the job's clock; 0: not known
    number: Unsigned
    first: Unsigned
    second: Unsigned
    third: Unsigned
    fourth: Unsigned


ENTRY = RelayEntry("waits", list[SavedWait])


class InterruptedCalls(StateKind):
    """Carries the system calls that a dump interrupted, so that they can be restarted when the tree resumes."""

    def __init__(self) -> None:
        self.waits = Waits()
        self._threads: list[int] = []

    def fix_images(self, tree: ProcessTree) -> None:
        """Find the interrupted threads by their saved registers."""
        self._threads = note(tree.images, self.waits)

    def save(self, tree: ProcessTree) -> None:
        """Save the call and the deadline of each interrupted thread."""
        ENTRY.write(tree.saved, self.waits.save(self._threads))

    def load(self, tree: ProcessTree) -> None:
        """Load the interrupted system calls and their deadlines from relay.img."""
        self.waits = Waits.load(ENTRY.read(tree.saved), tree.clock)


class Waits:
    """The blocking call of each thread of a job, and its deadline by the job's own clock.

    A thread that was stopped earlier is in restart_syscall(), which hides the original call: poll(), futex() or a
    sleep.  The call is then looked up in `before`, an earlier `Waits`.
    """

    def __init__(self, pids: Iterable[int] = (), clock: Clock | None = None, before: Waits | None = None) -> None:
        self._calls: dict[int, Call] = {}  # by thread
        self._ends: dict[int, int] = {}
        self._sleeps: dict[int, int] = {}  # how often each had gone to sleep when we looked
        self._stood: set[int] = set()  # the threads that were stopped already
        self._looked, self._stopped = clock.now() if clock else 0, 0  # the job stopped between these two moments
        self.clock = clock
        self.detours = Detours()
        self.came = False  # True if loaded from relay.img, False if read from live threads
        if os.uname().machine == "x86_64" and clock:
            began = _WaitStarts(clock)
            try:
                for thread in (thread for pid in pids for thread in procfs.threads(pid)):
                    self._look(thread, began, before or self)
            finally:
                began.close()

    @classmethod
    def load(cls, saved: list[SavedWait], clock: Clock) -> Waits:
        """Rebuild the waits of a restored job from the rows that `save` returned."""
        waits = cls()
        waits.clock, waits.came = clock, True
        for one in saved:
            waits._calls[one.thread] = one.number, [one.first, one.second, one.third, one.fourth]
            if one.ends_ns:
                waits._ends[one.thread] = one.ends_ns
        return waits

    def save(self, threads: Iterable[int]) -> list[SavedWait]:
        """Return the calls and deadlines of these threads, as rows for the relay state."""
        return [SavedWait(one, self._ends.get(one, 0), self._calls[one][0], *self._calls[one][1]) for one in threads]

    def _look(self, thread: int, began: _WaitStarts, before: Waits) -> None:
        try:
            status = procfs.status(thread)
            self._sleeps[thread] = int(status["voluntary_ctxt_switches"])
            if status["State"].strip()[0] in "Tt":
                self._stood.add(thread)
            call, known = _call_of(thread), before._calls.get(thread)
            # A thread that we have just let go may still wait for a processor, on its way back into the same call.
            if known and call in (None, (X86_64["restart_syscall"], known[1])):
                self._calls[thread] = known
                if thread in before._ends:
                    self._ends[thread] = before._ends[thread]
                return
            interrupted = thread in self._stood or (call is not None and call[0] == X86_64["restart_syscall"])
            if call and call[0] == X86_64["restart_syscall"]:
                call = _restarted(thread, call[1])
            if call is None:
                return
            length = timeout_of(thread, *call)
            self._calls[thread] = call
            if length is not None:
                if interrupted and (place := _remainder_at(*call)):
                    length = min(length, max(0, _span(thread, place)))
                self._ends[thread] = began.of(thread) + length
        except OSError:
            return  # it has ended

    def lasting(self) -> Waits:
        """Return the waits that were interrupted earlier and are still in progress, as `before` for a new `Waits`."""
        waits = Waits()
        for thread, call in self._calls.items():
            try:
                if _call_of(thread) == (X86_64["restart_syscall"], call[1]):
                    waits._calls[thread] = call
            except OSError:
                continue  # it has ended
        waits._ends = self._ends
        return waits

    def confirm(self) -> None:
        """Call when the job has just stopped: forget the deadlines of calls that ended since we looked.

        A loop makes the same call with the same arguments again, and the new one must get all of its time.
        """
        self._stopped = self.clock.now() if self.clock else 0
        for thread in list(self._ends):
            try:
                woke = pod_processes.sleeps(thread) > self._sleeps[thread] + 1  # the stop itself counts as one
                if woke and _call_of(thread) == self._calls[thread]:
                    del self._ends[thread]
            except OSError:
                continue  # it has ended

    def endangered(self, pids: Iterable[int]) -> bool:
        """Return whether a failed dump, after which CRIU resumes the job at once, would interrupt a system call.

        CPU-bound processes count as safe, because stopping them first adds 10 ms to the freeze.  One that expects a
        signal does not: even after a good dump it would start the handler, and the copy would miss the signal.
        """
        if any(fails_after_stop(*call) for call in self._calls.values() if call[0] not in _RECEIVING):
            return True
        return any(
            pod_processes.expects_signal(pid) or (pid not in self._calls and pod_processes.mostly_waits(pid))
            for pid in pids
        )

    def of(self, pid: int) -> list[int]:
        """Return the threads of a process that may have been interrupted."""
        threads = procfs.threads(pid)
        return [thread for thread in threads if thread in self._calls] if self.came else threads

    def number(self, thread: int, asked: int, arguments: list[int]) -> int:
        """Return the number of a stopped thread's system call, which a restored thread's registers do not show."""
        known = self._calls.get(thread)
        return known[0] if self.came and known and known[1] == arguments else asked

    def own_number(self, thread: int, number: int) -> int:
        """Return the number of a thread's call, also if that is hidden behind restart_syscall()."""
        return self._calls[thread][0] if number == X86_64["restart_syscall"] and thread in self._calls else number

    def note(self, thread: int, call: Call) -> None:
        """Record a thread's system call, without a deadline, for `save`."""
        self._calls[thread] = call
        self._ends.pop(thread, None)

    def was_in(self, thread: int, call: Call) -> bool:
        """Return whether a thread was waiting in this call when the job was stopped."""
        return self._calls.get(thread) == call

    def again(self, thread: int, number: int, arguments: list[int]) -> Call | None:
        """Return the call that replaces a thread's interrupted one; None if the thread must get EINTR."""
        self._check_with_remainder(thread, number, arguments)
        known = self._calls.get(thread)
        if number == X86_64["restart_syscall"]:
            if not known or known[1] != arguments:
                return None
            number = known[0]
        if not fails_after_stop(number, arguments):
            return None
        same = known is not None and known == (number, arguments)
        if not same or thread not in self._ends or self.clock is None:
            return number, arguments
        return shortened(thread, number, arguments, max(0, self._ends[thread] - self.clock.now()))

    def timed(self, thread: int, number: int, arguments: list[int]) -> bool:
        """Return whether the deadline of a thread's system call is known."""
        self._check_with_remainder(thread, number, arguments)
        known = self._calls.get(thread)
        return (
            thread in self._ends
            and known is not None
            and number in (known[0], X86_64["restart_syscall"])
            and known[1] == arguments
        )

    def _check_with_remainder(self, thread: int, number: int, arguments: list[int]) -> None:
        """Correct the deadline of an interrupted sleep by the remainder that the stop has written, if it has one."""
        known = self._calls.get(thread)
        call = known if number == X86_64["restart_syscall"] and known and known[1] == arguments else (number, arguments)
        if self.came or self.clock is None or not (place := _remainder_at(*call)):
            return
        estimate = self._ends.get(thread) if call == known else None
        if estimate is not None and thread in self._stood:
            return
        try:
            if timeout_of(thread, *call) is None:
                return
            left = max(0, _span(thread, place))
        except OSError:
            return  # it has ended
        latest = (self._stopped or self.clock.now()) + left
        self._calls[thread] = call
        self._ends[thread] = latest if estimate is None else max(self._looked + left, min(estimate, latest))


class _WaitStarts:
    """Estimates when each thread began to wait, by the job's clock.

    The kernel reports when each last ran, on a per-CPU clock that pauses while the machine does not have that CPU.
    So a wait seems shorter than it is, if anything, and no sleep ends too early.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._mine = os.sched_getaffinity(0)
        self._behind: dict[int, int] = {}  # of the job's clock, by processor

    def of(self, thread: int) -> int:
        """Return when a thread last ran; the present if the kernel does not tell."""
        now = self._clock.now()
        try:
            processor = procfs.stat(thread).field(39)
            if processor not in self._behind:
                os.sched_setaffinity(0, {processor})
                mine = _ran(0)  # first: a delay between the two readings must not shorten a wait
                self._behind[processor] = self._clock.now() - mine
            ran = _ran(thread)  # 0 if a busy kernel has given the sleeping thread to another processor
            return min(now, self._behind[processor] + ran) if ran else now
        except OSError, ValueError:
            return now  # unavailable or not permitted, so the wait starts over

    def close(self) -> None:
        """Restore our own CPU affinity, which `of` changes."""
        if self._behind:
            os.sched_setaffinity(0, self._mine)


def _ran(thread: int) -> int:
    with open(f"/proc/{thread or 'thread-self'}/sched", encoding="utf-8", errors="replace") as file:
        for line in file:
            if line.startswith("se.exec_start"):
                return int(float(line.rpartition(":")[2]) * _MILLISECOND)
    raise ValueError("no exec_start")


def _call_of(thread: int) -> Call | None:
    """Return the call in which a thread sleeps or was stopped; None if it runs.  Raises OSError if it has ended."""
    with open(f"/proc/{thread}/syscall", encoding="ascii") as file:
        number, *rest = file.read().split()
    return (int(number), [int(word, 16) for word in rest[:4]]) if rest and int(number) >= 0 else None


def _restarted(thread: int, arguments: list[int]) -> Call | None:
    """Identify the call behind restart_syscall() by where the thread sleeps; None if it is stopped, frozen or awake."""
    with open(f"/proc/{thread}/wchan", encoding="ascii") as file:
        place = file.read()
    if place == "0" or any(word in place for word in ("signal", "freez", "ptrace")):
        return None  # EINTR does less harm than another call made with these arguments
    names_a_clock = arguments[0] < _PAGE or "cpu" in place  # and not a place in memory
    sleep = X86_64["clock_nanosleep" if names_a_clock else "nanosleep"]
    return (X86_64["poll"] if "poll" in place else X86_64["futex"] if "futex" in place else sleep), arguments


def timeout_of(thread: int, number: int, arguments: list[int]) -> int | None:
    """Return a call's timeout in nanoseconds; None if it has none, or if a restart needs no correction."""
    if number in _MILLISECONDS:
        wait = arguments[_MILLISECONDS[number]] & _FOREVER
        return wait * _MILLISECOND if wait <= _LONGEST else None
    if number not in _TIMES or not fails_after_stop(number, arguments) or not arguments[_TIMES[number]]:
        return None
    if number == X86_64["clock_nanosleep"] and (arguments[0] in _OF_WORK or arguments[0] > _LONGEST):
        return None
    return _span(thread, arguments[_TIMES[number]])


def _remainder_at(number: int, arguments: list[int]) -> int:
    """Return the address at which a relative sleep wants its remaining time; 0 for none, and for other calls."""
    sleeps = number in (X86_64["nanosleep"], X86_64["clock_nanosleep"]) and fails_after_stop(number, arguments)
    return arguments[_TIMES[number] + 1] if sleeps else 0


def _span(thread: int, address: int) -> int:
    """Read a timespec from a thread's memory, as nanoseconds; raises OSError."""
    try:
        seconds, rest = struct.unpack("qq", pod_processes.peek(thread, address, 16))
    except (struct.error, OverflowError) as error:
        raise OSError(f"thread {thread} has no time at {address:#x}") from error
    return min(int(seconds * _SECOND + rest), _ENDLESS)  # it must fit into the relay state


def fails_after_stop(number: int, arguments: list[int]) -> bool:
    """Return whether a dump makes this system call fail with EINTR; absolute sleeps restart automatically."""
    if number == X86_64["clock_nanosleep"]:
        return not arguments[1]
    if number == X86_64["futex"]:
        return arguments[3] != 0  # without a timeout it restarts automatically
    return number in _PLAIN or number in _MILLISECONDS or number in _TIMES


def shortened(thread: int, number: int, arguments: list[int], left: int) -> Call:
    """Return a replacement call that waits `left` ns, or the next whole ms where that saves writing to memory."""
    if place := _remainder_at(number, arguments):
        _write_remainder(thread, place, left)
        return number, [place if at == _TIMES[number] else one for at, one in enumerate(arguments)]
    wait = -(-left // _MILLISECOND)
    if wait > _LONGEST:
        return number, arguments
    if number in _MILLISECONDS:
        place = _MILLISECONDS[number]
        return number, [wait if at == place else one for at, one in enumerate(arguments)]
    if number in (X86_64["rt_sigtimedwait"], X86_64["semtimedop"]):  # no call that counts in ms does their work
        address = _put_below_stack(thread, struct.pack("qq", *divmod(left, _SECOND)))
        return number, [address if address and at == _TIMES[number] else one for at, one in enumerate(arguments)]
    if pod_processes.filters_calls(thread):
        return number, arguments  # it may not be allowed the other one
    if number == X86_64["epoll_pwait2"]:
        return X86_64["epoll_pwait"], [*arguments[:3], wait]
    return X86_64["poll"], [0, 0, wait, arguments[3]]


def _write_remainder(thread: int, place: int, left: int) -> None:
    """Update a sleep's remainder, as a stop at this moment would.  A handler that is due then finds it right."""
    try:
        if _span(thread, place) < _ENDLESS:
            pod_processes.poke(thread, place, struct.pack("qq", *divmod(left, _SECOND)))
    except OSError:
        return  # it has ended


def _put_below_stack(thread: int, data: bytes) -> int:
    """Write `data` to unused stack space, where a signal frame would go; return its address, or 0 on failure."""
    try:
        address = int(procfs.read(thread, "syscall").split()[-2], 16) - _RED_ZONE - len(data)
        pod_processes.poke(thread, address, data)
    except OSError, IndexError, OverflowError:
        return 0
    return address


# -- in the images


def note(images: int, waits: Waits) -> list[int]:
    """Note the calls that the dump of a job has interrupted, and return their threads; x86-64 only.

    `stops.wait_on` repairs these calls when the job is resumed.
    """
    if os.uname().machine != "x86_64":
        return []
    threads = image_entries.threads(images)
    return [thread for thread in threads if _note(image_entries.read_one(images, Core, thread), thread, waits)]


def _note(core: Core, thread: int, waits: Waits) -> bool:
    if (saved := core.x86.registers) is None:
        return False
    asked, result, pc, rcx = saved.orig_ax, saved.ax, saved.ip, saved.cx
    arguments = [saved.di, saved.si, saved.dx, saved.r10]
    call: Call | None = asked, arguments
    if result == _EINTR:
        if waits.timed(thread, asked, arguments):
            return True
        call = waits.again(thread, asked, arguments)
    elif (result, pc + CALL_BYTES) == (asked, rcx):
        if not (restart_code(asked, arguments) and int(procfs.status(thread)["SigCgt"], 16)):
            return False
    elif not short_calls.is_short(thread, asked, arguments, result, pc, rcx):
        return False
    if call is not None:
        waits.note(thread, call)
    return call is not None


def restart_code(number: int, arguments: list[int]) -> int:
    """Return the ERESTART code that a blocked call had before CRIU rewound the thread to it; 0 if unknown.

    By that result the kernel decides whether a signal handler ends the call.  Without it the call would keep waiting.
    """
    if number in _UNTIL_SIGNAL:
        return RESTARTS
    if number == X86_64["futex"]:
        return _RESTARTS_IF_ASKED if arguments[1] & _FUTEX_COMMAND in _FUTEX_WAITS else 0
    return _RESTARTS_IF_ASKED if number in _RESTARTABLE else 0
