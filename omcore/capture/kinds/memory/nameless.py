"""Finds the files that processes have mapped and that cannot be opened by the name in /proc/PID/maps.

These are memfds, shared anonymous memory, System V segments and deleted files.  A deleted file may have another name:
the semaphores of glibc begin like this.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterable, Iterator
from itertools import islice

from omcore.host.linux import procfs

Key = tuple[str, int, bool]  # device, inode, and whether that is the number of a System V segment

MEMFD, SYSTEM_V, _NAMED_ANONYMOUS = "/memfd:", "/SYSV", "[anon_shmem:"
_OF_THE_KERNEL = ("/[aio]", "/secretmem", "/dmabuf:")
_HUGE = "/anon_hugepage"
_NO_OTHER_NAME = (MEMFD, SYSTEM_V, "/dev/zero", _HUGE, _NAMED_ANONYMOUS)
_NFS = ".nfs"
_NOT_TO_STAY = ("link_remap.", _NFS)  # names that CRIU and NFS give to deleted files
_MOST_SEARCHED = 2000  # the job is frozen meanwhile


class NamelessFile:
    """A mapped file that cannot be opened by its path, with all its mappings in a process tree."""

    def __init__(self, first: procfs.Mapping) -> None:
        self.device, self.inode, self.system_v = key(first)
        self.path = first.path.removesuffix(procfs.DELETED)
        self.mappings: list[tuple[int, procfs.Mapping]] = []  # with their processes
        self.name = ""  # another one, which it still has
        self.handle: tuple[int, int] | None = None  # a process that has it open, and the descriptor; -1: its program

    @property
    def never_named(self) -> bool:
        """Whether the file belongs to no mounted file system, like a memfd or a System V segment."""
        return self.path.startswith(_NO_OTHER_NAME)


def key(mapping: procfs.Mapping) -> Key:
    """Return a key that identifies the file behind a mapping."""
    return mapping.device, mapping.inode, mapping.path.startswith(SYSTEM_V) and mapping.deleted


def is_nameless(mapping: procfs.Mapping) -> bool:
    """Return whether a mapping's file cannot be opened by the path in /proc/PID/maps."""
    if mapping.path.startswith(_NAMED_ANONYMOUS):
        return True
    if mapping.path.startswith(_HUGE) and not mapping.shared:
        return False
    return mapping.deleted and mapping.path.startswith("/") and not mapping.path.startswith(_OF_THE_KERNEL)


def is_kept_by_nfs(path: str) -> bool:
    """Return whether this is the name under which NFS keeps a deleted file, until this node has closed it."""
    return os.path.basename(path).startswith(_NFS)


def _will_stay(path: str) -> bool:
    return not path.endswith(procfs.DELETED) and not os.path.basename(path).startswith(_NOT_TO_STAY)


def any_in(pids: list[int]) -> bool:
    """Return whether any of these processes maps a nameless file, or uses a deleted file that still has a link."""
    for pid in pids:
        try:
            data = procfs.read(pid, "maps")
        except FileNotFoundError, ProcessLookupError:
            continue
        if any(mark.encode() in data for mark in (procfs.DELETED, _NAMED_ANONYMOUS, f"/{_NFS}")):
            return True
    return any(about.st_nlink for _, _, _, about in _open_files(pids, lambda link: not _will_stay(link)))


def any_linked_in(pids: list[int]) -> bool:
    """Return whether a process has open, or shares a mapping of, an unlinked file with other links; needs root."""
    for pid in pids:
        try:
            deleted = procfs.DELETED.encode() in procfs.read(pid, "maps")
            mappings = procfs.maps(pid) if deleted else []
        except OSError:
            continue  # it has ended
        for one in mappings:
            if one.shared and is_nameless(one) and not one.path.startswith(_NO_OTHER_NAME):
                try:
                    if os.stat(f"/proc/{pid}/map_files/{one.start:x}-{one.end:x}").st_nlink:
                        return True
                except OSError:
                    continue  # unmapped meanwhile
    return any(about.st_nlink for _, _, _, about in _open_files(pids, lambda link: link.endswith(procfs.DELETED)))


def find(mappings: dict[int, list[procfs.Mapping]]) -> dict[Key, NamelessFile]:
    """Return the nameless files among the mappings of stopped processes."""
    found: dict[Key, NamelessFile] = {}
    for pid, its in mappings.items():
        for mapping in filter(is_nameless, its):
            found.setdefault(key(mapping), NamelessFile(mapping)).mappings.append((pid, mapping))
    if not found:
        return found
    for its in mappings.values():
        for mapping in its:
            if (file := found.get(key(mapping))) and not is_nameless(mapping) and _will_stay(mapping.path):
                file.name = mapping.path
    opened: dict[int, list[tuple[int, int, str, os.stat_result]]] = {}
    for row in _open_files(mappings):
        opened.setdefault(row[3].st_ino, []).append(row)
    for file in found.values():
        lost = {mapping.path for _, mapping in file.mappings}
        for pid, fd, link, about in opened.get(file.inode, ()) if not file.system_v else ():
            # Btrfs and overlayfs show one device in stat() and another in /proc/PID/maps.
            if link in lost or device_of(about) == file.device:
                file.handle = pid, fd
                file.name = link if _will_stay(link) else file.name
        if not (file.name or file.never_named) and (file.handle or any(one.shared for _, one in file.mappings)):
            file.name = _name_in(file.inode, {os.path.dirname(path) for path in lost})
    return found


def name_of(about: os.stat_result, directory: str, pids: list[int]) -> str:
    """Find another name for a file unlinked from `directory`: there, in use by `pids`, or nearby; "" if none."""
    if name := _name_in(about.st_ino, [directory]):
        return name
    used = [link for _, _, link, one in _open_files(pids) if os.path.samestat(one, about)]
    wanted = device_of(about), about.st_ino
    used += [one.path for pid in pids for one in procfs.maps(pid) if (one.device, one.inode) == wanted]
    name = next(filter(_will_stay, used), "")
    return name or _name_in(about.st_ino, _around(directory, about.st_dev))


def _around(directory: str, device: int) -> Iterator[str]:
    """Yield directories of one file system, the nearest first, until `_MOST_SEARCHED` names have been read."""
    waiting, seen, count = [directory], {directory}, 0
    for place in waiting:
        try:
            if os.lstat(place).st_dev != device:
                continue
            with os.scandir(place) as listing:
                entries = list(islice(listing, _MOST_SEARCHED - count))
        except OSError:
            entries = []
        if (count := count + len(entries)) >= _MOST_SEARCHED:
            return
        yield place
        near = [*(one.path for one in entries if one.is_dir(follow_symlinks=False)), os.path.dirname(place)]
        waiting += [one for one in near if one not in seen]
        seen.update(near)


def _name_in(inode: int, directories: Iterable[str]) -> str:
    """Return a name in these directories of the regular file with this inode; "" if there is none."""
    for directory in directories:
        try:
            with os.scandir(directory) as entries:
                for entry in entries:
                    if entry.inode() == inode and entry.is_file() and not entry.name.startswith(_NOT_TO_STAY):
                        return entry.path
        except OSError:
            continue
    return ""


def memory_device() -> str:
    """Return the device of memfds, shared anonymous memory and System V segments, unless they have huge pages."""
    with open(os.memfd_create("probe"), "rb") as probe:
        return device_of(os.fstat(probe.fileno()))


def device_of(about: os.stat_result) -> str:
    """Return a file's device as /proc/PID/maps spells it."""
    return f"{os.major(about.st_dev):02x}:{os.minor(about.st_dev):02x}"


def _open_files(
    pids: Iterable[int], wanted: Callable[[str], bool] = bool
) -> Iterable[tuple[int, int, str, os.stat_result]]:
    """Yield PID, descriptor, link and status of the regular files that are open or executed, if the link is wanted."""
    pids = list(pids)
    for pid, fd, link in [*((pid, -1, _program(pid)) for pid in pids), *procfs.descriptors(pids)]:
        if link.startswith("/") and wanted(link):
            try:
                about = os.stat(link_of(pid, fd))
            except OSError:
                continue  # closed meanwhile
            if stat.S_ISREG(about.st_mode):
                yield pid, fd, link, about


def link_of(pid: int, fd: int) -> str:
    """Return the /proc path of a process's descriptor, or of its executable if `fd` is -1."""
    return f"/proc/{pid}/fd/{fd}" if fd >= 0 else f"/proc/{pid}/exe"


def _program(pid: int) -> str:
    try:
        return os.readlink(link_of(pid, -1))
    except OSError:
        return ""
