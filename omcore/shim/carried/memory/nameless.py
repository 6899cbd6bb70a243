"""Finds the files that processes have mapped and that cannot be opened by the name in /proc/PID/maps.

These are memfds, shared anonymous memory, System V segments and deleted files.  A deleted file may have another name:
the semaphores of glibc begin like this.
"""

from __future__ import annotations

import os
import stat

from omcore.linux import procfs

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable

    Key = tuple[str, int, bool]  # device, inode, and whether that is the number of a System V segment

MEMFD, SYSTEM_V, _NAMED_ANONYMOUS = "/memfd:", "/SYSV", "[anon_shmem:"
_OF_THE_KERNEL = ("/[aio]", "/anon_hugepage", "/secretmem", "/dmabuf:")
_NO_OTHER_NAME = (MEMFD, SYSTEM_V, "/dev/zero", _NAMED_ANONYMOUS)
_NOT_TO_STAY = ("link_remap.", ".nfs")  # names that CRIU and NFS give to deleted files


class NamelessFile:
    """One such file, with all mappings of it in a process tree."""

    def __init__(self, first: procfs.Mapping) -> None:
        self.device, self.inode, self.system_v = key(first)
        self.path = first.path.removesuffix(procfs.DELETED)
        self.mappings: list[tuple[int, procfs.Mapping]] = []  # with their processes
        self.name = ""  # another one, which it still has
        self.handle: tuple[int, int] | None = None  # a process that has it open, and the descriptor; -1: its program


def key(mapping: procfs.Mapping) -> Key:
    """What the mappings of one file have in common."""
    return mapping.device, mapping.inode, mapping.path.startswith(SYSTEM_V) and mapping.deleted


def is_nameless(mapping: procfs.Mapping) -> bool:
    """Whether a mapping is of such a file."""
    if mapping.path.startswith(_NAMED_ANONYMOUS):
        return True
    return mapping.deleted and mapping.path.startswith("/") and not mapping.path.startswith(_OF_THE_KERNEL)


def any_in(pids: list[int]) -> bool:
    """Whether one of these processes maps such a file, or has one open that has lost one name and kept another."""
    for pid in pids:
        try:
            data = procfs.read(pid, "maps")
        except (FileNotFoundError, ProcessLookupError):
            continue
        if procfs.DELETED.encode() in data or _NAMED_ANONYMOUS.encode() in data:
            return True
    return any(about.st_nlink for _, _, _, about in _deleted_and_open(pids))


def find(mappings: dict[int, list[procfs.Mapping]]) -> dict[Key, NamelessFile]:
    """The nameless files among the mappings of stopped processes."""
    found: dict[Key, NamelessFile] = {}
    for pid, its in mappings.items():
        for mapping in filter(is_nameless, its):
            found.setdefault(key(mapping), NamelessFile(mapping)).mappings.append((pid, mapping))
    if not found:
        return found
    for its in mappings.values():
        for mapping in its:
            if (file := found.get(key(mapping))) and not is_nameless(mapping):
                file.name = mapping.path
    opened = list(_deleted_and_open(mappings))
    for file in found.values():
        lost = {mapping.path for _, mapping in file.mappings}
        for pid, fd, link, about in opened if not file.system_v else ():
            # Btrfs and overlayfs show one device in stat() and another in /proc/PID/maps.
            if about.st_ino == file.inode and (link in lost or device_of(about) == file.device):
                file.handle = pid, fd
        if not file.name and not file.path.startswith(_NO_OTHER_NAME):
            places = {os.path.dirname(path) for path in lost}
            file.name = other_name(file.inode, places)
    return found


def other_name(inode: int, directories: Iterable[str]) -> str:
    """A name in these directories of the regular file with this inode; "" if there is none."""
    for directory in directories:
        try:
            with os.scandir(directory) as entries:
                for entry in entries:
                    if entry.inode() == inode and entry.is_file() and not entry.name.startswith(_NOT_TO_STAY):
                        return entry.path
        except OSError:
            continue
    return ""


def device_of(about: os.stat_result) -> str:
    """A file's device as /proc/PID/maps spells it."""
    return f"{os.major(about.st_dev):02x}:{os.minor(about.st_dev):02x}"


def _deleted_and_open(pids: Iterable[int]) -> Iterable[tuple[int, int, str, os.stat_result]]:
    """Process, descriptor, link and status of the regular files that are open or executed under a lost name."""
    pids = list(pids)
    for pid, fd, link in [*((pid, -1, _program(pid)) for pid in pids), *procfs.descriptors(pids)]:
        if link.endswith(procfs.DELETED):
            try:
                about = os.stat(link_of(pid, fd))
            except OSError:
                continue  # closed meanwhile
            if stat.S_ISREG(about.st_mode):
                yield pid, fd, link, about


def link_of(pid: int, fd: int) -> str:
    """The path in /proc for a `handle`."""
    return f"/proc/{pid}/fd/{fd}" if fd >= 0 else f"/proc/{pid}/exe"


def _program(pid: int) -> str:
    try:
        return os.readlink(link_of(pid, -1))
    except OSError:
        return ""
