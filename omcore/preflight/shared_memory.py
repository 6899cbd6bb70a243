"""Finds outside processes that share memory with a tree.  CRIU would make a copy, and the two would diverge.

Memory is known by device and inode of its mappings. System V segments have their number for an inode and are all on
one device, so theirs counts only together with the IPC namespace.
"""

from __future__ import annotations

import os
from collections.abc import Container, Iterator, Mapping
from typing import NamedTuple

from omcore.host.linux import procfs

_SYSV = b"/SYSV"
_MOST_SEARCHES = 8  # in the text of each process's maps; more take longer than parsing it
Key = tuple[str, str]
"""(IPC namespace, or "" where it does not matter; "device inode" as in /proc/PID/maps)."""


class SharedObject(NamedTuple):
    """A memory object that a process outside the tree may also map."""

    name: str
    read_only: bool  # a file that the tree can never write through its mappings: only a writer shares it


def memory_key(pid: int, device_inode: str, path: str) -> Key:
    """Return a key that identifies a mapping across processes; raises OSError if the process has exited."""
    return (os.readlink(f"/proc/{pid}/ns/ipc") if path.startswith("/SYSV") else ""), device_inode


def find_sharers(shared: Mapping[Key, SharedObject], own: Container[int]) -> Iterator[tuple[int, str]]:
    """Yield each process not in `own` that maps any of the `shared` memory, with the name of that memory.

    Reads the maps of every process (0.1 ms each).  Those of other users are unreadable, but they can map the memory
    only if they were given access.
    """
    wanted = {f" {device_inode} ".encode() for _, device_inode in shared}
    if len(wanted) > _MOST_SEARCHES:
        wanted = {b" %s " % one.split()[0] for one in wanted}  # their devices
    for pid in procfs.pids():
        if pid in own:
            continue
        try:
            with open(f"/proc/{pid}/maps", "rb") as file:
                data = file.read()
            if any(key in data for key in wanted) and (name := _shares(pid, data, shared)):
                yield pid, name
        except OSError:
            continue  # ended, or not ours to read


def _shares(pid: int, data: bytes, shared: Mapping[Key, SharedObject]) -> str:
    for line in data.splitlines():
        fields = line.split(None, 5)
        if len(fields) == 6 and fields[1][3:4] == b"s":
            path = fields[5].decode("utf-8", "surrogateescape") if fields[5].startswith(_SYSV) else ""
            found = shared.get(memory_key(pid, f"{fields[3].decode()} {fields[4].decode()}", path))
            if found and not (found.read_only and fields[1][1:2] != b"w"):
                return found.name
    return ""
