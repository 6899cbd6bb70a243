"""Keeps the signal of a timer that expires during the dump: alarm(), setitimer() and POSIX timers.

CRIU saves the pending signals first and the timers some milliseconds later.  A timer that expires in between is in
neither, and a program that waits for it would wait for ever.  The original still has the signal, so the image gets a
timer that expires immediately.  `signal_timers.py` reads and edits the timers of an image through this module.
"""

from __future__ import annotations

import os
import struct
import time
from collections.abc import Callable, Iterable

from omcore.capture import criu_images
from omcore.capture.kind import Passing
from omcore.capture.tracing import stops
from omcore.host.linux import procfs, ptrace
from omcore.host.linux.thread_hold import ThreadHold

_TIMERS = 7  # of task_core_entry, in CRIU's images/core.proto
_SIGNALS = {1: 14, 2: 26, 3: 27}  # of each interval timer, by its field in task_timers_entry (images/timer.proto)
_INTERVAL_LEFT = 3, 4  # seconds and microseconds, in itimer_entry
_POSIX, _ID, _SIGNAL, _POSIX_LEFT = 4, 1, 3, (9, 10)  # the field of the posix_timer_entry, and those in it
_REAL, _CLOCK = 1, 2  # the field of ITIMER_REAL; that of the clock in posix_timer_entry
_INTERVAL_TIMES, _POSIX_TIMES = (1, 2, *_INTERVAL_LEFT), (7, 8, *_POSIX_LEFT)  # the period comes first
_FIRST_QUEUED = 32  # real-time signals of one number queue up, so a saved one does not stand for a later one
ALARM = 2**32
"""Our name for the timer of alarm() and ITIMER_REAL.  That of a POSIX timer is its ID."""
_INFO, _BY_TIMER = struct.Struct("i4xi4xi"), -2  # signal, code and timer of a siginfo; SI_TIMER


class JustRanOut(Passing):
    """A timer may have expired during the dump, and a process in a frozen cgroup cannot be inspected."""


class Saved:
    """A timer as an image has it.  `left` and its period `every` are in nanoseconds."""

    def __init__(self, field: int, entry: int | bytes) -> None:
        timer = {number: int(value) for number, value in criu_images.fields(entry)}
        posix = field == _POSIX
        self.name = timer[_ID] if posix else ALARM
        self.clock = timer[_CLOCK] if posix else time.CLOCK_MONOTONIC
        self.signal = timer[_SIGNAL] if posix else _SIGNALS[field]
        every_s, every, left_s, left = (timer[one] for one in (_POSIX_TIMES if posix else _INTERVAL_TIMES))
        unit = 1 if posix else 1000
        self.every, self.left = every_s * 10**9 + every * unit, left_s * 10**9 + left * unit


def saved_timers(images: int, pid: int) -> list[Saved]:
    """Return ITIMER_REAL and the POSIX timers in the image of a process; raises OSError, ValueError or KeyError."""
    task = criu_images.task_core(images, pid)
    timers = criu_images.fields(dict(criu_images.fields(task)).get(_TIMERS, b""))
    return [Saved(field, entry) for field, entry in timers if field in (_REAL, _POSIX)]


def disarm(images: int, pid: int, names: set[int]) -> None:
    """Have CRIU restore these timers of a process without starting them; raises OSError, ValueError or KeyError."""

    def disarmed(field: int, entry: int | bytes) -> int | bytes:
        if field not in (_REAL, _POSIX) or Saved(field, entry).name not in names:
            return entry
        times = _POSIX_TIMES if field == _POSIX else _INTERVAL_TIMES
        return criu_images.message((one, 0 if one in times else value) for one, value in criu_images.fields(entry))

    _rewrite(images, pid, disarmed)


def _rewrite(images: int, pid: int, change: Callable[[int, int | bytes], int | bytes]) -> None:
    """Change each timer in the image of a process."""

    def in_task(field: int, value: int | bytes) -> int | bytes:
        if field != _TIMERS:
            return value
        return criu_images.message((one, change(one, timer)) for one, timer in criu_images.fields(value))

    criu_images.rewrite_task_core(images, pid, in_task)


def keep(images: int, pids: Iterable[int], frozen: bool) -> None:
    """Rearm, in the images, the timers whose signal the dump missed; raises OSError or ValueError."""
    for pid in pids:
        has_posix = bool(procfs.read(pid, "timers"))
        threads = procfs.threads(pid) if has_posix else [pid]
        tables = [procfs.status(f"{pid}/task/{thread}") for thread in threads]
        masks = {int(table[row], 16) for table in tables for row in ("ShdPnd", "SigPnd")}
        pending = {bit + 1 for mask in masks for bit in range(mask.bit_length()) if mask >> bit & 1}
        if pending if has_posix else pending.intersection(_SIGNALS.values()):
            _rewrite(images, pid, _Process(images, pid, threads, pending, frozen).corrected)


class _Process:
    """One process that has a signal pending which a timer may have sent."""

    def __init__(self, images: int, pid: int, threads: list[int], pending: set[int], frozen: bool) -> None:
        self._pid, self._threads, self._frozen = pid, threads, frozen
        self._pending = pending
        self._saved = [info for thread in threads for info in stops.saved_infos(images, thread)]
        self._unsaved = pending - {_INFO.unpack_from(info)[0] for info in self._saved}
        self._fired: set[int] | None = None

    def corrected(self, field: int, entry: int | bytes) -> int | bytes:
        """Return a timer's entry, rearmed if the dump has missed its signal."""
        timer = dict(criu_images.fields(entry))
        seconds, fraction = _POSIX_LEFT if field == _POSIX else _INTERVAL_LEFT
        if timer[seconds] or timer[fraction]:
            return entry  # it ran out later, and will again in the copy
        lost = self._was_lost(timer) if field == _POSIX else _SIGNALS.get(field) in self._unsaved
        return criu_images.message((timer | {fraction: 1}).items()) if lost else entry

    def _was_lost(self, timer: dict[int, int | bytes]) -> bool:
        """Return whether the dump missed a POSIX timer's signal.  Timers can share a signal, so check the sender."""
        if timer[_SIGNAL] not in self._pending or timer[_ID] in senders(self._saved):
            return False
        if self._frozen:
            if timer[_SIGNAL] in self._unsaved or int(timer[_SIGNAL]) >= _FIRST_QUEUED:
                raise JustRanOut("one of its timers has just expired")
            return False
        if self._fired is None:
            self._fired = senders(self._waiting())
        return timer[_ID] in self._fired

    def _waiting(self) -> list[bytes]:
        try:
            with ThreadHold() as hold:
                if int(procfs.status(self._pid)["TracerPid"]) != os.getpid():  # a part is held already
                    hold.take_stopped([self._pid])
                own = [info for thread in self._threads for info in ptrace.waiting(thread, own=True)]
                taken, found = bool(hold.threads), own + ptrace.waiting(self._pid)
        except ptrace.SeizeError as error:
            raise ValueError(f"its pending signals cannot be read: {error}") from error
        if taken:
            stops.wait_until_stopped(self._pid)
        return found


def senders(infos: list[bytes]) -> set[int]:
    """Return the POSIX timers that have sent any of these signals."""
    return {timer for _, code, timer in map(_INFO.unpack_from, infos) if code == _BY_TIMER}
