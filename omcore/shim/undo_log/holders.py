"""Looks at the descriptors through which the job writes to its files."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable

from omcore.capture import pod_processes
from omcore.host.linux import kcmp, procfs
from omcore.host.linux.call_numbers import X86_64

Holder = tuple[int, int]
"""A process and its descriptor."""
LONGEST_WRITE_S = 0.2  # of a thread that runs; a write makes the file longer before the kernel counts it
_WRITES = {b"%d" % X86_64[name] for name in ("write", "writev", "pwrite64", "pwritev", "pwritev2")}


def of(among: Iterable[str] | None = None) -> dict[str, list[Holder]]:
    """Return the paths that the job has open for writing, each with its descriptors."""
    wanted, found = None if among is None else set(among), dict[str, list[Holder]]()
    for pid, fd, link in procfs.descriptors(pod_processes.pids()) if wanted != set() else ():
        try:
            if (wanted is None or link in wanted) and os.lstat(f"/proc/{pid}/fd/{fd}").st_mode & stat.S_IWUSR:
                found.setdefault(link, []).append((pid, fd))
        except OSError:
            continue  # it has been closed
    return found


def ends(holders: list[Holder]) -> set[int]:
    """Return the positions of the descriptors that write; none if one of them does not append."""
    found = set()
    for pid, fd in holders:
        try:
            info = procfs.fdinfo(pid, fd)
        except OSError:
            continue  # it has been closed
        if (flags := int(info["flags"], 8)) & os.O_ACCMODE:
            if not flags & os.O_APPEND:
                return set()
            found.add(int(info["pos"]))
    return found


def openings(holders: list[Holder]) -> list[Holder]:
    """Return one of these descriptors for each call of open() from which they stem."""
    found: list[Holder] = []
    for holder in holders:
        if not any(kcmp.same_file(*holder, *other) for other in found):
            found.append(holder)
    return found


def may_be_writing(holders: list[Holder], since_s: float) -> bool:
    """Return whether a write that had begun this long ago may not have returned."""
    for pid, fd in holders:
        for thread in procfs.threads(pid):
            try:
                number, *arguments = procfs.read(thread, "syscall").split()
            except OSError, ValueError:
                number, arguments = b"running", []
            if since_s < LONGEST_WRITE_S if number == b"running" else number in _WRITES and int(arguments[0], 16) == fd:
                return True
    return False
