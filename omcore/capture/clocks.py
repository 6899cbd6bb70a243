"""Keeps a job's clocks continuous across a move, whatever the destination's uptime.

Monotonic and boot time count from a machine's boot, so a sleep until a deadline from the old node would last too long
or end immediately.  The job therefore gets its own time namespace, which adds the difference.  CRIU creates one for
root's jobs; with --unprivileged it leaves that to us.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator

from omcore.capture import image_entries
from omcore.capture.criu_fields import Clocks, Timespec
from omcore.host.linux import syscalls
from omcore.host.linux.kernel import thread_starter

_OFFSETS = "/proc/{}/timens_offsets"
_CLOCKS = {"monotonic": time.CLOCK_MONOTONIC, "boottime": time.CLOCK_BOOTTIME}
_SECOND = 1_000_000_000


class Clock:
    """The monotonic clock of a job, as its processes see it."""

    def __init__(self, own: int, pid: int) -> None:
        self._ahead = offset(pid) - own

    def now(self) -> int:
        """Return the job's monotonic time in nanoseconds."""
        return time.clock_gettime_ns(time.CLOCK_MONOTONIC) + self._ahead


def offset(pid: int = 0) -> int:
    """Return the monotonic clock offset, in nanoseconds, for the children of `pid` (0: this process)."""
    try:
        return dict(_offsets(str(pid or "self")))["monotonic"]
    except OSError:
        return 0  # a kernel without time namespaces
    except KeyError:
        raise ProcessLookupError(3, f"process {pid} has just ended") from None


def go_on(images: int) -> None:
    """Give all children of this process, from now on, the clocks of a dumped job.

    Raises OSError where the kernel cannot, ValueError for a damaged image.
    """
    saved = image_entries.read_one(images, Clocks)
    wanted = {"monotonic": _nanoseconds(saved.monotonic), "boottime": _nanoseconds(saved.boottime)}
    ours = dict(_offsets())
    thread_starter.prepare()
    syscalls.unshare(syscalls.CLONE_NEWTIME)
    lines = []
    for name, clock in _CLOCKS.items():
        seconds, rest = divmod(wanted[name] - (time.clock_gettime_ns(clock) - ours[name]), _SECOND)
        lines.append(f"{name} {seconds} {rest}\n")
    syscalls.set_dumpable()  # or our own file in /proc is root's; nothing of the job is in this pod yet
    try:
        file = open(_OFFSETS.format("self"), "w", encoding="ascii")  # noqa: SIM115
    finally:
        syscalls.set_undumpable()
    with file:
        file.write("".join(lines))


def advance_to(images: int, moment: int) -> None:
    """Set both clocks of a dumped job forward, so that the monotonic one shows `moment`; raises OSError, ValueError.

    CRIU reads the clocks during its dump, and we read the timers afterwards.  A copy that went on from CRIU's reading
    would have the expirations between the two a second time.
    """
    for name in _images_of_clocks(images):
        with image_entries.editing(images, Clocks, name) as (saved,):
            if (gap := moment - _nanoseconds(saved.monotonic)) > 0:
                saved.monotonic = _timespec(moment)
                saved.boottime = _timespec(_nanoseconds(saved.boottime) + gap)


def advance_boot_clock(images: int, moment: int) -> None:
    """Set the boot clock of a dumped job forward to this nanosecond, and never back; raises OSError, ValueError."""
    for name in _images_of_clocks(images):
        with image_entries.editing(images, Clocks, name) as (saved,):
            if _nanoseconds(saved.boottime) < moment:
                saved.boottime = _timespec(moment)


def _images_of_clocks(images: int) -> list[str]:
    return [name for name in os.listdir(images) if name.startswith("timens-")]


def _timespec(moment: int) -> Timespec:
    seconds, nanoseconds = divmod(moment, _SECOND)
    return Timespec(seconds=seconds, nanoseconds=nanoseconds)


def _nanoseconds(moment: Timespec) -> int:
    return moment.seconds * _SECOND + moment.nanoseconds


def _offsets(pid: str = "self") -> Iterator[tuple[str, int]]:
    """Yield the offset of each clock in a process's time namespace, in nanoseconds; a node may have offsets itself."""
    with open(_OFFSETS.format(pid), encoding="ascii") as file:
        for line in file:
            name, seconds, rest = line.split()
            yield name, int(seconds) * _SECOND + int(rest)
