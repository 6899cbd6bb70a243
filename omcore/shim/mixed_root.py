"""Builds a pod's root from home's places and the node's, as `omcore.files.places.table` has chosen them.

The root of one side serves if the other's top directories fit into it.  Else a small file system takes the entries of
both, and so does one for each passage.  No mount point is ever created on a real disk.
"""

from __future__ import annotations

import errno
import os
import stat

from omcore.host.linux import file_calls, syscalls
from omcore.shim.file_mounts import read_only

_STAGE = "/tmp"
_PRIVATE = ("/tmp/", "/var/tmp/")
_BUSY = ("/tmp", "/var/tmp")  # they change all the time, and a look at them must not need home


class _Entry:
    """A copy of what one side has at a path: mounts, or a symbolic link."""

    def __init__(self, path: str, passage: bool = False, cached: bool = False) -> None:
        self.mode = file_calls.status(-1, os.fsencode(path), cached=True).mode if cached else os.lstat(path).st_mode
        self.target = os.readlink(path) if stat.S_ISLNK(self.mode) else ""
        self.is_passage = passage and stat.S_ISDIR(self.mode)
        self.mounts = -1 if self.target or self.is_passage else syscalls.copy_mounts(path)

    def create(self, path: str) -> None:
        if self.target:
            os.symlink(self.target, path)
            return
        if stat.S_ISDIR(self.mode):
            os.makedirs(path)
        else:
            os.mknod(path)
        self.attach(path)

    def attach(self, path: str) -> None:
        if self.is_passage:
            _mount_empty(path, self.mode | 0o005)  # the job's owner may be in its group only at home
        else:
            syscalls.attach_mounts(self.mounts, path)

    def close(self) -> None:
        if self.mounts >= 0:
            os.close(self.mounts)


def enter(home: int, at_home: list[str], on_node: list[str], private: list[str], passages: list[str]) -> list[str]:
    """Change the root, and return the mount points that may lie on home's names.

    `home` has the view's mounts, and `private` are the pod's own temporary directories.
    """
    root_at_home = "/" in at_home
    tops = [path for path in (on_node if root_at_home else at_home) if os.path.dirname(path) == "/"]
    fits = all(map(_is_directory, tops))
    syscalls.attach_mounts(home, _STAGE)
    fits = fits and all(_is_directory(_STAGE + top) for top in tops if top not in _BUSY)
    entries = _copies(_STAGE, at_home, on_node if root_at_home and not fits else None, passages)
    for passage in sorted(passages):
        if passage in entries and entries[passage].is_passage:
            entries |= _inside(passage, {*entries, *on_node}, passages)
    syscalls.unmount(_STAGE)
    entries |= _copies("", on_node, None if root_at_home or fits else at_home, [])
    try:
        _change_root(entries, fits)
        left = [path for path in sorted(entries, key=len) if path != "/" and (fits or os.path.dirname(path) != "/")]
        return _place_all({path: entries[path] for path in left}, [] if fits else _top_passages(entries), private)
    finally:
        for entry in entries.values():
            entry.close()


def _is_directory(path: str) -> bool:
    return not os.path.islink(path) and os.path.isdir(path)


def _copies(root: str, places: list[str], but: list[str] | None, passages: list[str]) -> dict[str, _Entry]:
    """Copy one side's places, and with `but` all its other top entries too.

    A place that is missing is left out.  So is a stale or private mount, which the job could not use either.
    """
    found = {"/": _Entry(f"{root}/")} if "/" in places else {}
    tops = set() if but is None else {f"/{name}" for name in os.listdir(f"{root}/")}.difference(but)
    for path in {*places, *tops} - {"/"}:
        try:
            found[path] = _Entry(root + path, path in passages, cached=path in _BUSY)
        except OSError as error:
            if root and path in places and not isinstance(error, FileNotFoundError | PermissionError):
                raise  # the node's directory of that name would show instead
    return found


def _inside(passage: str, but: set[str], passages: list[str]) -> dict[str, _Entry]:
    """Copy home's entries of a passage.  What the kernel has cached will do, and waits for no dead disk among them."""
    found = {}
    for path in {f"{passage}/{name}" for name in os.listdir(_STAGE + passage)} - but:
        try:
            found[path] = _Entry(_STAGE + path, path in passages, cached=path not in passages)
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.EACCES, errno.ESTALE, errno.ENOTCONN):
                raise
    return found


def _top_passages(entries: dict[str, _Entry]) -> list[str]:
    return [path for path, entry in entries.items() if entry.is_passage and os.path.dirname(path) == "/"]


def _mount_empty(path: str, mode: int) -> None:
    options = f"mode={stat.S_IMODE(mode):o},size=4m"  # CRIU compares the mode
    syscalls.mount("omview-root", path, "tmpfs", syscalls.MS_NOSUID | syscalls.MS_NODEV, options)


def _change_root(entries: dict[str, _Entry], fits: bool) -> None:
    if fits:
        syscalls.attach_mounts(entries["/"].mounts, _STAGE)
    else:
        _mount_empty(_STAGE, entries["/"].mode)
        for path, entry in entries.items():
            if path != "/" and os.path.dirname(path) == "/":
                entry.create(_STAGE + path)
    os.chdir(_STAGE)
    syscalls.pivot_root()
    os.chdir("/")
    if not fits:
        read_only("/")


def _place_all(entries: dict[str, _Entry], passages: list[str], private: list[str]) -> list[str]:
    """Mount entries in the new root, which has these `passages` already, and return the mount points outside all."""
    points = []
    for path, entry in entries.items():
        if os.path.dirname(path) in passages:
            entry.create(path)
        elif point := _place(entry, path, private):
            points.append(point)
        else:
            continue
        if entry.is_passage:
            passages = [*passages, path]
    for path in passages:
        read_only(path)
    return points


def _place(entry: _Entry, path: str, private: list[str]) -> str | None:
    if entry.target:
        return None
    if os.path.lexists(path):
        if os.path.exists(path) and os.path.isdir(path) == stat.S_ISDIR(entry.mode):  # it may be a link to nothing
            entry.attach(point := os.path.realpath(path))
            return point
    elif path.startswith(tuple(place for place in _PRIVATE if place[:-1] in private)):
        usual = os.umask(0o022)
        entry.create(path)
        os.umask(usual)
    return None
