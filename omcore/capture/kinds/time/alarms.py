"""Keeps the signal of a timer that expires during the dump: alarm(), setitimer() and POSIX timers.

CRIU saves the pending signals first and the timers some milliseconds later.  A timer that expires in between is in
neither, and a program that waits for it would wait for ever.  The original still has the signal, so the image gets a
timer that expires immediately.  `signal_timers.py` reads and edits the timers of an image through this module.
"""

from __future__ import annotations

import os
import struct
import time
from collections.abc import Iterable

import msgspec

from omcore.capture import image_entries
from omcore.capture.criu_fields import Core, IntervalTimer, PosixTimer, ProcessTimers
from omcore.capture.tracing import stops
from omcore.host.linux import procfs, ptrace
from omcore.host.linux.thread_hold import ThreadHold

_SIGALRM, _SIGVTALRM, _SIGPROF = _SIGNALS = 14, 26, 27  # of the interval timers
ALARM = 2**32
"""Our name for the timer of alarm() and ITIMER_REAL.  That of a POSIX timer is its ID."""
_INFO, _BY_TIMER = struct.Struct("i4xi4xi"), -2  # signal, code and timer of a siginfo; SI_TIMER


class SavedAlarm(msgspec.Struct, frozen=True):
    """A timer as an image has it.  `left` and its period `every` are in nanoseconds."""

    name: int
    clock: int
    signal: int
    every: int
    left: int


def saved_timers(images: int, pid: int) -> list[SavedAlarm]:
    """Return ITIMER_REAL and the POSIX timers in the image of a process; raises OSError, ValueError or KeyError."""
    timers = image_entries.read_one(images, Core, pid).process.timers
    found = [SavedAlarm(ALARM, time.CLOCK_MONOTONIC, _SIGALRM, *_times(timers.real))] if timers.real else []
    return found + [SavedAlarm(timer.id, timer.clock, timer.signal, *_times(timer)) for timer in timers.posix]


def _times(timer: IntervalTimer | PosixTimer) -> tuple[int, int]:
    """Return a timer's period and the time that it has left, in nanoseconds."""
    every = timer.every_s * 10**9 + timer.every_fraction * timer.FRACTION_NS
    return every, timer.left_s * 10**9 + timer.left_fraction * timer.FRACTION_NS


def disarm(images: int, pid: int, names: set[int]) -> None:
    """Have CRIU restore these timers of a process without starting them; raises OSError, ValueError or KeyError."""
    with image_entries.editing(images, Core, pid) as (core,):
        timers = core.process.timers
        chosen: list[IntervalTimer | PosixTimer] = [timer for timer in timers.posix if timer.id in names]
        if timers.real and ALARM in names:
            chosen.append(timers.real)
        for timer in chosen:
            timer.every_s = timer.every_fraction = timer.left_s = timer.left_fraction = 0


def keep(images: int, pids: Iterable[int]) -> None:
    """Rearm, in the images, the timers whose signal the dump missed; raises OSError or ValueError."""
    for pid in pids:
        has_posix = bool(procfs.read(pid, "timers"))
        threads = procfs.threads(pid) if has_posix else [pid]
        tables = [procfs.status(f"{pid}/task/{thread}") for thread in threads]
        masks = {int(table[row], 16) for table in tables for row in ("ShdPnd", "SigPnd")}
        pending = {bit + 1 for mask in masks for bit in range(mask.bit_length()) if mask >> bit & 1}
        if pending if has_posix else pending.intersection(_SIGNALS):
            with image_entries.editing(images, Core, pid) as (core,):
                _Process(images, pid, threads, pending).rearm_missed(core.process.timers)


class _Process:
    """One process that has a signal pending which a timer may have sent."""

    def __init__(self, images: int, pid: int, threads: list[int], pending: set[int]) -> None:
        self._pid, self._threads = pid, threads
        self._pending = pending
        self._saved = [info for thread in threads for info in stops.saved_infos(images, thread)]
        self._unsaved = pending - {_INFO.unpack_from(info)[0] for info in self._saved}
        self._fired: set[int] | None = None

    def rearm_missed(self, timers: ProcessTimers) -> None:
        """Rearm the timers whose signal the dump has missed.  One with time left will run out again in the copy."""
        for number, timer in ((_SIGALRM, timers.real), (_SIGVTALRM, timers.virtual), (_SIGPROF, timers.profiling)):
            if timer and not (timer.left_s or timer.left_fraction) and number in self._unsaved:
                timer.left_fraction = 1
        for posix in timers.posix:
            if not (posix.left_s or posix.left_fraction) and self._was_lost(posix):
                posix.left_fraction = 1

    def _was_lost(self, timer: PosixTimer) -> bool:
        """Return whether the dump missed a POSIX timer's signal.  Timers can share a signal, so check the sender."""
        if timer.signal not in self._pending or timer.id in senders(self._saved):
            return False
        if self._fired is None:
            self._fired = senders(self._waiting())
        return timer.id in self._fired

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
