"""Puts a job's temporary files back into a /tmp, /var/tmp or /dev/shm that other programs use too.

A file of the job takes its place only if that is free, or still has what the job left there.  Otherwise it is a
conflict, and what is here stays.  Nothing is merged.

All paths are examined before any is changed, because a change to one name shows in its directory and its hard links.
"""

from __future__ import annotations

import _socket
import errno
import os
import stat

from omcore.capture.temp_files.file_state import FileState
from omcore.capture.temp_files.home_search import TempFile
from omcore.capture.temp_files.image import History
from omcore.capture.temp_files.safe_files import Maker, Misplaced, Spot, attempt, difference

CHANGED_HERE = "another program has made or changed a file of that name"
_SET_ID = stat.S_ISUID | stat.S_ISGID
_GROUP_AND_OTHERS = stat.S_IRWXG | stat.S_IRWXO
_OPEN_TO_OTHERS = stat.S_IROTH | stat.S_IXOTH


class _Name:
    """One of the job's paths.  `seen` has its state when the job left, and then each that a move may have put here."""

    def __init__(self, entry: TempFile, seen: list[FileState | None], parent: _Name | None) -> None:
        self.entry, self.seen, self.parent = entry, seen, parent
        self.path = entry.path
        self.job = entry.state()
        self.here: FileState | None = None
        self.info: os.stat_result | None = None
        self.used = entry.used  # the job has it open, or something below it
        self.needed = False  # something below it has to be placed
        self.placed: FileState | None = None  # None: it was left alone
        self.failed: Misplaced | None = None

    @property
    def changed_by_job(self) -> bool:
        return not self.job.same(self.seen[0])

    @property
    def changed_here(self) -> bool:
        """Whether another program has made or changed the file that is here."""
        return self.here is not None and not any(_is_unchanged(self.here, state) for state in self.seen)

    @property
    def wanted(self) -> bool:
        """Whether the job's version must be here afterwards."""
        if self.used or self.needed or self.changed_by_job:
            return True
        if self.here is None:
            return None in self.seen  # a move that was rolled back has removed it
        return not self.changed_here

    @property
    def foreign(self) -> bool:
        """Whether the file that is here belongs to another user."""
        return self.info is not None and self.info.st_uid != os.geteuid() != 0


class PutBack:
    """One return of temporary files.  `told`: notices for the user.  `failed`: entries that were not placed intact."""

    def __init__(self, image: int, entries: list[TempFile], history: History, rebooted: bool = False) -> None:
        """`rebooted`: since the files have left.  Then nobody has meant to delete those that are missing."""
        self._history, self._rebooted = history, rebooted
        self._maker = Maker(image)
        self._names: dict[str, _Name] = {}
        for entry in entries:
            parent = self._names.get(os.path.dirname(entry.path))
            self._names[entry.path] = _Name(entry, history.get(entry.path, [None]), parent)
        self._linked = {path for entry in entries if entry.link for path in (entry.path, entry.link)}
        self._taken: set[tuple[int, int]] = set()  # files that were here, and are one of the job's now
        self.told: list[str] = []
        self.conflict = ""  # why the job's results differ from those on one machine
        self.failed: list[tuple[TempFile, Misplaced]] = []

    def run(self) -> None:
        """Place the files, and note errors in `failed`.  Raises ValueError for a damaged image."""
        names = list(self._names.values())
        for name in names:
            self._look(name)
            name.needed |= self._rebooted and name.here is None
        for name in reversed(names):
            if name.parent is not None:
                name.parent.used |= name.used
                name.parent.needed |= name.wanted
        for path in sorted(filter(self._may_delete, self._history.keys() - self._names.keys()), reverse=True):
            _remove(path)
        for name in names:
            self._place(name)
        for name in reversed(names):
            name.failed = name.failed or attempt(name.path, lambda: _finish(name))  # noqa: B023  # called at once
        self.failed = [(name.entry, name.failed) for name in names if name.failed]

    def _trusts(self, path: str, uid: int) -> bool:
        """Return whether a directory's owner is the one seen at the beginning, or the one that the job gave it."""
        if (name := self._names.get(path)) is None:
            return True  # an older image does not list all directories above a file
        was_directory = name.info is not None and stat.S_ISDIR(name.info.st_mode)
        return uid == name.job.uid or (was_directory and name.info is not None and uid == name.info.st_uid)

    def _look(self, name: _Name) -> None:
        try:
            with Spot(name.path) as spot, spot.open() as handle:
                info = name.info = handle.info
                # A file that the job has not touched stays as it is, whatever is in it: no need to read it.
                is_idle = not (name.changed_by_job or name.used or name.seen[1:] or name.path in self._linked)
                is_idle = is_idle and info.st_nlink == 1 and info.st_mtime_ns == name.job.mtime
                may_be_known = any(state and state.size == info.st_size for state in (name.job, *name.seen))
                name.here = handle.state(read=may_be_known and not is_idle)
        except OSError:
            name.info = None

    def _may_delete(self, path: str) -> bool:
        """Return whether a file that the job has deleted elsewhere has not been written here since it left."""
        seen = self._history[path]
        try:
            with Spot(path) as spot, spot.open() as handle:
                here = handle.state(read=any(state and state.mtime == handle.info.st_mtime_ns for state in seen))
                # A restore that was rolled back has bound the socket again, which gave its file a new time.
                if here.kind == stat.S_IFSOCK and any(map(here.same_content, seen)) and _is_unbound(handle.path):
                    return True
        except OSError:
            return False
        return any(map(here.same_writing, seen))

    def _place(self, name: _Name) -> None:
        if name.parent is not None and name.parent.failed:
            name.failed = name.parent.failed if name.wanted else None
        elif name.wanted:
            name.failed = attempt(name.path, lambda: self._put(name))
            if name.failed and name.failed.why == CHANGED_HERE:
                self.conflict = self.conflict or f"{name.path} was written both by the job and by another program"
        elif _has_read_too_late(name):
            self.told.append(f"the job has read its copy of {name.path}, which lacked what was written here")
            self.conflict = self.conflict or self.told[-1]

    def _put(self, name: _Name) -> None:
        here, info = name.here, name.info
        state = self._without_set_id(name)
        if here is None or info is None:
            with Spot(name.path, write=True, make=name.parent is None, trusts=self._trusts) as spot:
                inode = self._maker.make(name.entry, state, spot, spot.name)
            name.placed = state
        elif here.kind == state.kind == stat.S_IFDIR:
            inode = info.st_ino
            self._adjust_directory(name, here, info)
        elif state.same(here) and not self._is_relinked(name, info):
            inode = info.st_ino
            self._taken.add((info.st_dev, info.st_ino))
        elif name.changed_here:
            raise OSError(errno.EEXIST, CHANGED_HERE)
        else:
            inode = self._replace(name, state, info)
            name.placed = state
        self._maker.note(name.entry, name.path, inode)

    def _without_set_id(self, name: _Name) -> FileState:
        """Return the job's state without setuid and setgid bits that are new here: other nodes may not set any."""
        state, here = name.job, name.here
        had = here.mode if here and here.same_content(state) else 0
        if state.kind == stat.S_IFREG and (gained := state.mode & _SET_ID & ~had):
            state = state.copy()
            state.mode &= ~gained
            self.told.append(f"{name.path} has lost its setuid or setgid bit: chmod sets it again")
        return state

    def _is_relinked(self, name: _Name, info: os.stat_result) -> bool:
        """Return whether the job has changed which paths are hard links to this file."""
        if (inode := self._maker.inode(name.entry)) is not None:
            return inode != info.st_ino
        return (info.st_dev, info.st_ino) in self._taken

    def _adjust_directory(self, name: _Name, here: FileState, info: os.stat_result) -> None:
        """Keep the directory that is here.  Other programs may have files in it, so its time says nothing."""
        if _is_in_the_way(name, info):
            raise OSError(errno.EEXIST, "another user has taken that name")
        if name.foreign:
            return
        state = name.job.copy()
        if not any(map(here.same, name.seen)):
            state.mtime = here.mtime
        if name.changed_here and not state.same(here):
            has_closed_it = not state.mode & _GROUP_AND_OTHERS and not _is_unchanged(state, name.seen[0])
            if has_closed_it and here.mode & _GROUP_AND_OTHERS:
                raise OSError(errno.EEXIST, CHANGED_HERE)
            state = here  # as `mkdir -p` would have left it
        if not state.same(here):
            with Spot(name.path, trusts=self._trusts) as spot, spot.open() as handle:
                handle.insist(stat.S_IFDIR, info.st_ino)
                handle.apply(state)
        name.placed = state

    def _replace(self, name: _Name, state: FileState, info: os.stat_result) -> int:
        """Replace what the job has left here, and return the new inode."""
        with Spot(name.path, write=True, trusts=self._trusts) as spot:
            new = spot.free("new")
            inode = self._maker.make(name.entry, state, spot, new)
            try:
                if _has_changed_since(spot, info):
                    raise OSError(errno.EEXIST, CHANGED_HERE)
                if stat.S_ISDIR(info.st_mode) or state.kind == stat.S_IFDIR:  # a rename cannot change that
                    spot.remove()
                spot.rename(new, spot.name)
            except OSError:
                spot.remove(new)
                raise
        return inode


def _is_unchanged(now: FileState, before: FileState | None) -> bool:
    """Compare two states.  The time of a directory, a socket or a named pipe changes with its mere use."""
    if before is not None and now.kind not in (stat.S_IFREG, stat.S_IFLNK):
        now = now.copy()
        now.mtime = before.mtime
    return now.same(before)


def _has_changed_since(spot: Spot, was: os.stat_result) -> bool:
    now = spot.info()
    if now is None or now.st_ino != was.st_ino:
        return True
    return stat.S_ISREG(now.st_mode) and (now.st_size, now.st_mtime_ns) != (was.st_size, was.st_mtime_ns)


def _is_in_the_way(name: _Name, info: os.stat_result) -> bool:
    """Return whether another user's new directory at this path is closed to the job, or less private than the job's."""
    left = name.seen[0]
    if not (name.used or name.needed) or info.st_uid in (os.geteuid(), name.job.uid):
        return False
    if left is not None and left.kind == stat.S_IFDIR:
        return False
    is_private = name.job.mode & _OPEN_TO_OTHERS != _OPEN_TO_OTHERS
    return is_private or not (name.used or os.access(name.path, os.W_OK | os.X_OK, effective_ids=True))


def _has_read_too_late(name: _Name) -> bool:
    """Return whether the job has read its unchanged copy of a file after that was written here.

    A copy on a disk records only its first read, so a later one goes unnoticed.
    """
    entry, info = name.entry, name.info
    if info is None or not stat.S_ISREG(entry.mode) or name.job.same_content(name.here):
        return False
    return entry.atime > info.st_ctime_ns


def _is_unbound(path: str) -> bool:
    """Return whether no socket is bound to this file.  Its owner would not notice the datagram socket that asks."""
    probe = _socket.socket(_socket.AF_UNIX, _socket.SOCK_DGRAM)
    try:
        return probe.connect_ex(path) == errno.ECONNREFUSED
    finally:
        probe.close()


def _remove(path: str) -> None:
    try:
        with Spot(path, write=True) as spot:
            spot.remove()
    except OSError:
        return  # others have something in it, or it is theirs


def _finish(name: _Name) -> str:
    """Set a filled directory's time, and return how a placed file differs from its intended state."""
    if (state := name.placed) is None:
        return ""
    with Spot(name.path) as spot:
        if state.kind != stat.S_IFDIR:
            return difference(spot, state)
        with spot.open() as handle:
            if handle.info.st_mtime_ns != state.mtime:
                os.utime(handle.path, ns=(handle.info.st_atime_ns, state.mtime))
        return difference(spot, state, timed=False)  # others may be at work in it
