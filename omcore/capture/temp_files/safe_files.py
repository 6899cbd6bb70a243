"""Reads, creates and verifies a user's files safely in directories that others can write to.

Others may swap any part of a path at any moment.  So no link is followed, each directory on the way is held by a
descriptor before its owner is judged, and metadata is set last, through a descriptor.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Callable

from omcore.capture.temp_files.file_state import (
    ACLS,
    UNKNOWN,
    FileState,
    attributes_of,
    checksum,
    extents_of,
    open_quietly,
    pieces,
)
from omcore.capture.temp_files.home_search import TempFile, place_of
from omcore.capture.temp_files.image import fill

Trusts = Callable[[str, int], bool]

_HANDLE = os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC
_NEW = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
_LONGEST_NAME = 255
_COARSEST_NS = 2 * 10**9


class FileHandle:
    """A file of any kind, held by a descriptor.  Its owner can access it regardless of its mode."""

    def __init__(self, name: str, directory: int | None = None, flags: int = 0) -> None:
        self.fd = os.open(name, _HANDLE | flags, dir_fd=directory)
        self.path = f"/proc/self/fd/{self.fd}"
        self.info = os.fstat(self.fd)
        self._unlocked = False

    def __enter__(self) -> FileHandle:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Restore the file's mode and close the descriptor."""
        try:
            self._lock()
        finally:
            os.close(self.fd)

    def insist(self, kind: int, inode: int | None = None) -> None:
        """Raise OSError unless the file has this type and, if given, this inode number."""
        if stat.S_IFMT(self.info.st_mode) != kind or inode not in (None, self.info.st_ino):
            raise OSError(errno.EEXIST, "somebody has just replaced it")

    def unlock(self, rights: int) -> None:
        """Add these owner permissions until the handle is closed, if we own the file and need them."""
        mode = self.info.st_mode
        if mode & rights != rights and self.info.st_uid == os.geteuid() != 0:
            os.chmod(self.path, stat.S_IMODE(mode) | rights)
            self._unlocked = True

    def _lock(self) -> None:
        if self._unlocked:
            self._unlocked = False
            os.chmod(self.path, stat.S_IMODE(self.info.st_mode))

    def state(self, read: bool = True) -> FileState:
        """Return the file's state when it was opened; without a checksum if `read` is False or it is unreadable."""
        info = self.info
        state = FileState.of(info.st_mode, info.st_size, info.st_mtime_ns, info.st_uid, info.st_gid)
        state.attributes = attributes_of(self.path)
        try:
            self.unlock(stat.S_IRUSR)
            if self._unlocked:  # the ACLs are other ones meanwhile
                state.attributes = attributes_of(self.path) | state.attributes
            if state.kind != stat.S_IFREG:
                state.content = os.readlink("", dir_fd=self.fd) if state.kind == stat.S_IFLNK else ""
            elif read:
                state.content = self._checksum()
        finally:
            self._lock()
        return state

    def _checksum(self) -> str | None:
        try:
            fd = open_quietly(self.path)
        except PermissionError:
            return None
        try:
            size = self.info.st_size
            return checksum(size, (pieces(fd, start, length) for start, length in extents_of(fd, size)))
        finally:
            os.close(fd)

    def apply(self, state: FileState, atime: int | None = None) -> None:
        """Set the file's metadata; raises OSError.  `difference` finds attributes that could not be stored."""
        now = self.state(read=False)
        if state.uid not in (UNKNOWN, now.uid) or state.gid not in (UNKNOWN, now.gid):
            os.chown(self.path, state.uid, state.gid)
            now.mode = UNKNOWN  # that clears setuid
        if now.attributes != state.attributes:
            if state.kind != stat.S_IFLNK:
                os.chmod(self.path, stat.S_IMODE(self.info.st_mode) | 0o600)
            now.mode = UNKNOWN
            # ACLs last: one may take away the right to write, which the other attributes need.
            for name in sorted(now.attributes.keys() | state.attributes.keys(), key=ACLS.__contains__):
                self._store(name, state.attributes.get(name))
        if now.mode != state.mode and state.kind != stat.S_IFLNK:
            os.chmod(self.path, state.mode)
        if now.mtime != state.mtime or atime is not None:
            os.utime(self.path, ns=(self.info.st_atime_ns if atime is None else atime, state.mtime))

    def _store(self, name: str, value: bytes | None) -> None:
        try:
            if value is None:
                os.removexattr(self.path, name)
            else:
                os.setxattr(self.path, name, value)
        except OSError:
            return


class Spot:
    """A file name with a descriptor of its directory, which was reached without following links."""

    def __init__(
        self, path: str, write: bool = False, make: bool = False, top: str = "", trusts: Trusts | None = None
    ) -> None:
        """Walk from `top` to the path's directory; `make` creates missing ones.  Raises OSError.

        `trusts(path, uid)` says whether a directory on the way may belong to that other user.  None skips the check,
        which is only for reading, or where nobody else can write.
        """
        self.path, self._trusts = path, trusts
        top = top or place_of(os.path.dirname(path)) or place_of(path)  # /run/lock itself is a name in /run
        way = top.rstrip("/")
        *above, self.name = path[len(way) + 1 :].split("/")
        self._directory = FileHandle(top, flags=os.O_DIRECTORY)
        try:
            for name in above:
                self._directory.unlock(stat.S_IXUSR)
                if make and self.info(name) is None:
                    self._directory.unlock(stat.S_IWUSR | stat.S_IXUSR)
                    os.mkdir(name, 0o700, dir_fd=self.directory)
                left, self._directory = self._directory, FileHandle(name, self.directory, os.O_DIRECTORY)
                left.close()
                self._check_owner(way := f"{way}/{name}", self._directory)
            self._directory.unlock(stat.S_IXUSR | (stat.S_IWUSR if write or make else 0))
        except OSError:
            self._directory.close()
            raise

    def __enter__(self) -> Spot:
        return self

    def __exit__(self, *_: object) -> None:
        self._directory.close()

    @property
    def directory(self) -> int:
        """The descriptor of the parent directory."""
        return self._directory.fd

    def open(self, name: str = "") -> FileHandle:
        """Open this file, or its sibling `name`; raises OSError."""
        return FileHandle(name or self.name, self.directory)

    def trusted(self) -> FileHandle:
        """Open this file if its owner is trusted; raises OSError."""
        handle = self.open()
        try:
            self._check_owner(self.path, handle)
        except OSError:
            handle.close()
            raise
        return handle

    def _check_owner(self, path: str, handle: FileHandle) -> None:
        uid = handle.info.st_uid
        if self._trusts is not None and uid not in (0, os.geteuid()) and not self._trusts(path, uid):
            raise OSError(errno.EEXIST, "another user has taken that name", path)

    def create(self, name: str = "", mode: int = 0o600) -> int:
        """Create this file, or its sibling `name`, and return a descriptor; raises OSError."""
        return os.open(name or self.name, _NEW, mode, dir_fd=self.directory)

    def info(self, name: str = "") -> os.stat_result | None:
        """Return `lstat` of this file or its sibling `name`, or None if it is missing."""
        try:
            return os.lstat(name or self.name, dir_fd=self.directory)
        except FileNotFoundError:
            return None

    def free(self, word: str) -> str:
        """Return an unused sibling name with this suffix."""
        number, ending = 1, f".{word}"
        while True:
            name = self.name
            while len(os.fsencode(name + ending)) > _LONGEST_NAME:
                name = name[:-1]
            if self.info(name + ending) is None:
                return name + ending
            number += 1
            ending = f".{word}{number}"

    def rename(self, old: str, new: str) -> None:
        """Rename within the directory; raises OSError."""
        os.rename(old, new, src_dir_fd=self.directory, dst_dir_fd=self.directory)

    def remove(self, name: str = "") -> None:
        """Remove a file or an empty directory; raises OSError."""
        try:
            os.unlink(name or self.name, dir_fd=self.directory)
        except IsADirectoryError:
            os.rmdir(name or self.name, dir_fd=self.directory)


class Maker:
    """Creates files from the entries of an image, preserving hard links."""

    def __init__(self, image: int, top: str = "") -> None:
        self._image, self._top = image, top
        self._made: dict[str, tuple[str, int]] = {}  # by the first name of a file: a path of it here, and its inode

    def note(self, entry: TempFile, path: str, inode: int) -> None:
        """Note where an entry's file is, so that its other names are linked to it."""
        self._made.setdefault(entry.link or entry.path, (path, inode))

    def inode(self, entry: TempFile) -> int | None:
        """Return the inode of the entry's file, if one of its names has been placed."""
        return self._made.get(entry.link or entry.path, ("", None))[1]

    def make(self, entry: TempFile, state: FileState, spot: Spot, name: str) -> int:
        """Create a new file and return its inode.  Raises OSError or ValueError, leaving nothing behind."""
        if (inode := self._link(entry, spot, name)) is not None:
            return inode
        fd = -1
        if state.kind == stat.S_IFREG:
            fd = spot.create(name)
        elif state.kind == stat.S_IFDIR:
            os.mkdir(name, 0o700, dir_fd=spot.directory)
        elif state.kind == stat.S_IFLNK:
            os.symlink(entry.target, name, dir_fd=spot.directory)
        else:
            os.mknod(name, state.kind | 0o600, dir_fd=spot.directory)  # CRIU replaces a socket that is in use
        try:
            if fd >= 0:
                fill(self._image, entry, fd)
            with spot.open(name) as handle:
                handle.insist(state.kind, os.fstat(fd).st_ino if fd >= 0 else None)
                handle.apply(state, entry.atime)
                return handle.info.st_ino
        except OSError, ValueError:
            spot.remove(name)
            raise
        finally:
            if fd >= 0:
                os.close(fd)

    def _link(self, entry: TempFile, spot: Spot, name: str) -> int | None:
        if (made := self._made.get(entry.link or entry.path)) is None:
            return None
        try:
            with Spot(made[0], top=self._top) as first:
                if (info := first.info()) is None or info.st_ino != made[1]:
                    return None
                os.link(first.name, name, src_dir_fd=first.directory, dst_dir_fd=spot.directory, follow_symlinks=False)
        except OSError:
            return None  # the two places are on different file systems here: it becomes a copy
        return made[1]


def difference(spot: Spot, wanted: FileState, timed: bool = True) -> str:
    """Read a file back and describe how it differs from a state; "" if it does not."""
    with spot.open() as handle:
        found = handle.state(read=wanted.content is not None)
    if found.kind != wanted.kind:
        return "it is another kind of file"
    if found.size != wanted.size:
        return f"it has {found.size} bytes, not {wanted.size}"
    if found.content != wanted.content:
        return "its content differs"
    for name in sorted(found.attributes.keys() | wanted.attributes.keys()):
        if found.attributes.get(name) != wanted.attributes.get(name):
            what = "its ACL" if name in ACLS else f"its extended attribute {name}"
            return f"the file system did not store {what}"
    if found.mode != wanted.mode and found.kind != stat.S_IFLNK:
        return f"its mode is {found.mode:o}, not {wanted.mode:o}"
    if wanted.uid != UNKNOWN and (found.uid, found.gid) != (wanted.uid, wanted.gid):
        return f"it belongs to {found.uid}:{found.gid}, not {wanted.uid}:{wanted.gid}"
    rounded = found.mtime % 100 == 0 and abs(wanted.mtime - found.mtime) < _COARSEST_NS
    return "its modification time differs" if timed and found.mtime != wanted.mtime and not rounded else ""


class Misplaced(OSError):
    """A job's temporary file could not be recreated with its original content and metadata."""

    def __init__(self, path: str, why: str, cause: int | None = None) -> None:
        """`cause`: the errno of the call that failed, if one did."""
        super().__init__(errno.EIO, f"{path} cannot be placed as it was: {why}")
        self.path, self.why, self.cause = path, why, cause


def attempt(path: str, work: Callable[[], str | None]) -> Misplaced | None:
    """Call `work` for the file `path`; return a `Misplaced` if it raises OSError or returns a problem's text."""
    try:
        why, cause = work(), None
    except OSError as error:
        why, cause = error.strerror, error.errno
    return Misplaced(path, why, cause) if why else None
