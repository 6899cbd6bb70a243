"""Keeps the signal of a timer that expires during the dump: alarm(), setitimer() and POSIX timers.

CRIU saves the pending signals first and the timers some milliseconds later.  A timer that expires in between is in
neither, and a program that waits for it would wait for ever.  The original still has the signal, so the image gets a
timer that expires immediately.
"""

from __future__ import annotations

import struct

from omcore.host.linux import procfs, ptrace
from omcore.host.linux.thread_hold import ThreadHold
from omcore.pods.shim import criu_images
from omcore.pods.shim.carried import stops

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable

_TASK, _TIMERS = 3, 7  # of core_entry, and of the task_core_entry in it, in CRIU's images/core.proto
_SIGNALS = {1: 14, 2: 26, 3: 27}  # of each interval timer, by its field in task_timers_entry (images/timer.proto)
_INTERVAL_LEFT = 3, 4  # seconds and microseconds, in itimer_entry
_POSIX, _ID, _SIGNAL, _POSIX_LEFT = 4, 1, 3, (9, 10)  # the field of the posix_timer_entry, and those in it
_INFO, _BY_TIMER = struct.Struct("i4xi4xi"), -2  # signal, code and timer of a siginfo; SI_TIMER


class JustRanOut(ValueError):
    """A timer may have expired during the dump, and a process in a frozen cgroup cannot be inspected."""


def keep(images: int, pids: Iterable[int], frozen: bool) -> None:
    """Rearm, in the images, the timers whose signal the dump missed; raises OSError or ValueError."""
    for pid in pids:
        has_posix = bool(procfs.read(pid, "timers"))
        threads = procfs.threads(pid) if has_posix else [pid]
        tables = [procfs.status(f"{pid}/task/{thread}") for thread in threads]
        masks = {int(table[row], 16) for table in tables for row in ("ShdPnd", "SigPnd")}
        pending = {bit + 1 for mask in masks for bit in range(mask.bit_length()) if mask >> bit & 1}
        if pending if has_posix else pending.intersection(_SIGNALS.values()):
            _Process(images, pid, threads, pending, frozen).correct()


class _Process:
    """One process that has a signal pending which a timer may have sent."""

    def __init__(self, images: int, pid: int, threads: list[int], pending: set[int], frozen: bool) -> None:
        self._images, self._pid, self._threads, self._frozen = images, pid, threads, frozen
        self._pending = pending
        self._saved = [info for thread in threads for info in stops.saved_infos(images, thread)]
        self._unsaved = pending - {_INFO.unpack_from(info)[0] for info in self._saved}
        self._fired: set[int] | None = None

    def correct(self) -> None:
        def in_task(field: int, value: int | bytes) -> int | bytes:
            if field != _TIMERS:
                return value
            return criu_images.message((one, self._timer(one, timer)) for one, timer in criu_images.fields(value))

        def in_core(field: int, value: int | bytes) -> int | bytes:
            if field != _TASK:
                return value
            return criu_images.message((one, in_task(one, part)) for one, part in criu_images.fields(value))

        criu_images.rewrite(self._images, f"core-{self._pid}.img", in_core)

    def _timer(self, field: int, entry: int | bytes) -> int | bytes:
        timer = dict(criu_images.fields(entry))
        seconds, fraction = _POSIX_LEFT if field == _POSIX else _INTERVAL_LEFT
        if timer[seconds] or timer[fraction]:
            return entry  # it ran out later, and will again in the copy
        lost = self._was_lost(timer) if field == _POSIX else _SIGNALS.get(field) in self._unsaved
        return criu_images.message((timer | {fraction: 1}).items()) if lost else entry

    def _was_lost(self, timer: dict[int, int | bytes]) -> bool:
        """Return whether the dump missed a POSIX timer's signal.  Timers can share a signal, so check the sender."""
        if timer[_SIGNAL] not in self._pending or timer[_ID] in _senders(self._saved):
            return False
        if self._frozen:
            if timer[_SIGNAL] in self._unsaved:
                raise JustRanOut("one of its timers has just expired")
            return False
        if self._fired is None:
            self._fired = _senders(self._waiting())
        return timer[_ID] in self._fired

    def _waiting(self) -> list[bytes]:
        try:
            with ThreadHold() as hold:
                hold.take_stopped([self._pid])
                own = [info for thread in self._threads for info in ptrace.waiting(thread, own=True)]
                return own + ptrace.waiting(self._pid)
        except ptrace.SeizeError as error:
            raise ValueError(f"its pending signals cannot be read: {error}") from error
        finally:
            stops.wait_until_stopped(self._pid)


def _senders(infos: list[bytes]) -> set[int]:
    return {timer for _, code, timer in map(_INFO.unpack_from, infos) if code == _BY_TIMER}
