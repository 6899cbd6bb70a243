"""Moves a job's temporary files with the job.

At home, a job shares /tmp, /var/tmp and /dev/shm (the *places*) with everybody.  A guest gets a private /dev/shm, and
the other two only if its user has asked for the node's own.  They are filled and verified before CRIU restores, and end
with its pod.  When the job returns, or ends elsewhere, its files are put back at home.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Iterable

from omcore.capture.temp_files import on_disk, run_places
from omcore.capture.temp_files.file_state import FileState
from omcore.capture.temp_files.home_search import PLACES, TempFile, TempSelection, is_private, place_of, survey
from omcore.capture.temp_files.image import FILE, History, add, boot_of, read, read_with_earlier, write_list
from omcore.capture.temp_files.put_back import CHANGED_HERE, PutBack
from omcore.capture.temp_files.safe_files import Maker, Misplaced, Spot, attempt, difference
from omcore.host.linux import procfs, syscalls

MOST_ENTRIES = 200_000
"""The most scratch files that a moving job may have.  An ended job is not frozen, and brings all of them home."""
KEEPING = ("/var/tmp", "/tmp", "/dev/shm")
"""Where files are kept that cannot be placed, best first."""
UNPLACED = "some of its temporary files cannot be put in their places, and are kept in"
_MOST_STATES = 32
_IN_MEMORY = "omview-scratch"
_MOUNT_FLAGS = syscalls.MS_NOSUID | syscalls.MS_NODEV | syscalls.MS_STRICTATIME  # `PutBack` must know the last read


def give(apart: list[str], kept: list[str], disk_tag: str = "") -> None:
    """Mount an empty directory on each of these temporary directories of the pod.

    With a `disk_tag` it is on the node's disk where the node's own is (`on_disk.py`), and otherwise in memory.
    Mounts below these directories remain visible, and so do the directories in `kept`.
    """
    table = procfs.mounts()
    mounts = [mount.point for mount in table if mount.source != "omview-mask"]
    for place in apart:
        inner = [path for path in (*mounts, *kept) if path.startswith(place + "/")]
        inner = [path for path in inner if not any(path.startswith(other + "/") for other in inner)]
        visible = filter(os.path.exists, dict.fromkeys(inner))
        held = [(path, os.open(path, os.O_PATH | os.O_CLOEXEC)) for path in visible]
        if not (disk_tag and on_disk.is_on_disk(place, table) and on_disk.cover(place, disk_tag)):
            syscalls.mount(_IN_MEMORY, place, "tmpfs", _MOUNT_FLAGS, "mode=1777")
        before = os.umask(0o022)
        for path, fd in held:
            _mount_again(path, fd)
            os.close(fd)
        os.umask(before)


def given() -> list[str]:
    """In a job, return the temporary directories that are its own."""
    last = {mount.point: mount for mount in procfs.mounts() if mount.point in PLACES}
    return [place for place, mount in last.items() if mount.source == _IN_MEMORY or on_disk.GUEST in mount.root]


def _mount_again(path: str, fd: int) -> None:
    try:
        if stat.S_ISDIR(os.fstat(fd).st_mode):
            os.makedirs(path, exist_ok=True)
        else:
            os.makedirs(os.path.dirname(path), exist_ok=True)
            os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600))
        syscalls.mount(f"/proc/self/fd/{fd}", path, flags=syscalls.MS_BIND | syscalls.MS_REC)
    except OSError:
        return  # a private mount, such as an AppImage's, which others may not access


class Scratch:
    """Saves and restores a job's temporary files, and remembers which versions of them its home has seen."""

    def __init__(self, apart: list[str], boot: str = "") -> None:
        """`boot` identifies that of this machine."""
        self.apart = apart
        self._boot, self._boot_of_home = boot, ""
        self.conflict = ""  # of the last `load`, as in `PutBack`
        self._history: History = {}
        self._earlier: History = {}  # only passed on, for the engine that resumes the job next
        self._groups: dict[str, int] = {}  # of files whose group the user lacks on this node, by path

    @property
    def is_empty(self) -> bool:
        """Whether the last `save` found neither files nor deletions to send home."""
        return not self._history

    def save(self, images: int, wanted: TempSelection, ended: bool = False) -> int:
        """Write the scratch files into the image and return its size.  Raises OSError."""
        self._history = {path: seen for path, seen in self._history.items() if place_of(path) in self.apart}
        self._boot_of_home = self._boot_of_home if self._history else self._boot
        entries: list[TempFile] = []
        names: dict[tuple[int, int], TempFile] = {}
        fd = os.open(FILE, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600, dir_fd=images)
        try:
            for entry in survey(self.apart, wanted):
                if len(entries) >= MOST_ENTRIES and not ended:
                    raise OSError(errno.E2BIG, f"it has more than {MOST_ENTRIES} files in", place_of(entry.path))
                if not is_private(entry.path, self.apart) and wanted.is_leased_by_others(entry):
                    if entry.path in wanted.named:
                        raise OSError(errno.EBUSY, "a copy would break another program's lease on", entry.path)
                    continue
                if entry.gid == os.getegid():
                    entry.gid = self._groups.get(entry.path, entry.gid)
                if add(entry, fd, names, wanted.leased.get(entry.inode)):
                    entries.append(entry)
            now = {entry.path: entry.state() for entry in entries if place_of(entry.path) in PLACES}
            for path in now.keys() | self._history.keys():
                self._note(path, now.get(path), wanted)
            # A file that exists but is not in the image would count as one that the job has deleted.
            earlier = {path: seen for path, seen in self._earlier.items() if path in now or not os.path.lexists(path)}
            return write_list(fd, entries, self._history, earlier, self._boot_of_home)
        finally:
            os.close(fd)

    def _note(self, path: str, state: FileState | None, wanted: TempSelection) -> None:
        """Record a version of a file that the home has, or will have even after a rollback, for `PutBack`."""
        if place_of(path) not in self.apart:
            self._history[path] = [state]
        elif place_of(path) not in wanted.elsewhere:
            seen = self._history.setdefault(path, [None])
            if not (any(map(state.same, seen)) if state else None in seen):
                seen[1:] = [*seen[1:], state][-_MOST_STATES:]

    def load(self, images: int) -> list[str]:
        """Place and verify the scratch files of an image; return notices for the user.

        Raises OSError, also where a file differs from the original, or ValueError.
        """
        try:
            fd = _open(images)
        except FileNotFoundError:
            return []  # it comes from a node that saves none
        try:
            entries, self._history, self._earlier = read_with_earlier(fd)
            self._boot_of_home = boot_of(fd)
            for place in {place_of(entry.path) for entry in entries}.intersection(run_places.OF_HOME):
                run_places.make_own(place)
            own = [entry for entry in entries if is_private(entry.path, self.apart)]
            ours = {os.getegid(), *os.getgroups()}
            self._groups = {entry.path: entry.gid for entry in own if os.geteuid() and entry.gid not in ours}
            if problem := _lay_out(fd, own) or _compare(own):
                raise problem
            shared = [place for place in PLACES if place not in self.apart]
            rebooted = self._boot_of_home not in ("", self._boot)
            put_back = _put_back(fd, entries, self._history, shared, rebooted)
            for _, problem in put_back.failed:
                if problem.why == CHANGED_HERE:
                    raise OSError(errno.EEXIST, f"another program has changed {problem.path}: rename that one first")
                raise problem
            self.conflict = put_back.conflict
            return put_back.told
        finally:
            os.close(fd)


def _open(images: int) -> int:
    return os.open(FILE, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=images)


def _lay_out(image: int, entries: list[TempFile], top: str = "") -> Misplaced | None:
    """Create the entries in the pod's private directories, or below `top`; return the first failure, if any."""
    maker = Maker(image, top)

    def make(entry: TempFile) -> None:
        with Spot(top + entry.path, make=True, top=top) as spot:
            if (info := spot.info()) is not None and stat.S_ISDIR(info.st_mode) and stat.S_ISDIR(entry.mode):
                return  # every pod has it
            if info is not None:
                spot.remove()  # left by a failed restore
            maker.note(entry, spot.path, maker.make(entry, entry.state(), spot, spot.name))

    def finish(entry: TempFile) -> None:
        with Spot(top + entry.path, top=top) as spot, spot.open() as handle:
            handle.apply(entry.state(), entry.atime)

    directories = [entry for entry in reversed(entries) if stat.S_ISDIR(entry.mode)]
    for step, these in ((make, entries), (finish, directories)):
        for entry in these:
            if problem := attempt(entry.path, lambda: step(entry)):  # noqa: B023  # called at once
                return problem
    return None


def _compare(entries: list[TempFile]) -> Misplaced | None:
    """Read the restored files back; return the first mismatch with the image, if any."""

    def differs(entry: TempFile) -> str:
        with Spot(entry.path) as spot:
            return difference(spot, entry.state())

    for entry in reversed(entries):
        if problem := attempt(entry.path, lambda: differs(entry)):  # noqa: B023  # called at once
            return problem
    return None


def _put_back(image: int, entries: list[TempFile], history: History, shared: Iterable[str], rebooted: bool) -> PutBack:
    put_back = PutBack(
        image,
        [entry for entry in entries if place_of(entry.path) in shared],
        {path: seen for path, seen in history.items() if place_of(path) in shared},
        rebooted,
    )
    put_back.run()
    return put_back


# -- after the job has ended


def bring(images: int) -> tuple[list[str], str]:
    """Put the files of a job that ended elsewhere into their places here; returns notices, and `PutBack.conflict`.

    Those that cannot be placed are kept in a new directory.  Raises OSError where even that fails, or ValueError.
    """
    fd = _open(images)
    try:
        put_back = _put_back(fd, *read(fd), PLACES, rebooted=boot_of(fd) not in ("", procfs.boot_id()))
        if not put_back.failed:
            return put_back.told, put_back.conflict
        kept = _keep(fd, [entry for entry, _ in put_back.failed], KEEPING)
        problems = dict.fromkeys(problem for _, problem in put_back.failed)
        told = [f"{UNPLACED} {kept}", *(f"{one.path}: {one.why}" for one in problems), *put_back.told]
        return told, put_back.conflict
    finally:
        os.close(fd)


def keep(images: int, places: Iterable[str]) -> str:
    """Store an ended job's files that cannot go home in a new directory below one of `places`.

    Returns its path, or "" if the job has no files.  Raises OSError, ValueError.
    """
    fd = _open(images)
    try:
        entries = [entry for entry in read(fd)[0] if place_of(entry.path) in PLACES]
        return _keep(fd, entries, places) if entries else ""
    finally:
        os.close(fd)


def _keep(image: int, entries: list[TempFile], places: Iterable[str]) -> str:
    problems: list[OSError] = []
    for place in places:
        try:
            top = new_directory(place)
        except OSError as error:
            problems.append(error)
            continue
        if not (failed := _lay_out(image, entries, top)):
            return top
        problems.append(OSError(errno.EIO, failed.why, place))
        for entry in reversed(entries):
            _remove_with_parents(top, top + entry.path)
    raise problems[0]


def new_directory(place: str) -> str:
    """Create a private directory for an ended job's files that cannot be put back, and return its path.

    Its prefix "omview-" keeps later jobs from taking it along when they move.
    """
    os.mkdir(path := f"{place}/omview-kept-{os.urandom(4).hex()}", 0o700)
    return path


def _remove_with_parents(top: str, path: str) -> None:
    """Remove one name of a copy that failed, and the directories that this leaves empty."""
    while path.startswith(top):
        try:
            with Spot(path, write=True, top=os.path.dirname(top)) as spot:
                spot.remove()
        except FileNotFoundError:
            pass
        except OSError:
            return
        path = os.path.dirname(path)
