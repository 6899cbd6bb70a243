"""Finds paths that a job needs without having them open: watched files, and the directories of its sockets."""

from __future__ import annotations

import os
import struct

from omcore.capture.kinds.descriptors import inotify
from omcore.common.libc import libc
from omcore.host.linux import procfs
from omcore.host.linux.proc import read_bytes
from omcore.host.linux.removable import is_on_disks
from omcore.preflight.job_facts import Findings

_OF_EACH_POD = ("/proc/", "/sys/", "/dev/", "/run/")
_WATCH, _DELETED = "anon_inode:inotify", b" (deleted)"


def add_watched(found: Findings, pids: list[int]) -> None:
    """Add the paths that the job watches with inotify; a watch without a path is an obstacle.

    Without root, CRIU must be given these paths.  As root, it finds existing files by their kernel handles.
    """
    watching = found.holds.get("fd inotify")
    if not watching:
        return
    root = f"/proc/{found.root_pid}/root"
    wanted = inotify.watched(pids)
    names = inotify.names(wanted, pids, root)
    found.watched = sorted((names.get(key, "") for key in wanted), reverse=True)
    if len(names) != len(wanted) and (found.rootless or not _can_be_found(pids, wanted - names.keys())):
        btrfs = inotify.on_btrfs(wanted - names.keys(), found.root_pid) if found.rootless else ""
        key = "watch_btrfs" if btrfs else "watch_nameless" if found.rootless else "watch_gone"
        for held in watching:
            found.hold(key, held.owner, btrfs or "inotify")
    for path in names.values():
        if os.path.isdir(f"{root}{path}") and path not in found.directories:
            found.directories.append(path)


def _can_be_found(pids: list[int], numbers: set[tuple[int, int]]) -> bool:
    """Return whether all of these watched files can be opened by their handles, and still have names."""
    for pid in pids:
        try:
            watches = [fd for fd in os.listdir(f"/proc/{pid}/fd") if os.readlink(f"/proc/{pid}/fd/{fd}") == _WATCH]
        except OSError:
            continue
        for fd in watches:
            for line in (read_bytes(f"/proc/{pid}/fdinfo/{fd}", 1 << 20) or b"").splitlines():
                fields = dict(word.split(b":", 1) for word in line.split() if b":" in word)
                if b"f_handle" not in fields:
                    continue
                device = int(fields[b"sdev"], 16)
                if (device, int(fields[b"ino"], 16)) in numbers and not _is_there(pid, device, fields):
                    return False
    return True


def _is_there(pid: int, device: int, fields: dict[bytes, bytes]) -> bool:
    data = bytes.fromhex(fields[b"f_handle"].decode())
    handle = struct.pack("=Ii", len(data), int(fields[b"fhandle-type"], 16)) + data
    try:
        mounts = procfs.mounts(pid)
    except OSError:
        return False
    for point in (one.point for one in mounts if one.device == f"{device >> 20}:{device & 0xFFFFF}"):
        try:
            mount = os.open(f"/proc/{pid}/root{point}", os.O_RDONLY | os.O_CLOEXEC)
        except OSError:
            continue
        try:
            fd = libc.open_by_handle_at(mount, handle, os.O_PATH | os.O_CLOEXEC)
            if fd < 0:
                return False
            name = os.readlink(f"/proc/self/fd/{fd}".encode())
            os.close(fd)
            return not name.endswith(_DELETED)
        finally:
            os.close(mount)
    return False


def add_places_of_sockets(found: Findings) -> None:
    """Add the directories of named unix sockets: CRIU recreates the sockets, but not their directories."""
    for sock in found.sockets:
        if sock.kind != "unix" or not sock.local or sock.local.startswith("@") or sock.state == "connected":
            continue
        place = os.path.dirname(sock.local)
        if not place.startswith("/"):
            pid = sock.owner.rpartition(" ")[2]
            if found.rootless and not os.path.exists(f"/proc/{pid}/cwd/{sock.local}"):
                found.hold("unix_relative", sock.owner, sock.local)
        elif not os.path.exists(f"/proc/{found.root_pid}/root{sock.local}"):
            if found.rootless:
                found.hold("unix_deleted", sock.owner, sock.local)
        elif place not in found.directories and (is_on_disks(place) or not f"{place}/".startswith(_OF_EACH_POD)):
            found.directories.append(place)
