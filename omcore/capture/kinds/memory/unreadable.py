"""Carries private memory that its own process cannot read.

CRIU has a process pass on its own pages.  That fails where a protection key denies access, and where a seal keeps CRIU
from lifting PROT_NONE.  So `lookups.py` shows CRIU these mappings as a kind whose pages it leaves alone.  Afterwards
they get their true kind in the images, and we copy their pages through /proc/PID/mem, which heeds no rights.
"""

from __future__ import annotations

import os

from omcore.capture import criu_images, mapping_images
from omcore.capture.criu_fields import MappingEntry
from omcore.capture.kinds.memory.contents import PAGE, MappedRange
from omcore.capture.stored import RelayEntry, Row, Unsigned
from omcore.host.linux import procfs

DISGUISE = b"[vsyscall]"
_PAGES = "unreadable-pages.img"
_KEY = b"\nProtectionKey:"


class UnreadableRun(Row):
    """Pages that follow each other in a process, and in our image."""

    pid: Unsigned
    start: Unsigned
    size: Unsigned


ENTRY = RelayEntry("unreadable", list[UnreadableRun])


def find(smaps: bytes, every_key: bool) -> set[int]:
    """Return the start addresses of the private mappings in `smaps` that the process itself cannot read.

    A thread's rights cannot be seen from outside.  A key on code is taken for that of a JIT compiler, which forbids
    only writing; with `every_key` it is not.
    """
    if b" sl" not in smaps and smaps.count(_KEY) == smaps.count(_KEY + b"%10d\n" % 0):
        return set()
    own = [one for one in procfs.parse_smaps(smaps) if not one.shared and not one.path.startswith("[v")]
    keyed = [one for one in own if one.key and one.permissions != "--xp"]
    if not every_key and any("x" in one.permissions for one in keyed):
        keyed = []
    sealed = [one for one in own if "sl" in one.flags and "r" not in one.permissions]
    return {one.start for one in keyed + sealed}


def any_in(pids: list[int], every_key: bool) -> bool:
    """Return whether one of these running processes has a private mapping that it cannot read."""
    for pid in pids:
        try:
            if find(procfs.read(pid, "smaps"), every_key):
                return True
        except FileNotFoundError, ProcessLookupError:
            continue
    return False


def save(images: int, disguised: dict[int, set[int]], mappings: dict[int, list[procfs.Mapping]]) -> list[UnreadableRun]:
    """Add unreadable pages to the images, and return where they belong; raises OSError or ValueError."""
    runs: list[UnreadableRun] = []
    for pid, starts in disguised.items():
        _unmask(images, pid, starts)
        for one in mappings[pid]:
            if one.start in starts and (one.amount("Anonymous") or one.amount("Swap")):
                own = MappedRange(pid, one.start, one.size, one.start, shared=False).own_pages(one.size)
                runs += (UnreadableRun(pid, start, end - start) for start, end in own)
    if runs:
        criu_images.write(images, _PAGES, b"")
        with open(os.open(_PAGES, os.O_WRONLY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=images), "wb") as pages:
            for run in runs:
                with open(f"/proc/{run.pid}/mem", "rb", buffering=0) as memory:
                    for at in range(run.start, run.start + run.size, PAGE):
                        pages.write(os.pread(memory.fileno(), PAGE, at))
    return runs


def restore(images: int, runs: list[UnreadableRun], pids: list[int]) -> None:
    """Write the saved unreadable pages into the restored processes; raises OSError or ValueError."""
    if not runs:
        return
    with open(os.open(_PAGES, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=images), "rb") as pages:
        for run in runs:
            if run.pid not in pids or (run.start + run.size) >> 63:
                raise ValueError("it names memory that is not the job's")
            with open(f"/proc/{run.pid}/mem", "r+b", buffering=0) as memory:
                for at in range(run.start, run.start + run.size, PAGE):
                    if os.pwrite(memory.fileno(), pages.read(PAGE), at) != PAGE:
                        raise ValueError(f"{_PAGES} is too short")


def _unmask(images: int, pid: int, starts: set[int]) -> None:
    with mapping_images.editing(images, pid, starts) as entries:
        for entry in entries:
            entry.status = entry.status & ~MappingEntry.VSYSCALL | MappingEntry.REGULAR
