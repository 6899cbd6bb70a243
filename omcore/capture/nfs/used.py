"""The paths on network file systems that processes are known to use."""

from __future__ import annotations

import os
from collections.abc import Iterable

from omcore.capture import task_line
from omcore.capture.nfs.network_mounts import NetworkMounts, refresh
from omcore.capture.temp_files.home_search import paths_in
from omcore.host.linux import procfs

MOST_WORDS = 1000


def by_command(cwd: str, command: Iterable[str], mounts: NetworkMounts) -> list[str]:
    """Return the network paths among a command's directory and arguments; they need not exist."""
    if not mounts:
        return []
    parts = dict.fromkeys(part for word in command for part in paths_in(word) if not part.startswith("-"))
    paths = (_without_links(os.path.join(cwd, part)) for part in (".", *list(parts)[:MOST_WORDS]))
    return [path for path in paths if mounts.kind_at(path)]


def _without_links(path: str) -> str:
    try:
        return os.path.realpath(path)
    except OSError:  # a link cannot be read, as in the live /tmp of a frozen worker
        return os.path.normpath(path)


def by_processes(pids: list[int], mounts: NetworkMounts) -> list[str]:
    """Return the network paths that these processes name in their commands or have open."""
    if not mounts:
        return []
    commands = {}
    for pid in pids:
        try:
            commands[os.readlink(f"/proc/{pid}/cwd"), os.fsdecode(task_line.arguments_of(pid))] = pid
        except OSError:
            continue  # it has ended
    named = (path for cwd, line in commands for path in by_command(cwd, line.split("\0"), mounts))
    return list(dict.fromkeys((*named, *(link for _, _, link in procfs.descriptors(pids) if mounts.kind_at(link)))))


def held(pids: list[int], mounts: NetworkMounts) -> dict[str, int]:
    """Return the inode of each network file that these stopped processes have open or mapped; raises OSError.

    Asking for a file's times makes the client flush its writes, so the server has them afterwards.
    """
    mapped = [one for pid in pids for one in procfs.maps(pid)]
    refresh(one.path for one in mapped if one.shared and mounts.kind_at(one.path))
    found = {one.path: one.inode for one in mapped}
    for pid, fd, link in procfs.descriptors(pids):
        if mounts.kind_at(link):
            found[link] = os.stat(f"/proc/{pid}/fd/{fd}").st_ino
    return {path: inode for path, inode in found.items() if mounts.kind_at(path) and not path.endswith(procfs.DELETED)}
