"""Finds state that CRIU drops silently, so that `can-move` can report the loss in advance.

Nothing here changes or stops a process.
"""

from __future__ import annotations

import fcntl
import socket
import struct
import sys
import termios
from collections.abc import Iterator

from omcore.capture.open_files import Duplicate
from omcore.capture.pod_processes import MOUNTS_NOTE
from omcore.capture.temp_files.home_search import PAGED, TRIPWIRES
from omcore.host.linux import file_calls, procfs, syscalls
from omcore.host.linux.proc import read_bytes
from omcore.shim.view_calls import MOUNT_NAME

_MCAST_MSFILTER = 48
_GROUP_FILTER = struct.Struct("I4x128s8x")  # interface, group; the kernel fills in the mode and the number of sources
_SELF_MOUNTING = ("nfs", "nfs4", "cifs", "afs", "debugfs")  # the kernel mounts below these on first access


def unread_events(pid: int, fd: int) -> bool:
    """Return whether events are queued in an inotify descriptor."""
    try:
        with Duplicate(pid, fd) as copy:
            return copy >= 0 and any(fcntl.ioctl(copy, termios.FIONREAD, bytes(4)))
    except OSError:
        return False  # closed, and its number given to something else


def signals_changes(pid: int, fd: int) -> bool:
    """Return whether an open directory is watched by dnotify, which alone gives a directory an owner for signals."""
    try:
        with Duplicate(pid, fd) as copy:
            return copy >= 0 and fcntl.fcntl(copy, fcntl.F_GETOWN) != 0
    except OSError:
        return False  # opened with O_PATH


def own_mounts(pid: int, mountinfo: bytes) -> list[str]:
    """Return the mount points that a job has added to its pod; none if the pod has not noted which it began with.

    What the node has mounted since arrives in the pod too, and does not count.
    """
    given = (read_bytes(f"/proc/{pid}/root{MOUNTS_NOTE}", 1 << 20) or b"").split()
    mounts = procfs.parse_mounts(mountinfo) if given else []
    kinds, known = {mount.id: mount.kind for mount in mounts}, {int(word) for word in given if word.isdigit()}
    added = [mount for mount in mounts if mount.id not in known and kinds.get(mount.parent) not in _SELF_MOUNTING]
    tripwires = {mount.device for mount in mounts if mount.point == TRIPWIRES}
    of_node = {(mount.device, mount.root, mount.point) for mount in procfs.mounts()} if added else set()
    added = [mount for mount in added if mount.device not in tripwires and not _is_appended_file(pid, mount)]
    points = (mount.point for mount in added if (mount.device, mount.root, mount.point) not in of_node)
    return [point for point in points if point != PAGED]


def _is_appended_file(pid: int, mount: procfs.Mount) -> bool:
    """See `omcore/shim/trapped/appends.py`."""
    return mount.source == MOUNT_NAME and file_calls.is_regular(f"/proc/{pid}/root{mount.point}")


def multicast_groups(pid: int, fd: int) -> list[str]:
    """Return the multicast groups that a socket has joined.

    The kernel lists groups only by interface, but tells a socket's filter for a group only if it is a member.
    """
    try:
        with Duplicate(pid, fd) as copy:
            if copy < 0 or syscalls.get_option(copy, socket.SOL_SOCKET, socket.SO_PROTOCOL) != socket.IPPROTO_UDP:
                return []
            return sorted({socket.inet_ntop(*group) for at, group in _groups(pid) if _is_member(copy, at, *group)})
    except OSError:
        return []


def _groups(pid: int) -> Iterator[tuple[int, tuple[int, bytes]]]:
    """Yield interface, family and address of all groups that anybody has joined in the network of a process."""
    interface = 0
    for line in _table(pid, "igmp")[1:]:
        if line.startswith(b"\t"):
            yield interface, (socket.AF_INET, int(line.split()[0], 16).to_bytes(4, sys.byteorder))
        else:
            interface = int(line.split()[0])
    for words in map(bytes.split, _table(pid, "igmp6")):
        yield int(words[0]), (socket.AF_INET6, bytes.fromhex(words[2].decode()))


def _table(pid: int, name: str) -> list[bytes]:
    try:
        return procfs.read(pid, f"net/{name}").splitlines()
    except FileNotFoundError:
        return []  # a kernel without this protocol


def _is_member(fd: int, interface: int, family: int, address: bytes) -> bool:
    level, layout = (socket.IPPROTO_IP, "H2x4s") if family == socket.AF_INET else (socket.IPPROTO_IPV6, "H6x16s")
    question = _GROUP_FILTER.pack(interface, struct.pack(layout, family, address))
    return syscalls.answers_option(fd, level, _MCAST_MSFILTER, question)
