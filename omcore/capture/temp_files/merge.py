"""Merges a job's temporary files back into a /tmp, /var/tmp or /dev/shm that other programs use too.

Each name has three states: as it left, as the job has it, and as it is here.  What the job changed is applied, and what
others changed is never overwritten.  Content, permissions, owner and each attribute are merged on their own.
All paths are examined before any is changed, because a change to one name shows in its directory and its hard links.
"""

from __future__ import annotations

import _socket
import errno
import os
import stat

from omcore.capture.temp_files.file_state import ACLS, UNKNOWN, FileState
from omcore.capture.temp_files.home_search import TempFile
from omcore.capture.temp_files.image import History
from omcore.capture.temp_files.lock_names import is_lock_name
from omcore.capture.temp_files.safe_files import Maker, Misplaced, Spot, attempt, difference

_SET_ID = stat.S_ISUID | stat.S_ISGID


class MergedPath:
    """One of the job's paths, and its state during a merge."""

    def __init__(self, entry: TempFile, seen: list[FileState | None], parent: MergedPath | None) -> None:
        self.entry, self.parent = entry, parent
        self.job = entry.state()
        self.seen = seen
        self.path = entry.path  # where it goes
        self.here: FileState | None = None
        self.info: os.stat_result | None = None
        self.used = entry.used  # the job has it open, or something below it
        self.needed = False  # something below it has to be placed
        self.target: FileState | None = None  # what it was made to be; None: it was left alone
        self.failed: Misplaced | None = None

    @property
    def changed(self) -> bool:
        """Whether the job has changed this file."""
        return not self.job.same(self.seen[0])

    @property
    def base(self) -> FileState | None:
        """The merge base: the file's state when it left, or as a rolled-back move placed it here."""
        if (here := self.here) is None:
            return None
        for fits in (here.same, here.same_writing):
            if found := next(filter(fits, self.seen), None):
                return found
        # CRIU binds a socket again, which gives its file a new time.
        return next(filter(here.same_content, self.seen[1:] if here.kind == stat.S_IFSOCK else ()), self.seen[0])

    @property
    def written_here(self) -> bool:
        """Whether other programs have created, replaced or written to the local file."""
        return self.here is not None and not self.here.same_content(self.base)

    @property
    def wanted(self) -> bool:
        """Whether the job's content must be here afterwards."""
        if self.used or self.needed:
            return True
        if self.here is None:
            return self.changed or None in self.seen
        return not self.job.same_writing(self.base) if self.written_here else not self.job.same(self.base)

    @property
    def foreign(self) -> bool:
        """Whether the local file belongs to another user."""
        return self.info is not None and self.info.st_uid != os.geteuid() != 0


class Merge:
    """One merge of scratch files.  `told`: notices for the user.  `failed`: entries that were not placed intact."""

    def __init__(self, image: int, entries: list[TempFile], history: History, rebooted: bool = False) -> None:
        """`rebooted`: since the files have left.  Then nobody has meant to delete those that are missing."""
        self._history, self._rebooted = history, rebooted
        self._maker = Maker(image)
        self._names: dict[str, MergedPath] = {}
        for entry in entries:
            parent = self._names.get(os.path.dirname(entry.path))
            self._names[entry.path] = MergedPath(entry, history.get(entry.path, [None]), parent)
        self._placed: dict[str, MergedPath] = {}  # by the paths that they have here
        self._linked = {path for entry in entries if entry.link for path in (entry.path, entry.link)}
        self._taken: set[tuple[int, int]] = set()  # files that were here, and are one of the job's now
        self.told: list[str] = []
        self.conflict = ""  # the first notice about a file that both sides have written to
        self.failed: list[tuple[TempFile, Misplaced]] = []

    def run(self) -> None:
        """Merge the job's files into the local directories, noting errors in `failed`; ValueError: damaged image."""
        names = list(self._names.values())
        for name in names:
            self._look(name)
            name.needed |= self._rebooted and name.here is None
        for name in reversed(names):
            if name.parent is not None:
                name.parent.used |= name.used
                name.parent.needed |= name.wanted
        for path in sorted(filter(self._deleted, self._history.keys() - self._names.keys()), reverse=True):
            _remove(path)
        for name in names:
            self._place(name)
            self._placed[name.path] = name
        for name in reversed(names):
            name.failed = name.failed or attempt(name.path, lambda: _finish(name))  # noqa: B023  # called at once
        self.failed = [(name.entry, name.failed) for name in names if name.failed]

    def _trusts(self, path: str, uid: int) -> bool:
        """Return whether a directory's owner is the one seen when the merge began, or the one that the job gave it."""
        if (name := self._placed.get(path)) is None:
            return path not in self._names  # an older image does not list all directories above a file
        judged = name.info is not None and stat.S_ISDIR(name.info.st_mode) and name.path == name.entry.path
        return uid == name.job.uid or (judged and name.info is not None and uid == name.info.st_uid)

    def _look(self, name: MergedPath) -> None:
        try:
            with Spot(name.path) as spot, spot.open() as handle:
                info = name.info = handle.info
                # A file that the job has not touched stays as it is, whatever is in it: no need to read it.
                idle = not (name.changed or name.used or name.seen[1:] or name.path in self._linked)
                idle = idle and info.st_nlink == 1 and info.st_mtime_ns == name.job.mtime
                known = any(one and one.size == info.st_size for one in (name.job, *name.seen))
                name.here = handle.state(read=known and not idle)
        except OSError:
            name.info = None

    def _deleted(self, path: str) -> bool:
        """Return whether the local copy of a file that the job deleted elsewhere has not been written since it left."""
        seen = self._history[path]
        try:
            with Spot(path) as spot, spot.open() as handle:
                here = handle.state(read=any(one and one.mtime == handle.info.st_mtime_ns for one in seen))
                # A restore that was rolled back has bound the socket again, which gave its file a new time.
                if here.kind == stat.S_IFSOCK and any(map(here.same_content, seen)) and _is_unbound(handle.path):
                    return True
        except OSError:
            return False
        return any(map(here.same_writing, seen))

    def _place(self, name: MergedPath) -> None:
        parent = name.parent
        if parent is not None and parent.failed:
            name.failed = parent.failed if name.wanted else None
            return
        if parent is not None and parent.path != parent.entry.path:
            name.path = f"{parent.path}/{os.path.basename(name.path)}"
            name.here, name.info, name.needed = None, None, True
        name.failed = attempt(name.path, lambda: self._settle(name))

    def _settle(self, name: MergedPath) -> None:
        here, job = name.here, name.job
        if job.kind == stat.S_IFREG and is_lock_name(name.path) and _both_have_made(name):
            self.told.append(f"the job had a {name.path} of its own while it was away, so that lock kept nobody out")
            self.conflict = self.conflict or self.told[-1]
        if here is None:
            if name.wanted:
                with Spot(name.path, write=True, make=name.parent is None, trusts=self._trusts) as spot:
                    self._make(name, job, spot)
        elif _in_the_way(name):
            with Spot(name.path, write=True, trusts=self._trusts) as spot:
                self._step_aside(name, spot)
        elif here.same_content(job) and not self._relinked(name):
            if _both_have_written(name):  # as when each has counted to the same number
                self.told.append(f"{name.path} was changed both here and by the job, though to the same content")
                self.conflict = self.conflict or self.told[-1]
            self._adjust(name)
        elif name.written_here and not name.wanted and not here.same_content(job):
            if _has_read_too_late(name):
                self.told.append(f"the job has read its copy of {name.path}, which lacked what was written here")
                self.conflict = self.conflict or self.told[-1]
            if here.kind == job.kind:
                self._adjust(name)
        else:
            with Spot(name.path, write=True, trusts=self._trusts) as spot:
                self._replace(name, spot)

    def _relinked(self, name: MergedPath) -> bool:
        """Return whether the job has changed which paths are hard links to this file."""
        assert name.info is not None
        if name.foreign:
            return False
        if (inode := self._maker.inode(name.entry)) is not None:
            return inode != name.info.st_ino
        return (name.info.st_dev, name.info.st_ino) in self._taken

    def _adjust(self, name: MergedPath) -> None:
        """Keep the file that is here, with the job's changes to its metadata."""
        assert name.here is not None
        assert name.info is not None
        here, target = name.here, self._merged(name, name.here)
        if here.same_content(name.job):
            self._maker.note(name.entry, name.path, name.info.st_ino)
            self._taken.add((name.info.st_dev, name.info.st_ino))
        if name.foreign and (name.base is None or here.permissions == target.permissions):
            return
        if not target.same(here) or target.gid not in (UNKNOWN, here.gid):
            with Spot(name.path, trusts=self._trusts) as spot, spot.open() as handle:
                handle.insist(here.kind, name.info.st_ino)
                handle.apply(target)
            name.target = target
        elif here.kind == stat.S_IFDIR and name.needed:
            name.target = target

    def _merged(self, name: MergedPath, content: FileState) -> FileState:
        """Return a state with the given content, local or the job's, and the metadata of the side that changed it."""
        job, here, base = name.job, name.here, name.base
        target = job.copy()
        if here is None or here.kind != job.kind or (content is job and name.written_here):
            return target
        if base is None or base.kind != job.kind:
            # Both sides made it.  `mkdir -p` would have left a directory as it is, but what is private stays private.
            base = job if job.kind == stat.S_IFDIR and job.mode & 0o077 else FileState(job.kind, 0, UNKNOWN)
        target.size, target.content = content.size, content.content
        if not here.same_content(job):
            target.mtime = content.mtime
        elif here.mtime != base.mtime:
            target.mtime = here.mtime if job.mtime == base.mtime else max(job.mtime, here.mtime)
        if (job.uid, job.gid) == (base.uid, base.gid):
            target.uid, target.gid = here.uid, here.gid
        # CRIU insists on the mode of a file that is open.
        keeps = job.permissions == base.permissions and not (name.used and job.kind != stat.S_IFDIR)
        target.mode, target.attributes = (here if keeps else job).permissions
        for key in (job.attributes.keys() | here.attributes.keys()).difference(ACLS):
            side = here if job.attributes.get(key) == base.attributes.get(key) else job
            if key in side.attributes:
                target.attributes[key] = side.attributes[key]
        return self._without_set_id(name, target, here.mode if content is here else 0)

    def _without_set_id(self, name: MergedPath, state: FileState, had: int = 0) -> FileState:
        """Return `state` without setuid or setgid bits that the local mode `had` lacks: other nodes may not set any."""
        if state.kind == stat.S_IFREG and (gained := state.mode & _SET_ID & ~had):
            state = state.copy()
            state.mode &= ~gained
            self.told.append(f"{name.path} has lost its setuid or setgid bit: chmod sets it again")
        return state

    def _make(self, name: MergedPath, state: FileState, spot: Spot) -> None:
        state = self._without_set_id(name, state)
        self._maker.note(name.entry, name.path, self._maker.make(name.entry, state, spot, os.path.basename(name.path)))
        name.target = state

    def _replace(self, name: MergedPath, spot: Spot) -> None:
        """Replace the local file with the job's.  If others changed the local one, keep it under another name."""
        assert name.here is not None
        assert name.info is not None
        state = self._without_set_id(name, self._merged(name, name.job))
        new, old = spot.free("new"), spot.free("home")
        inode = self._maker.make(name.entry, state, spot, new)
        try:
            _swap(spot, new, old, atomic=stat.S_IFDIR not in (state.kind, name.here.kind) and not name.foreign)
        except OSError as error:
            spot.remove(new)
            if not isinstance(error, PermissionError):
                raise
            self._step_aside(name, spot)
            return
        self._maker.note(name.entry, name.path, inode)
        name.target = state
        theirs = name.written_here and not name.here.same_content(name.job)
        if theirs or not _discard(spot, old, name.info):
            what = "was changed here while the job was away" if name.base else "is here too, and the job made its own"
            self.told.append(f"{name.path} {what}: that one is {spot.beside(old)} now")
            self.conflict = self.conflict or self.told[-1]

    def _step_aside(self, name: MergedPath, spot: Spot) -> None:
        """Place the job's file or tree under a new name, because another user owns the original one."""
        if name.used:
            raise PermissionError(errno.EPERM, "another user has that name")
        name.path = spot.beside(spot.free("job"))
        self._make(name, name.job, spot)
        self.told.append(f"{spot.path} is another user's: the job's is {name.path}")


def _in_the_way(name: MergedPath) -> bool:
    """Return whether another user's directory at this path is closed to the job, or less private than the job's."""
    info, job = name.info, name.job
    if info is None or not stat.S_ISDIR(info.st_mode) or job.kind != stat.S_IFDIR or not (name.used or name.needed):
        return False
    if info.st_uid in (os.geteuid(), job.uid) or any(one and one.kind == stat.S_IFDIR for one in name.seen[:1]):
        return False
    return job.mode & 0o005 != 0o005 or not (name.used or os.access(name.path, os.W_OK | os.X_OK, effective_ids=True))


def _both_have_made(name: MergedPath) -> bool:
    """Return whether another program has made the file that is here, and the job one of its own."""
    if name.here is None or name.info is None:
        return False
    # Files from one tick of the clock look alike.  But one that a move has placed here got its time afterwards.
    return name.base is None or (name.seen[0] is None and name.info.st_ctime_ns == name.info.st_mtime_ns)


def _both_have_written(name: MergedPath) -> bool:
    """Return whether the job and other programs have each written to a file that was here when the job left."""
    is_rewritten = name.seen[0] is not None and name.written_here and not name.job.same_writing(name.here)
    return name.job.kind == stat.S_IFREG and is_rewritten


def _has_read_too_late(name: MergedPath) -> bool:
    """Return whether the job has read its unchanged copy of a file after that was changed here.

    Most mounts record only the first read of the copy, so a later one goes unnoticed.
    """
    entry, info = name.entry, name.info
    return info is not None and stat.S_ISREG(entry.mode) and entry.atime > info.st_ctime_ns


def _is_unbound(path: str) -> bool:
    """Return whether no socket is bound to this file.  Its owner would not notice the datagram socket that asks."""
    probe = _socket.socket(_socket.AF_UNIX, _socket.SOCK_DGRAM)
    try:
        return probe.connect_ex(path) == errno.ECONNREFUSED
    finally:
        probe.close()


def _swap(spot: Spot, new: str, old: str, atomic: bool) -> None:
    """Rename the file at `spot` to `old`, and `new` into its place.  With `atomic` the path exists at every moment."""
    try:
        if atomic:
            os.link(spot.name, old, src_dir_fd=spot.directory, dst_dir_fd=spot.directory, follow_symlinks=False)
    except OSError:
        atomic = False  # a file system without hard links
    if not atomic:
        spot.rename(spot.name, old)
    try:
        spot.rename(new, spot.name)
    except OSError:
        if atomic:
            spot.remove(old)
        else:
            spot.rename(old, spot.name)
        raise


def _discard(spot: Spot, name: str, was: os.stat_result) -> bool:
    """Remove a replaced file or directory; return False if it was written to since `was`, or cannot be removed."""
    now = spot.info(name)
    if now is not None and stat.S_ISREG(now.st_mode) and _version(now) != _version(was):
        return False
    try:
        spot.remove(name)
    except OSError:
        return False
    return True


def _version(info: os.stat_result) -> tuple[int, int, int]:
    return info.st_ino, info.st_size, info.st_mtime_ns


def _remove(path: str) -> None:
    try:
        with Spot(path, write=True) as spot:
            spot.remove()
    except OSError:
        return  # others have something in it, or it is theirs


def _finish(name: MergedPath) -> str:
    """Set a filled directory's time, and return how a placed file differs from its intended state."""
    if (target := name.target) is None:
        return ""
    with Spot(name.path) as spot:
        if target.kind != stat.S_IFDIR:
            return difference(spot, target)
        with spot.open() as handle:
            if handle.info.st_mtime_ns != target.mtime:
                os.utime(handle.path, ns=(handle.info.st_atime_ns, target.mtime))
        return difference(spot, target, timed=False)  # others may be at work in it
