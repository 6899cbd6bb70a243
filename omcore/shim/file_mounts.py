"""Bind-mounts a job's saved copies in its pod: over files of the same name, or in directories covered by a tmpfs.

`omcore.files.placement` decides which and where.  Contents are opened before the masks hide the store.  These
mounts come after all others, so that covered directories show those too.
"""

from __future__ import annotations

import os
import stat

from omcore.host.linux import syscalls
from omcore.shim.old_libraries import OldLibraries
from omcore.shim.protocol import SavedCopies

_KEPT = syscalls.MS_NOSUID | syscalls.MS_NODEV | syscalls.MS_NOEXEC  # the same bits in statvfs: locked, so asked again


class ShippedFiles:
    """The saved copies of a job; empty for most jobs."""

    def __init__(self, files: SavedCopies) -> None:
        self._covers = files.covers
        self._binds: list[tuple[int, str]] = []
        for name, target in files.binds:
            fd = os.open(os.path.join(files.store, name), os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC)
            self._binds.append((fd, target))
        self._detached: dict[int, int] = {}
        self.old = OldLibraries([])

    def detach(self) -> None:
        """Prepare for a change of the root, after which the store is in no mount of this pod."""
        self._detached = {fd: syscalls.copy_mounts(f"/proc/self/fd/{fd}") for fd, _ in self._binds}

    def mount(self) -> list[str]:
        """Mount each copy at its path, read-only, and return the mount points; raises OSError."""
        self.old = OldLibraries(self._binds)
        self._binds = [(fd, target) for fd, target in self._binds if target not in self.old.files]
        targets = {target for _, target in self._binds}
        for path in self._covers:
            cover_directory(path, targets)
        for fd, target in self._binds:
            _make_place(target, self._covers)
            if fd in self._detached:
                syscalls.attach_mounts(self._detached[fd], target)
            else:
                syscalls.mount(f"/proc/self/fd/{fd}", target, flags=syscalls.MS_BIND)
            read_only(target)
            os.close(fd)
        for path in self._covers:
            read_only(path)
        for mount in self._detached.values():
            os.close(mount)
        return [os.path.realpath(path) for path in (*self._covers, *targets)]


def cover_directory(path: str, targets: set[str]) -> None:
    """Mount a tmpfs over a directory, and bind-mount its original entries into it, except for the `targets`."""
    old = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)
    entries = [(name, os.lstat(f"/proc/self/fd/{old}/{name}")) for name in os.listdir(old)]
    syscalls.mount("omview-files", path, "tmpfs", syscalls.MS_NOSUID | syscalls.MS_NODEV, "mode=755,size=4m")
    for name, info in entries:
        here = os.path.join(path, name)
        if here not in targets:
            show_entry(f"/proc/self/fd/{old}/{name}", info, here)
    os.close(old)


def show_entry(source: str, info: os.stat_result, here: str) -> None:
    """Make `source` appear at the new path `here`: by a recursive bind mount, or as a copy of a symbolic link."""
    if stat.S_ISLNK(info.st_mode):
        os.symlink(os.readlink(source), here)
        return
    if stat.S_ISDIR(info.st_mode):
        os.mkdir(here)
    else:
        _touch(here)
    syscalls.mount(source, here, flags=syscalls.MS_BIND | syscalls.MS_REC)


def _make_place(target: str, covers: list[str]) -> None:
    """Create a mount point, but only inside a directory that we have covered with a tmpfs."""
    if os.path.lexists(target) or not any(target.startswith(cover + "/") for cover in covers):
        return
    before = os.umask(0o022)
    os.makedirs(os.path.dirname(target), exist_ok=True)
    _touch(target)
    os.umask(before)


def _touch(path: str) -> None:
    os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600))


def cover(files: dict[str, bytes]) -> list[str]:
    """Mount files with these contents over paths in the pod, such as /etc/resolv.conf, and return the mount points."""
    points = []
    place, before = "/run/omview/covers", os.umask(0o022)
    os.makedirs(place)
    # On a file system of their own they are not among the job's files in /run, which move with it.
    syscalls.mount("omview-covers", place, "tmpfs", syscalls.MS_NOSUID | syscalls.MS_NODEV, "mode=755")
    for number, (path, content) in enumerate(files.items()):
        with open(f"{place}/{number}", "wb") as file:
            file.write(content)
        target = os.path.realpath(path)
        if target.startswith("/run/") and not os.path.exists(target):  # a link to the node's resolver
            os.makedirs(os.path.dirname(target), exist_ok=True)
            os.mknod(target)
        if os.path.exists(target):
            syscalls.mount(f"{place}/{number}", target, flags=syscalls.MS_BIND)
            read_only(target)
            points.append(target)
    os.umask(before)
    return points


def read_only(path: str) -> None:
    """Remount a bind mount read-only, keeping the mount flags that the kernel has locked."""
    flags = os.statvfs(path).f_flag & _KEPT | syscalls.MS_RDONLY | syscalls.MS_NOSUID | syscalls.MS_NODEV
    syscalls.mount("none", path, flags=syscalls.MS_REMOUNT | syscalls.MS_BIND | flags)
