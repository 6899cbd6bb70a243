"""What no node may reach at home, and home's mount table.

A *masked* directory appears empty, as it does to a job at home.  The only names that one shows are `lock` and `user` in
/run.  *Keys* are there for a job at home, so a look inside them fails with `wire.KEYS`, and the job returns.

Both are known by their inodes, so another name does not help.  They are also known by their names, so that keys which
are made later are hidden from the start.
"""

from __future__ import annotations

import contextlib
import os
import select
import stat
import threading
from collections.abc import Iterable
from pathlib import PurePath

from omcore.capture.nfs.network_mounts import mount_at
from omcore.capture.temp_files import run_places
from omcore.files.disk_kinds import Guarantees, guarantees_of
from omcore.host.linux import file_calls, procfs

Identity = tuple[int, int]
_OWN = ("/proc", "/sys", "/dev", "/run")  # a pod has its own
_OF_THE_KERNEL = tuple("proc sysfs devtmpfs devpts cgroup cgroup2 debugfs tracefs bpf nsfs".split())


class FollowedPaths:
    """The files at some paths.  `refresh` follows them when they are made or replaced."""

    def __init__(self, paths: Iterable[str]) -> None:
        self.paths = tuple(paths)
        self.inodes: dict[Identity, int] = {}  # held open, or another file might get the number
        self.names: set[tuple[Identity, bytes]] = set()
        self.ways: set[tuple[Identity, bytes]] = set()  # the names that lead to them
        self.refresh()

    def includes(self, directory: Identity, name: bytes, status: file_calls.Statx) -> bool:
        """Return whether a name in a directory is one of these files.  A symbolic link only leads there."""
        has_name = (directory, name) in self.names and not stat.S_ISLNK(status.mode)
        return has_name or status.identity in self.inodes

    def refresh(self) -> None:
        """Find out what the paths stand for now.  What was hidden stays so until it is deleted."""
        names, ways = set(), set()
        for path in {PurePath(way) for one in self.paths for way in (one, os.path.realpath(one))}:
            for step in (path, *path.parents[:-1]):
                try:
                    parent = os.fsencode(os.path.realpath(step.parent))
                    ways.add(name := (file_calls.status(-1, parent).identity, os.fsencode(step.name)))
                    if step is path:
                        names.add(name)
                except PermissionError:  # a node may have closed a directory on the way, and can open it again
                    names, ways = names | self.names, ways | self.ways
                except OSError:
                    continue
            with contextlib.suppress(OSError):
                fd = os.open(path, os.O_PATH)
                is_device = os.path.realpath(path).startswith("/dev/") and not os.path.isdir(path)
                if is_device or self.inodes.setdefault(file_calls.status(fd).identity, fd) != fd:
                    os.close(fd)
        self.names, self.ways = names, ways
        for identity, fd in list(self.inodes.items()):
            with contextlib.suppress(OSError):
                if not os.fstat(fd).st_nlink:
                    os.close(self.inodes.pop(identity))


class Hidden:
    """The masked directories and the keys."""

    def __init__(self, masked: Iterable[str], keys: Iterable[str] = ()) -> None:
        self.masked = FollowedPaths((*_OWN, *masked))
        self.keys = FollowedPaths(keys)
        self.shown: dict[Identity, set[bytes]] = {}  # by their masked directory
        with contextlib.suppress(OSError):
            names = {os.fsencode(os.path.basename(place)) for place in run_places.OF_HOME}
            self.shown[file_calls.status(-1, b"/run").identity] = names

    def refresh(self) -> None:
        """Find out what their paths stand for now."""
        self.masked.refresh()
        self.keys.refresh()


class MountTable:
    """Home's mounts.  `version` grows whenever they change."""

    def __init__(self) -> None:
        self._poll, self._lock = select.poll(), threading.Lock()
        self._poll.register(procfs.open_mounts(), select.POLLPRI)
        self.version = 0
        self._read()

    def _read(self) -> None:
        self._mounts = procfs.mounts()
        self._kinds = {mount.id: mount.kind for mount in self._mounts}
        self.names = {os.fsencode(os.path.basename(mount.point)) for mount in self._mounts}
        self.version += 1

    def refresh(self) -> None:
        """Read the table again if it has changed."""
        with self._lock:
            if self._poll.poll(0):
                self._read()

    def kind(self, mount: int) -> str:
        """Return the type of a mount's file system."""
        if mount not in self._kinds:
            self.refresh()
        return self._kinds.get(mount, "")

    def guarantees(self, mount: int) -> Guarantees:
        """Return what a mount's file system can be relied on for."""
        return guarantees_of(self.kind(mount))

    def is_of_kernel(self, mount: int) -> bool:
        """Return whether a mount shows processes or devices instead of files."""
        return self.kind(mount) in _OF_THE_KERNEL

    def points(self, hidden: Hidden) -> list[bytes]:
        """Return the mount points that a node may enter."""
        closed = tuple(f"{path}/" for path in (*hidden.masked.paths, *hidden.keys.paths))
        kinds = {mount.point: mount.kind for mount in self._mounts if not f"{mount.point}/".startswith(closed)}
        for place in filter(run_places.identity, (*run_places.OF_HOME, run_places.runtime_directory(os.geteuid()))):
            if around := mount_at(place, self._mounts):
                kinds[around.point] = around.kind
        return [os.fsencode(point) for point, kind in kinds.items() if kind not in (*_OF_THE_KERNEL, "autofs")]
