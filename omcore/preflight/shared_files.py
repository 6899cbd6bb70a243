"""Finds the files that a part cannot share with a writer in its job: each node would have a copy or a cache of its own.

A mapping counts like a descriptor.  Even a private one shows what others write to pages that it has not changed.
"""

from __future__ import annotations

import contextlib
import os
import stat as st
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from omcore.capture.nfs import network_mounts
from omcore.capture.temp_files.home_search import place_of
from omcore.forwarding.holdings import is_semaphore
from omcore.host.linux import procfs
from omcore.preflight import process_state

_NO_FILES = ("/dev/zero", "/SYSV", "/anon_hugepage")  # `shared_memory.py` finds who shares these, and semaphores


class OpenUse(NamedTuple):
    """A descriptor or a mapping of a regular file."""

    path: str
    device: int
    inode: int
    writes: bool
    unlinked: bool


class CommonFile(NamedTuple):
    """A file that the part and a process outside of it both use, and one of them writes."""

    path: str
    pid: int
    on_network: bool


def find(part: tuple[int, ...], others: Iterable[int], carried: set[str]) -> Iterator[CommonFile]:
    """Yield the files that a part shares with `others`, except outputs that a deputy will write (`carried`)."""
    mounts = procfs.mounts(part[0])
    network = network_mounts.NetworkMounts(mounts)
    at_risk: dict[tuple[str, int], tuple[bool, bool]] = {}
    for use in (use for pid in part for use in _unless_ended(pid) if use.path not in carried):
        on_network = bool(network_mounts.kind_of(use.device, mounts) or network.kind_at(use.path))
        if (on_network or use.unlinked or place_of(use.path)) and (use.writes or (use.path, use.inode) not in at_risk):
            at_risk[use.path, use.inode] = use.writes, on_network
    for pid in others if at_risk else ():
        with contextlib.suppress(OSError):
            for use in _uses(pid):
                if (mine := at_risk.get((use.path, use.inode))) and (mine[0] or use.writes):
                    yield CommonFile(os.fsencode(use.path).decode("utf-8", "replace"), pid, mine[1])


def _unless_ended(pid: int) -> set[OpenUse]:
    try:
        return _uses(pid)
    except OSError:
        if process_state.ends(pid):
            return set()
        raise


def _uses(pid: int) -> set[OpenUse]:
    found = set()
    for _, fd, path in procfs.descriptors([pid]):
        with contextlib.suppress(FileNotFoundError):
            if path.startswith("/") and st.S_ISREG((about := os.stat(f"/proc/{pid}/fd/{fd}")).st_mode):
                writes = int(procfs.fdinfo(pid, fd)["flags"], 8) & os.O_ACCMODE != os.O_RDONLY
                found.add(OpenUse(path, about.st_dev, about.st_ino, writes, not about.st_nlink))
    for one in procfs.maps(pid):
        if one.path.startswith("/") and not one.path.startswith(_NO_FILES) and not is_semaphore(one):
            device = os.makedev(*(int(number, 16) for number in one.device.split(":")))
            found.add(OpenUse(one.path, device, one.inode, one.shared and "w" in one.permissions, one.deleted))
    return found
