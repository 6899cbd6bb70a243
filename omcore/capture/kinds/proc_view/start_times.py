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

from omcore.capture import clocks, criu_images
from omcore.capture.kind import Kind, Tree
from omcore.capture.kinds.proc_view import stat_files
from omcore.capture.tracing import in_child
from omcore.host.linux import procfs, syscalls
from omcore.host.linux.ptrace import SeizeError

SWITCH = b"OMVIEW_START_TIMES"
"""In the environment of a process: 1 keeps the start times of its job, 0 does not."""
_READERS = (b"/libjava.so", b"/_psutil_linux", b"/libcoreclr.so")
_SECOND = 1_000_000_000


class StartTimes(Kind):
    """The start times of a tree's processes."""

    def __init__(self) -> None:
        self._saved: Any = {}

    def save(self, tree: Tree) -> None:
        """Add the start times of the processes to relay.img, if the job is known to read them or asks for that."""
        tree.saved["starts"] = look(tree.root, [task.pid for task in tree.tasks])

    def load(self, tree: Tree) -> None:
        """Load the start times of the processes from relay.img."""
        self._saved = tree.saved["starts"]

    def give(self, tree: Tree) -> None:
        """Show old start times in each /proc/PID/stat opened from now on; raises ValueError, KeyError, TypeError."""
        if not self._saved:
            return
        starts = {row[0]: row[1] for row in criu_images.rows(self._saved["starts"], 2)}
        try:
            stat_files.cover(starts)
        except OSError as error:  # leases may be switched off; that is no reason to lose a checkpoint
            print(f"its start times cannot be kept: {error}", file=sys.stderr, flush=True)

    def before_resume(self, tree: Tree) -> None:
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


def look(root: int, pids: list[int]) -> dict[str, Any]:
    """Return the start times as these stopped processes see them, for relay.img.  Raises OSError."""
    return as_seen(root, pids) if kept(pids) else {}


def as_seen(root: int, pids: list[int]) -> dict[str, Any]:
    """Return the boot time and these processes' start times, by the clocks of the process `root`.  Raises OSError."""

    def read() -> dict[str, Any]:
        with open("/proc/stat", "rb") as file:
            boot = next(int(line.split()[1]) for line in file if line.startswith(b"btime "))
        return {"boot": boot, "starts": [[task.pid, task.start] for task in procfs.stats([1, *pids])]}

    def read_inside() -> dict[str, Any]:  # to add the offset ourselves could be wrong by a tick
        syscalls.enter_namespace(os.open(f"/proc/{root}/ns/time", os.O_RDONLY))
        return read()

    same = not os.path.exists("/proc/self/ns/time") or os.path.samefile("/proc/self/ns/time", f"/proc/{root}/ns/time")
    return read() if same else dict(in_child.run(read_inside))


def prepare(images: int, saved: Any) -> None:
    """Prepare to keep start times, before the restore; raises OSError, ValueError, KeyError or TypeError.

    psutil adds the boot time, which is the wall clock minus the boot clock.  So the job's boot clock advances over the
    freeze, as it does over a suspend.  We aim inside the right second, because the restore takes time.
    """
    if not saved:
        return
    ((boot,),) = criu_images.rows([[saved["boot"]]], 1)
    clocks.advance_boot_clock(images, time.time_ns() - boot * _SECOND - _SECOND // 10)
    stat_files.start()
