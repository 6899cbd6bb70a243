"""Keeps the start times that a job reads in /proc/PID/stat.

Java and psutil know a process by its PID and its start time.  If that changes they take it for another process, and no
longer signal it.  The kernel sets the time at the fork and has no call to change it, and one offset of a time namespace
cannot fit processes of different ages.  So the pod shows the old times itself (`stat_files.py`).

Such a file is slower than the kernel's and not quite like it.  Therefore a job gets it only if it has loaded Java,
psutil or .NET, or has OMVIEW_START_TIMES=1 in its environment.
"""

from __future__ import annotations

import os
import sys
import time
from typing import Any

import msgspec

from omcore.capture import clocks, stored
from omcore.capture.kind import ProcessTree, StateKind
from omcore.capture.kinds.proc_view import stat_files
from omcore.capture.stored import OptionalEntry, Unsigned
from omcore.capture.tracing import in_child
from omcore.host.linux import procfs, syscalls
from omcore.host.linux.ptrace import SeizeError
from omcore.protocol import records

SWITCH = b"OMVIEW_START_TIMES"
"""In the environment of a process: 1 keeps the start times of its job, 0 does not."""
_READERS = (b"/libjava.so", b"/_psutil_linux", b"/libcoreclr.so")
_SECOND = 1_000_000_000


class Starts(msgspec.Struct):
    """When the machine and some processes were started, by a job's clocks."""

    boot: Unsigned  # seconds since 1970
    starts: list[tuple[Unsigned, Unsigned]]  # PID, and ticks since the boot


ENTRY = OptionalEntry("starts", Starts)


class StartTimes(StateKind):
    """The start times of a tree's processes."""

    def __init__(self) -> None:
        self._saved: Starts | None = None

    def save(self, tree: ProcessTree) -> None:
        """Add the start times of the processes to relay.img, if the job is known to read them or asks for that."""
        ENTRY.write(tree.saved, look(tree.root, [task.pid for task in tree.tasks]))

    def load(self, tree: ProcessTree) -> None:
        """Load the start times of the processes from relay.img."""
        self._saved = ENTRY.read(tree.saved)

    def give(self, tree: ProcessTree) -> None:
        """Show old start times in each /proc/PID/stat opened from now on."""
        if not self._saved:
            return
        try:
            stat_files.cover(dict(self._saved.starts))
        except OSError as error:  # leases may be switched off; that is no reason to lose a checkpoint
            print(f"its start times cannot be kept: {error}", file=sys.stderr, flush=True)

    def before_resume(self, tree: ProcessTree) -> None:
        """Take over the job's open /proc/PID/stat files: a reader may have been frozen between open() and read()."""
        if not self._saved:
            return
        try:
            stat_files.take_over_open_files()
        except (OSError, SeizeError) as error:
            print(f"an open file shows a new start time: {error}", file=sys.stderr, flush=True)


def kept(pids: list[int]) -> bool:
    """Return whether these processes must still see their original start times in /proc/PID/stat after a move."""
    found = False
    for pid in pids:
        try:
            environment = procfs.read(pid, "environ").split(b"\0")
            if SWITCH + b"=0" in environment:
                return False
            if not found:
                maps = procfs.read(pid, "maps")
                found = SWITCH + b"=1" in environment or any(name in maps for name in _READERS)
        except OSError:
            continue  # it has ended, or hides its memory
    return found


def look(root: int, pids: list[int]) -> Starts | None:
    """Return the start times as these stopped processes see them, for relay.img.  Raises OSError."""
    return as_seen(root, pids) if kept(pids) else None


def as_seen(root: int, pids: list[int]) -> Starts:
    """Return the boot time and these processes' start times, by the clocks of the process `root`.  Raises OSError."""

    def read() -> Starts:
        with open("/proc/stat", "rb") as file:
            boot = next(int(line.split()[1]) for line in file if line.startswith(b"btime "))
        return Starts(boot, [(task.pid, task.start) for task in procfs.stats([1, *pids])])

    def read_inside() -> object:  # to add the offset ourselves could be wrong by a tick
        syscalls.enter_namespace(os.open(f"/proc/{root}/ns/time", os.O_RDONLY))
        return records.plain(read())

    same = not os.path.exists("/proc/self/ns/time") or os.path.samefile("/proc/self/ns/time", f"/proc/{root}/ns/time")
    return read() if same else stored.typed(in_child.run(read_inside), Starts, "a start time")


def prepare(images: int, saved: dict[str, Any]) -> None:
    """Prepare to keep start times, before the restore; raises OSError, ValueError or KeyError.

    psutil adds the boot time, which is the wall clock minus the boot clock.  So the job's boot clock advances over the
    freeze, as it does over a suspend.  We aim inside the right second, because the restore takes time.
    """
    if not (starts := ENTRY.read(saved)):
        return
    clocks.advance_boot_clock(images, time.time_ns() - starts.boot * _SECOND - _SECOND // 10)
    stat_files.start()
