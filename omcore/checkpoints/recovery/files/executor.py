"""Makes the changes to files that a restart or a resume has planned, and can take them back.  Blocking; raises OSError.

The planners differ in what they know: an undo log, the list of a job's files, or the image of its /tmp.  What keeps a
user's data safe is the same for all of them, so it is here.

- Whatever a change would destroy is set aside first, and is on the disk before the change begins.  So a crash at any
  moment loses nothing.  Only `take_back` deletes such a copy, after it has put it back.
- Each change is noted as soon as there is something to reverse, so that one which fails halfway is taken back too.
- Another user may have taken a name since the plan was made.  So each path is walked anew, without following links.
"""

from __future__ import annotations

import contextlib
import errno
import os
import stat
from collections.abc import Iterator, Mapping, Sequence
from itertools import count
from pathlib import Path
from typing import Literal

import msgspec

from omcore.capture.temp_files.file_state import FileState
from omcore.capture.temp_files.home_search import place_of
from omcore.capture.temp_files.safe_files import Spot
from omcore.checkpoints.recovery.files import undo_progress
from omcore.checkpoints.recovery.files.saved_files import Stamp, copy
from omcore.common.libc import checked, libc
from omcore.protocol import frames
from omcore.types import replace

_RENAME_EXCHANGE = 2
_MOST_SYNCED_SINGLY = 50  # for more, one sync of the whole file system is quicker


class Name(msgspec.Struct, frozen=True):
    """A path, and who may own the directories on the way to it.  They are bytes, because a name need not be UTF-8."""

    raw: bytes
    owners: dict[bytes, int] = {}

    @classmethod
    def of(cls, path: str, owners: Mapping[str, int] | None = None) -> Name:
        """Return the name of a path.  An owner of -1 is not known."""
        return cls(os.fsencode(path), {os.fsencode(one): uid for one, uid in (owners or {}).items() if uid >= 0})

    @property
    def path(self) -> str:
        """The path as text."""
        return os.fsdecode(self.raw)

    def trusts(self, way: str, uid: int) -> bool:
        """Return whether the user `uid` may own this part of the path.  In /tmp, anybody can take a name."""
        owner = self.owners.get(os.fsencode(way))
        return place_of(way) in ("", way) if owner is None else uid == owner


class Done(msgspec.Struct, frozen=True):
    """One change, with what it takes to reverse it."""

    action: Literal["made", "removed", "rewritten", "renamed", "swapped", "adjusted", "progress"]
    name: Name
    other: bytes = b""  # its second name, or where it is kept
    state: bytes = b""  # its former `FileState`, packed
    parked: bytes = b""  # where the removed file itself waits, if what is kept is a copy
    start: int = 0  # the offset from which it was rewritten
    progress: undo_progress.Position | None = None  # of the log `name`, before

    @property
    def kept(self) -> str:
        """The path of what this change has set aside, if anything."""
        return os.fsdecode(self.other) if self.action in ("removed", "rewritten") else ""


class Executor:
    """The changes of one restart.  `done` is up to date even after an error."""

    def __init__(self, aside: str) -> None:
        """What is set aside is kept below `aside`, under its own path."""
        self.aside = Path(os.path.realpath(aside))
        self.done: list[Done] = []
        self._unsynced: set[str] = set()

    def _did(self, done: Done) -> None:
        self.done.append(done)
        self._unsynced.update(_changed_by(done))

    def sync(self) -> None:
        """Write all changes so far to the disk."""
        _sync(self._unsynced)

    def note_progress(self, directory: str, position: undo_progress.Position) -> None:
        """Store that an undo log has been undone from this position on."""
        self.sync()
        self.done.append(Done("progress", Name.of(directory), progress=undo_progress.read(directory)))
        undo_progress.write(directory, position)

    # -- names

    def rename(self, old: str, new: Name) -> None:
        """Give a file or directory a name that is free."""
        _rename(replace(new, raw=os.fsencode(old)), new)
        self._did(Done("renamed", new, os.fsencode(old)))

    def swap(self, first: Name, second: str) -> None:
        """Exchange two names."""
        _swap(first, Name.of(second))
        self._did(Done("swapped", first, os.fsencode(second)))

    def clear(self, names: Sequence[Name], store: str = "") -> None:
        """Free these names, in this order.  A directory stays if other programs have files in it.

        A file with further names is copied, since one of those may get its old content back.  Its own name then waits
        in the `store` of an undo log until the job runs, so that `take_back` can return the very same file.
        """
        removals: list[Done | None] = []
        for name in names:
            with _unless_gone(name):
                removals.append(self._keep(name))
        if any(done and done.kept for done in removals):
            self.sync()
        for number, done in enumerate(removals):
            try:
                if done:
                    with _unless_gone(done.name):
                        self._remove(done, store)
            except OSError as error:
                if error.errno != errno.ENOTEMPTY:
                    for left in removals[number:]:
                        if left and os.path.lexists(left.name.path):
                            _discard(left.kept)
                    raise

    def _keep(self, name: Name) -> Done | None:
        """Set a file aside.  Return the removal that is still due, or None if renaming it has done that too."""
        with _reach(name) as spot:
            info, state = _look(spot)
            if not (stat.S_ISREG(info.st_mode) or stat.S_ISLNK(info.st_mode)):
                return Done("removed", name, state=state)
            done = Done("removed", name, os.fsencode(self._place_for(name)), state)
            with _own(done.kept) as kept:
                if info.st_nlink == 1 and _moves(spot, kept):
                    self._did(done)
                    return None
                _duplicate(spot, kept)
        self._unsynced.add(done.kept)
        return done

    def _remove(self, done: Done, store: str) -> None:
        with _reach(done.name) as spot:
            if store and done.kept:
                with _own(f"{store}/{os.urandom(8).hex()}") as parked:
                    if _moves(spot, parked):
                        self._did(replace(done, parked=os.fsencode(parked.path)))
                        return
            spot.remove()
        self._did(done)

    def _place_for(self, name: Name) -> str:
        make_aside(self.aside)
        (kept := unused(self.aside, name.path)).parent.mkdir(parents=True, exist_ok=True)
        self._unsynced.update(str(one) for one in kept.parents if one.is_relative_to(self.aside.parent))
        return str(kept)

    def make(self, name: Name, mode: int, target: str = "") -> None:
        """Make a directory, named pipe, socket or symbolic link."""
        with _reach(name, make=True) as spot:
            _make(spot, mode, target)
        self._did(Done("made", name))

    def create(self, name: Name, content: str = "", sparse: bool = False) -> None:
        """Make a private file with the data of the file `content`, if any.  What has taken its name is set aside."""
        if os.path.lexists(name.path):
            self.clear([name])
        with _reach(name, make=True) as spot, open(spot.create(), "wb", buffering=0) as file:
            self._did(Done("made", name))
            _fill(file.fileno(), content, sparse)

    def link(self, name: Name, original: str) -> None:
        """Give a file another name, or else make a copy."""
        try:
            with _reach(name) as spot:
                os.link(original, spot.name, dst_dir_fd=spot.directory, follow_symlinks=False)
        except OSError:
            self.create(name, original)
        else:
            self._did(Done("made", name))

    # -- content and metadata

    def rewrite(self, name: Name, start: int, content: str = "", sparse: bool = False) -> None:
        """Replace a file's data from `start` on with that of the file `content`, if any.  It keeps its inode."""
        with _reach(name, write=False) as spot, _own(self._place_for(name)) as kept:
            done = Done("rewritten", name, os.fsencode(kept.path), state=_look(spot)[1], start=start)
            _duplicate(spot, kept, start)
        self._unsynced.add(done.kept)
        self.sync()
        with _opened_from(name, start) as fd:
            self.done.append(done)
            os.ftruncate(fd, start)
            _fill(fd, content, sparse)

    def set_mode(self, name: Name, mode: int) -> None:
        """Set the permissions of a file.  If `mode` has a type, the file must be of it."""
        self.expect_change(name)
        with _reach(name, write=False) as spot, spot.trusted() as handle:
            handle.insist(stat.S_IFMT(mode) or stat.S_IFMT(handle.info.st_mode))
            os.chmod(handle.path, stat.S_IMODE(mode))

    def stamp(self, name: Name, stamp: Stamp) -> None:
        """Set the owner, mode and time of what has just been made or rewritten, as far as we may."""
        with _reach(name, write=False) as spot, spot.trusted() as handle:
            handle.insist(stat.S_IFMT(stamp.mode))
            if (stamp.uid, stamp.gid) != (-1, -1):
                with contextlib.suppress(OSError, OverflowError):  # only root gives files away
                    os.chown(handle.path, stamp.uid, stamp.gid)
            with contextlib.suppress(PermissionError):  # it is another user's
                if not stat.S_ISLNK(stamp.mode) and os.fstat(handle.fd).st_mode != stamp.mode:
                    os.chmod(handle.path, stat.S_IMODE(stamp.mode))
                if handle.info.st_mtime_ns != stamp.mtime_ns:
                    os.utime(handle.path, ns=(stamp.mtime_ns, stamp.mtime_ns))

    def expect_change(self, name: Name) -> FileState | None:
        """Note that the caller is about to make a name or to change its metadata; return the state that it has."""
        if not os.path.lexists(name.path):
            self._did(Done("made", name))
            return None
        with _reach(name, write=False) as spot:
            _, state = _look(spot)
        self._did(Done("adjusted", name, state=state))
        return FileState.unpack(frames.unpack(state))


def take_back(changes: Sequence[Done]) -> None:
    """Give the files the state that they had before these changes, so that an undo log counts again too."""
    unsynced: set[str] = set()
    needless: list[str] = []
    for done in reversed(changes):
        if done.action == "progress":
            _sync(unsynced)
            undo_progress.write(done.name.path, done.progress)
            continue
        if _reverse(done):
            needless.append(done.kept)
        unsynced.update((*_changed_by(done), done.name.path))
    _sync(unsynced)
    for kept in needless:
        _discard(kept)


def _reverse(done: Done) -> bool:
    """Reverse one change, and return whether what it has set aside is needed no longer."""
    name, other = done.name, replace(done.name, raw=done.other)
    if done.action == "renamed":
        _rename(name, other)
    elif done.action == "swapped":
        _swap(name, other)
    elif done.action == "made":
        with contextlib.suppress(OSError), _reach(name) as spot:  # never made, or somebody has put something into it
            spot.trusted().close()
            spot.remove()
    elif done.action == "removed":
        return _return(done)
    else:
        if done.action == "rewritten":
            with _opened_from(name, done.start) as fd, _own(done.kept) as spot, spot.open() as kept:
                kept.unlock(stat.S_IRUSR)
                os.ftruncate(fd, done.start)
                _fill(fd, kept.path)
        _restore_state(done)  # by a new time, the next attempt would take this for the change of another program
    return True


def _return(done: Done) -> bool:
    """Put back what was removed, unless its name is taken.  False if the copy that was set aside must stay."""
    with _reach(done.name) as spot:
        if spot.info() is not None:
            return False
        if not done.kept:
            _make(spot, FileState.unpack(frames.unpack(done.state)).kind | 0o700)
        else:
            with _own(os.fsdecode(done.parked) or done.kept) as kept:
                if not _moves(kept, spot):
                    _duplicate(kept, spot)
    _restore_state(done)
    return True


def _restore_state(done: Done) -> None:
    with contextlib.suppress(OSError), _reach(done.name, write=False) as spot, spot.open() as handle:  # not ours to set
        handle.insist((was := FileState.unpack(frames.unpack(done.state))).kind)
        handle.apply(was)


def unused(aside: Path, path: str) -> Path:
    """Return a free place below `aside` for a version of this file.  Further ones go into aside/2/ and so on."""
    places = ((aside / str(number) if number > 1 else aside) / path.lstrip("/") for number in count(1))
    return next(kept for kept in places if not os.path.lexists(kept) and _has_way(kept, aside))


def _has_way(kept: Path, aside: Path) -> bool:
    """Return False if a file or link that was set aside has the name of a directory above this path."""
    way = (one for one in kept.parents if one.is_relative_to(aside))
    return not any(one.is_symlink() or one.is_file() for one in way)


def make_aside(aside: Path) -> None:
    """Make the directory for what is set aside.  It is private, since the directories above a source may be."""
    aside.mkdir(0o700, parents=True, exist_ok=True)
    if (info := aside.stat()).st_mode & 0o077 and info.st_uid == os.geteuid():
        with contextlib.suppress(PermissionError):  # a disk without modes
            aside.chmod(0o700)


def _discard(kept: str) -> None:
    if kept:
        Path(kept).unlink(missing_ok=True)
        with contextlib.suppress(OSError):  # the directory is not empty
            os.removedirs(os.path.dirname(kept))


def _changed_by(done: Done) -> list[str]:
    """Return the files and directories that must be synced for a change to outlast a power failure."""
    if done.action == "adjusted":
        return [done.name.path]
    return [os.path.dirname(os.fsdecode(path)) for path in (done.name.raw, done.other) if path]


def _sync(paths: set[str]) -> None:
    are_many, devices = len(paths) > _MOST_SYNCED_SINGLY, set[int]()
    while paths:
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):  # a later change was at it
            info = os.lstat(path := paths.pop())
            if path == "/" or info.st_dev in devices or not (stat.S_ISDIR(info.st_mode) or stat.S_ISREG(info.st_mode)):
                continue
            with contextlib.suppress(PermissionError), _own(path) as spot, spot.open() as handle:
                handle.unlock(stat.S_IRUSR)
                fd = os.open(handle.path, os.O_RDONLY | os.O_NONBLOCK)
                try:
                    checked(libc.syncfs(fd)) if are_many else os.fsync(fd)
                finally:
                    os.close(fd)
                devices.update([info.st_dev] if are_many else ())


@contextlib.contextmanager
def _reach(name: Name, write: bool = True, make: bool = False) -> Iterator[Spot]:
    """Open the directory of a name without following links, and put the full path into any OSError."""
    try:
        with Spot(name.path, write=write, make=make, top="/", trusts=name.trusts) as spot:
            yield spot
    except OSError as error:
        if not str(error.filename).startswith("/") or str(error.filename).startswith("/proc/"):
            error.filename = name.path
        raise


@contextlib.contextmanager
def _unless_gone(name: Name) -> Iterator[None]:
    """Ignore that another program has deleted a name which was to be freed anyway."""
    try:
        yield
    except FileNotFoundError:
        if os.path.lexists(name.path):
            raise


def _own(path: str) -> Spot:
    """Open the directory of a path that no other user can change."""
    return Spot(path, top=os.path.dirname(path))


def _look(spot: Spot) -> tuple[os.stat_result, bytes]:
    with spot.trusted() as handle:
        return handle.info, frames.pack(handle.state(read=False).pack())


def _rename(old: Name, new: Name) -> None:
    with _reach(old) as source, _reach(new) as target:
        if target.info() is not None:
            raise OSError(errno.EEXIST, "somebody has just taken that name")
        os.rename(source.name, target.name, src_dir_fd=source.directory, dst_dir_fd=target.directory)


def _moves(source: Spot, target: Spot) -> bool:
    """Rename a file to a free name; False if that fails, as it does between two file systems."""
    with contextlib.suppress(OSError):
        if target.info() is None:
            os.rename(source.name, target.name, src_dir_fd=source.directory, dst_dir_fd=target.directory)
            return True
    return False


def _swap(first: Name, second: Name) -> None:
    with _reach(first) as one, _reach(second) as other:
        names = one.directory, os.fsencode(one.name), other.directory, os.fsencode(other.name)
        checked(libc.renameat2(*names, _RENAME_EXCHANGE), first.path)


def _make(spot: Spot, mode: int, target: str = "") -> None:
    if stat.S_ISLNK(mode):
        os.symlink(target, spot.name, dir_fd=spot.directory)
        return
    if stat.S_ISDIR(mode):
        os.mkdir(spot.name, 0o700, dir_fd=spot.directory)
    else:
        os.mknod(spot.name, stat.S_IFMT(mode) | 0o600, dir_fd=spot.directory)
    with spot.trusted() as handle:
        handle.insist(stat.S_IFMT(mode))
        os.chmod(handle.path, stat.S_IMODE(mode))


def _duplicate(source: Spot, target: Spot, start: int = 0) -> None:
    """Copy a symbolic link, or a file from this offset on, to a free name."""
    with source.trusted() as handle:
        if stat.S_ISLNK(handle.info.st_mode):
            os.symlink(os.readlink("", dir_fd=handle.fd), target.name, dir_fd=target.directory)
            return
        handle.insist(stat.S_IFREG)
        state = handle.state(read=False)
        handle.unlock(stat.S_IRUSR)
        with open(handle.path, "rb") as old, open(target.create(), "wb") as new:
            copy(old.fileno(), new.fileno(), start, os.fstat(old.fileno()).st_size)
    with contextlib.suppress(PermissionError), target.open() as made:  # a disk without owners or modes
        made.apply(state)


@contextlib.contextmanager
def _opened_from(name: Name, start: int) -> Iterator[int]:
    """Yield a descriptor that writes to a file from this offset on."""
    with _reach(name, write=False) as spot, spot.trusted() as handle:
        handle.insist(stat.S_IFREG)
        handle.unlock(stat.S_IWUSR)
        with open(os.open(handle.path, os.O_WRONLY), "wb", buffering=0) as file:
            file.seek(start)
            yield file.fileno()


def _fill(fd: int, content: str, sparse: bool = False) -> None:
    if content:
        with open(content, "rb") as source:
            copy(source.fileno(), fd, 0, os.fstat(source.fileno()).st_size, sparse)
    os.fsync(fd)
