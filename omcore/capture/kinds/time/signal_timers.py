"""Keeps the moments and overruns of the timers that send signals: alarm(), setitimer() and POSIX timers.

CRIU saves the time that a timer has left, so it is late by a part of the freeze.  And it restores the pending signal of
a periodic timer as one that no timer has sent, so the timer sends a second one, and the overruns are lost.

So each process with such a timer reads it for us after the dump.  The copy is restored without it, and sets it itself.
A timer whose signal was pending is set to the past moment of that signal: it fires at once, and Linux counts the
overruns.  Linux tells that moment only to whoever takes the signal.  The original therefore takes all signals of that
number, and gets them back in the same order and in the same way as the copy.

Timers of CPU time are left to CRIU and `alarms.py`.
"""

from __future__ import annotations

import errno
import struct
import time
from itertools import groupby
from typing import Annotated

import msgspec

from omcore.capture import clocks, criu_images, stored
from omcore.capture.kind import ProcessTree, StateKind
from omcore.capture.kinds.memory.calls_inside import AgentSession
from omcore.capture.kinds.time import alarms
from omcore.capture.stored import OptionalEntry, Row, Unsigned
from omcore.capture.tracing import stops
from omcore.capture.tracing.agent import Agent, CallFailed
from omcore.host.linux import procfs, ptrace
from omcore.protocol import records

_REALTIME, _MONOTONIC, _BOOTTIME, _TAI = 0, 1, 7, 11
_OF_CALENDAR = _REALTIME, _TAI
_SIGALRM, _BY_KERNEL = 14, 0x80  # SI_KERNEL
_NEVER_WAIT = 9, 18, 19  # SIGKILL, SIGCONT and SIGSTOP
_ABSOLUTE = 1
_TIMES = struct.Struct("4q")  # struct itimerspec or itimerval: the interval, and the time that is left
_INFO, _INFO_BYTES, _BY_TIMER = struct.Struct("i4xi4xii"), 128, -2  # signal, code, timer and overruns; SI_TIMER
_SECOND, _MICROSECOND = 10**9, 10**3
_PROMPT, _TRIES = 300_000, 4  # nanoseconds: a call that reads or sets a time is repeated if it took longer
_MOST_SIGNALS = 256  # of one number in one process: to take and return them lengthens the freeze
_LONG_AGO, _FARTHEST = 1, 2**63 - 1
_MOST_GAP = 60 * _SECOND
"""Linux does not show whether a timer of the calendar was set to a date or to a length.  It keeps its date, unless the
calendar has gained more than this on the job's clock: a `timeout` must not end a job that was saved for a week.
One that expires exactly on a full second of the calendar was set to a date, and always keeps it."""
_DATE_READINGS = 16  # the shortest decides how near to a full second a length must end to be taken for a date


class Timer(Row):
    """A timer.  `due`: by the job's clock, its first expiry whose signal the program has not taken."""

    pid: int
    name: int
    clock: int
    due: int
    every: Unsigned

    @property
    def thread(self) -> int:
        """The thread that sets it."""
        return self.pid

    def give(self, agent: Agent, clock: clocks.Clock) -> None:
        """Have the process set the timer."""
        if self.name == alarms.ALARM:
            self._give_alarm(agent, clock)
        # A timer of the calendar that is set to a date follows when somebody sets the machine's clock.
        elif self.clock == _REALTIME and self.due > clock.now():
            self._give_length(agent, clock, self.due)
        else:
            self._give_moment(agent, clock)

    def _give_alarm(self, agent: Agent, clock: clocks.Clock) -> None:
        due = self.due
        if due <= (now := clock.now()):
            info = _INFO.pack(_SIGALRM, _BY_KERNEL, 0, 0).ljust(_INFO_BYTES, b"\0")
            Signal(self.pid, 0, info).give(agent, clock)
            due = _first_after(now, due, self.every) if self.every else 0
        if due:
            self._give_length(agent, clock, due)

    def _give_length(self, agent: Agent, clock: clocks.Clock, due: int) -> None:
        for _ in range(_TRIES):
            now = clock.now()
            if self.name == alarms.ALARM:
                agent.call("setitimer", 0, agent.argument(_times(self.every, due - now, _MICROSECOND)), 0)
            else:
                agent.call("timer_settime", self.name, 0, agent.argument(_times(self.every, due - now)), 0)
            if clock.now() - now < _PROMPT or clock.now() + _SECOND // 10 > due:  # it must not fire in between
                return

    def _give_moment(self, agent: Agent, clock: clocks.Clock) -> None:
        ahead = 0 if self.clock == _MONOTONIC else _ahead_of(agent, clock, self.clock)
        # Linux sets no timer to a moment before its clock began, or before the machine was started.
        began = max(-ahead, 0 if self.clock in _OF_CALENDAR else clocks.offset(self.pid))
        due = self.due if self.due > began or not self.every else _first_after(began, self.due, self.every)
        agent.call("timer_settime", self.name, _ABSOLUTE, agent.argument(_times(self.every, due + ahead)), 0)


class Signal(Row):
    """A pending signal that has the same number as a timer's, and must keep its place.  `owner`: a thread, or 0."""

    pid: int
    owner: int
    info: Annotated[bytes, msgspec.Meta(min_length=_INFO_BYTES, max_length=_INFO_BYTES)]

    @property
    def thread(self) -> int:
        """The thread that sends it: only the receiver itself may name any sender."""
        return self.owner or self.pid

    def give(self, agent: Agent, clock: clocks.Clock) -> None:
        """Have the receiver send itself the signal."""
        number, info = _INFO.unpack_from(self.info)[0], agent.argument(self.info)
        if self.owner:
            agent.call("rt_tgsigqueueinfo", self.pid, self.owner, number, info)
        else:
            agent.call("rt_sigqueueinfo", self.pid, number, info)


class SavedTimers(msgspec.Struct):
    """`SignalTimers` in relay.img."""

    rows: list[list[int | bytes]]  # each a `Timer` or a `Signal`, which only their lengths tell apart
    taken: list[tuple[Unsigned, Unsigned]]  # see `_Reader`
    calendar: int
    dated: list[tuple[Unsigned, Unsigned]]


ENTRY = OptionalEntry("alarms", SavedTimers)
records.prepare(tuple[Timer, Signal])


class SignalTimers(StateKind):
    """The timers of a tree that send signals, and the pending signals that are carried with them."""

    def __init__(self) -> None:
        self._found: list[Timer | Signal] = []
        self._clock: clocks.Clock | None = None
        self._reader: _Reader | None = None  # the latest, which may have failed to give back what it took
        self._calendar = 0  # by how much it was ahead of the job's clock at the dump
        self._dated: list[tuple[int, int]] = []  # the PID and name of each timer that was set to a date

    def save(self, tree: ProcessTree) -> None:
        """Have each process that has a running timer read its timers."""
        found: list[Timer | Signal] = []
        taken: list[tuple[int, int]] = []
        dated: list[tuple[int, int]] = []
        for pid in tree.living:
            saved = [one for one in alarms.saved_timers(tree.images, pid) if _carried(one)]
            if any(one.left or one.every for one in saved):
                reader = self._reader = _Reader(tree.images, pid, tree.clock, saved)
                try:
                    found += reader.read()
                except ptrace.SeizeError as error:
                    raise ValueError(f"its timers cannot be read: {error}") from error
                taken += reader.taken
                dated += reader.dated
        if found or taken:
            calendar = _calendar_ahead(tree.clock)
            ENTRY.write(tree.saved, SavedTimers(records.plain(found), taken, calendar, dated))

    def roll_back(self, tree: ProcessTree) -> None:
        """Give the original the timers and signals that a failed `save` still has."""
        if self._reader:
            self._reader.give_back()

    def before_restore(self, tree: ProcessTree) -> None:
        """Take the timers and their signals out of the images."""
        if not (saved := ENTRY.read(tree.saved)):
            return
        self._found = [_from_row(row) for row in saved.rows]
        self._calendar, self._dated = saved.calendar, saved.dated
        for pid, timers in groupby((one for one in self._found if isinstance(one, Timer)), key=lambda one: one.pid):
            alarms.disarm(tree.images, pid, {timer.name for timer in timers})
        for thread, number in saved.taken:
            stops.drop_saved(tree.images, thread, number)

    def load(self, tree: ProcessTree) -> None:
        """Move the timers of the calendar by the time that has passed on it but not on the job's clock."""
        self._clock = tree.clock
        gap = _calendar_ahead(tree.clock) - self._calendar
        for one in (one for one in self._found if isinstance(one, Timer) and one.clock in _OF_CALENDAR):
            if one.due != _LONG_AGO and (abs(gap) <= _MOST_GAP or (one.pid, one.name) in self._dated):
                # A signal that was pending must stay so, also if this node's calendar is behind.
                one.due -= gap if one.due > tree.clock.now() else max(0, gap)

    def give(self, tree: ProcessTree) -> None:
        """Have the restored processes set their timers."""
        try:
            if self._clock:
                _give(self._found, self._clock)
        except ptrace.SeizeError as error:
            raise ValueError(f"its timers cannot be set: {error}") from error


class _Reader:
    """Reads the timers of one stopped process.  The methods raise SeizeError or OSError."""

    def __init__(self, images: int, pid: int, clock: clocks.Clock, saved: list[alarms.SavedAlarm]) -> None:
        self._images, self._pid, self._clock = images, pid, clock
        self._saved = {one.name: one for one in sorted(saved, key=lambda one: one.left)}
        self._ahead: dict[int, Timer] = {}  # by name: the timers whose signal we have not taken
        self._queue: list[Timer | Signal] = []  # what we have taken, and must give back
        self._given = 0  # of the queue
        self._fired: dict[int, tuple[Timer, list[tuple[int, range]]]] = {}  # with each signal's periods, and when taken
        self._disarmed: set[int] = set()
        self.taken: list[tuple[int, int]] = []  # each thread, with the number of each signal that `read` has for it
        self.dated: list[tuple[int, int]] = []  # the PID and name of each timer that was set to a date

    def read(self) -> list[Timer | Signal]:
        """Return the timers and signals in the order in which the copy must get them."""
        with AgentSession(self._pid) as agent:
            for timer in self._saved.values():
                if timer.left or timer.every:
                    self._look(agent, timer)
        pending = {thread: _pending(self._pid, thread) for thread in procfs.threads(self._pid)}
        numbers = {one.signal for one in self._saved.values() if one.every} & set().union(*pending.values())
        infos = [info for thread in pending for info in stops.saved_infos(self._images, thread)] if numbers else []
        numbers = {number for number in numbers if _count(infos, number) <= _MOST_SIGNALS}
        self.taken = [(thread, number) for thread in pending for number in numbers]
        for thread in (thread for thread, its in pending.items() if its & numbers):
            with AgentSession(thread) as agent:
                for number in sorted(numbers):
                    self._take_all(agent, thread, number)
        self.give_back()
        # A signal that somebody has sent since the dump is not the copy's: a deputy passes it on.
        queue = [one for one in self._queue if isinstance(one, Timer) or one.info in infos or _of_timer(one.info)]
        return [*queue, *sorted(self._ahead.values(), key=lambda timer: timer.due)]

    def give_back(self) -> None:
        """Return to the process what `read` has taken from it and not returned yet."""
        for thread, some in groupby(self._queue[self._given :], key=lambda one: one.thread):
            with AgentSession(thread) as agent:
                for one in some:
                    one.give(agent, self._clock)
                    self._given += 1

    def _look(self, agent: Agent, timer: alarms.SavedAlarm) -> None:
        due, every = self._setting(agent, timer.name)
        if due or not every:  # else it goes on only when its signal is taken
            self._ahead[timer.name] = Timer(self._pid, timer.name, timer.clock, due or _LONG_AGO, every)
        if due and timer.clock in _OF_CALENDAR and _is_on_full_second(agent, timer.name):
            self.dated.append((self._pid, timer.name))

    def _take_all(self, agent: Agent, thread: int, number: int) -> None:
        """Take the signals of one number that wait for a thread, and in the main thread those of the process."""
        first = thread == self._pid
        waiting = _count(ptrace.waiting(thread, own=True) + (ptrace.waiting(thread) if first else []), number)
        for _ in range((_TRIES + 1) * waiting):  # a timer may fire again before it is disarmed
            own = _count(ptrace.waiting(thread, own=True), number)
            if not (own or first) or not (taken := _take(agent, number, self._clock)):
                break
            info, when = taken
            _, code, name, overruns = _INFO.unpack_from(info)
            timer = self._saved.get(name) if code == _BY_TIMER else None
            if timer is None or name not in self._fired:
                self._queue.append(Signal(self._pid, thread if own else 0, info))
            if timer and name not in self._disarmed:
                self._trace_back(agent, thread, timer, overruns, when)
        alarm = self._saved.get(alarms.ALARM)
        if first and alarm and alarm.every and number == alarm.signal:
            self._ahead.pop(alarm.name, None)
            self._look(agent, alarm)

    def _trace_back(self, agent: Agent, thread: int, timer: alarms.SavedAlarm, overruns: int, when: range) -> None:
        """Replace the signal that was just taken with its timer, at the moment when that sent it."""
        name, (due, every) = timer.name, self._setting(agent, timer.name)
        if name not in self._fired:
            if due > (self._clock.now() + every if every else 0):
                return  # it was set again since then; before Linux 6.13 the signal stays
            self._queue[-1] = fired = Timer(self._pid, name, timer.clock, _LONG_AGO, every)
            self._fired[name] = fired, []
            self._ahead.pop(name, None)
        fired, takes = self._fired[name]
        takes.append((1 + overruns, when))
        # If it has fired again, `due` is past that.  Its next signal then tells exactly by how much.
        again = name in alarms.senders(ptrace.waiting(thread, own=True) + ptrace.waiting(thread))
        if every and not again:
            fired.due = due - sum(periods for periods, _ in takes) * every
        elif every and len(when) == min(len(one) for _, one in takes):  # the best guess, if it always fires again
            fired.due = _first_after(when[len(when) // 2], due, every) - sum(periods for periods, _ in takes) * every
        if not again or len(takes) == _TRIES:
            agent.call("timer_settime", name, 0, agent.argument(bytes(_TIMES.size)), 0)
            self._disarmed.add(name)

    def _setting(self, agent: Agent, name: int) -> tuple[int, int]:
        """Return when a timer expires next, or 0 for never, and its interval."""
        call, which, unit = ("getitimer", 0, _MICROSECOND) if name == alarms.ALARM else ("timer_gettime", name, 1)
        room, readings = agent.argument(bytes(_TIMES.size)), []
        for _ in range(_TRIES):
            before = self._clock.now()
            agent.call(call, which, room)
            now = self._clock.now()
            readings.append((now - before, now, _TIMES.unpack(agent.read(room, _TIMES.size))))
            if now - before < _PROMPT:
                break
        _, now, (every_s, every, left_s, left) = min(readings)
        return now + left_s * _SECOND + left * unit if left_s or left else 0, every_s * _SECOND + every * unit


def _carried(timer: alarms.SavedAlarm) -> bool:
    return timer.clock in (_REALTIME, _MONOTONIC, _BOOTTIME, _TAI) and timer.signal not in _NEVER_WAIT


def _is_on_full_second(agent: Agent, name: int) -> bool:
    """Return whether a timer expires on a full second of the calendar.  One reading rules out nearly all others."""
    room = agent.argument(bytes(_TIMES.size))
    for _ in range(_DATE_READINGS):
        before = time.time_ns()
        agent.call("timer_gettime", name, room)
        after = time.time_ns()
        if (after + _TIMES.unpack(agent.read(room, _TIMES.size))[3]) % _SECOND > after - before:
            return False
    return True


def _give(found: list[Timer | Signal], clock: clocks.Clock) -> None:
    for thread, some in groupby(found, key=lambda one: one.thread):
        with AgentSession(thread) as agent:
            for one in some:
                one.give(agent, clock)


def _from_row(row: list[int | bytes]) -> Timer | Signal:
    """Check and convert a row of relay.img; raises ValueError."""
    what = f"a timer in {criu_images.RELAY}"
    return (
        stored.typed(row, Signal, what) if len(row) == len(Signal.__struct_fields__) else stored.typed(row, Timer, what)
    )


def _pending(pid: int, thread: int) -> set[int]:
    """Return the signals that wait for a thread, and for the main thread also those of its process."""
    status = procfs.status(f"{pid}/task/{thread}")
    mask = int(status["SigPnd"], 16) | (int(status["ShdPnd"], 16) if thread == pid else 0)
    return {bit + 1 for bit in range(mask.bit_length()) if mask >> bit & 1}


def _take(agent: Agent, number: int, clock: clocks.Clock) -> tuple[bytes, range] | None:
    """Have a thread take a pending signal, if any.  Return its siginfo, and the time within which that happened."""
    room = agent.argument(struct.pack("3Q", 1 << number - 1, 0, 0))  # the set, and a timeout of zero
    before = clock.now()
    try:
        agent.call("rt_sigtimedwait", room, room + 24, room + 8, 8)
    except CallFailed as error:
        if error.errno != errno.EAGAIN:
            raise
        return None
    when = range(before, clock.now() + 1)
    return agent.read(room + 24, _INFO_BYTES), when


def _count(infos: list[bytes], number: int) -> int:
    return sum(_INFO.unpack_from(info)[0] == number for info in infos)


def _of_timer(info: bytes) -> bool:
    return _INFO.unpack_from(info)[1] in (_BY_TIMER, _BY_KERNEL)


def _ahead_of(agent: Agent, clock: clocks.Clock, which: int) -> int:
    """Return by how much another clock of a process is ahead of the job's; too much rather than too little."""
    if which in _OF_CALENDAR:
        return _calendar_ahead(clock, which)
    room, found = agent.argument(bytes(_TIMES.size)), []
    for _ in range(_TRIES):
        before = clock.now()
        agent.call("clock_gettime", which, room)
        seconds, rest = struct.unpack("2q", agent.read(room, 16))
        found.append(int(seconds * _SECOND + rest) - before)
    return min(found)


def _calendar_ahead(clock: clocks.Clock, which: int = _REALTIME) -> int:
    """Return by how much the calendar is ahead of the job's clock.  A pause between two readings only adds to that."""
    return min(-clock.now() + time.clock_gettime_ns(which) for _ in range(_TRIES))


def _first_after(moment: int, due: int, every: int) -> int:
    """Return the first expiry after `moment` of a periodic timer that also expires at `due`."""
    return due + ((moment - due) // every + 1) * every


def _times(every: int, value: int, unit: int = 1) -> bytes:
    """Pack a timer's setting.  `value` is rounded up to a `unit`, and to at least one, because 0 would disarm it."""
    parts = _SECOND // unit
    return _TIMES.pack(*divmod(every // unit, parts), *divmod(min(_FARTHEST, max(1, -(-value // unit))), parts))
