"""Finds a job's temporary files when it leaves its home, where it shares /tmp, /var/tmp and /dev/shm with others.

The job is stopped meanwhile, but other programs' files may change; those that disappear are skipped.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Container, Iterable, Iterator

from omcore.capture import task_line
from omcore.capture.stored import Row
from omcore.capture.temp_files import run_places
from omcore.capture.temp_files.file_state import FileState
from omcore.capture.temp_files.listings import KINDS, LONG_PATH, NEVER, Listings, entries_of
from omcore.capture.temp_files.run_places import OF_HOME
from omcore.common.engine_socket import IN_JOB
from omcore.host.linux import procfs
from omcore.host.linux.removable import is_on_disks

PLACES = ("/tmp", "/var/tmp", "/dev/shm")
RUN = "/run"
"""Each pod has a private /run, even at home.  For /run/lock and /run/user see `run_places.py`."""
LIVE = (*PLACES, *OF_HOME)
"""The directories of its job that a worker sees live."""
DEPUTY, DEPUTIES_SOCKET = "/run/omview-deputy", "/run/omview-deputies"
"""The program of a job's deputies, which goes along, and the socket by which they reach this node's engine."""
CALLS = "/run/omview-calls"
"""The socket by which the deputies of workers get their calls."""
SERVED = "/run/omview/shared"
"""The mount of a worker's server.  Each file there but one is named after a descriptor of the deputy."""
SEMAPHORES = f"{SERVED}/semaphores"
PAGED = "/run/omview/memory"
"""Has a file for each paged region of shared memory, named after its number."""
TRIPWIRES = "/run/omview/tripwires"
"""The mount from which a pod takes what it puts on the names of its home's /dev/shm."""
IMAGES_PREFIX = ".omview-images-"
"""Begins the directory in which a save is being written, which may be in one of the job's."""
_ALL_PLACES = (*PLACES, *OF_HOME, RUN)
_EXCLUDED = ("/run/criu.kdat", "/run/omview", DEPUTIES_SOCKET, CALLS, IN_JOB)
_LOGIN_PREFIXES = ("ssh-", "krb5cc", ".X", ".ICE-unix", "systemd-private-", "omview-", ".omview-undo")
"""Prefixes of keys and local sockets, which must not move to another machine unless the job uses them."""
_IN_MAPS = [os.fsencode(f" {place}/") for place in PLACES]
COARSE_NS = 20_000_000  # a file's time may lag the clock by this much
_NO_FILES = ("/dev/null", "/dev/pts/", "/proc/", "/memfd:")
_BETWEEN_PATHS = str.maketrans(dict.fromkeys("=:,;&|<>()'\"`@", " "))
_MOST_WORDS = 20_000
_MOST_STEPS = 200  # links may form a circle


class ListedFile(Row):
    """What every release lists of a `TempFile` in scratch.img."""

    at: int
    extents: list[tuple[int, int]]
    gid: int
    link: str
    mode: int
    mtime: int
    path: str
    size: int
    target: str
    uid: int
    used: bool


class TempFile:
    """One of a job's temporary files, directories or links, with its metadata, as listed in scratch.img."""

    __slots__ = (*ListedFile.__struct_fields__, "atime", "attributes", "checksum", "inode", "takes")

    def __init__(self, path: str, info: os.stat_result, used: bool = False) -> None:
        self.path = path
        self.mode, self.uid, self.gid = info.st_mode, info.st_uid, info.st_gid
        self.size = info.st_size if stat.S_ISREG(info.st_mode) else 0
        self.takes = min(self.size, info.st_blocks * 512)
        self.inode = info.st_dev, info.st_ino
        self.mtime, self.atime = info.st_mtime_ns, info.st_atime_ns
        self.used = used
        self.at = 0  # where its content begins in the image
        self.extents: list[tuple[int, int]] = []  # start and length where there is any: a file may have holes
        self.link = ""  # another name of the same file
        self.target = ""
        self.checksum = ""
        self.attributes: dict[str, bytes] = {}

    def copy_from(self, first: TempFile) -> None:
        """Become a hard link to an earlier entry."""
        for name in ("at", "extents", "mode", "mtime", "size", "target", "atime", "attributes", "checksum"):
            setattr(self, name, getattr(first, name))
        self.link = first.path

    def state(self) -> FileState:
        """Return the entry's content and metadata."""
        state = FileState.of(self.mode, self.size, self.mtime, self.uid, self.gid)
        state.content = self.checksum if stat.S_ISREG(self.mode) else self.target
        state.attributes = self.attributes
        return state

    def pack(self) -> ListedFile:
        """Return the entry's row in the list."""
        return ListedFile(*(getattr(self, name) for name in ListedFile.__struct_fields__))

    @classmethod
    def unpack(cls, row: ListedFile) -> TempFile:
        """Return the entry of a row; raises ValueError for a path outside the scratch directories."""
        entry = cls.__new__(cls)
        for name in ListedFile.__struct_fields__:
            setattr(entry, name, getattr(row, name))
        entry.atime, entry.checksum, entry.attributes = entry.mtime, "", {}
        if stat.S_IFMT(entry.mode) not in KINDS:
            entry.mode = 0  # a device is never made, and an older file may list one
        check(entry.path)
        check(entry.link or entry.path)
        return entry


def check(path: str) -> None:
    """Raise ValueError unless a path is normalised and below /tmp, /var/tmp, /dev/shm or /run."""
    if os.path.normpath(path) != path or (place_of(path) in ("", path) and path not in OF_HOME) or "\0" in path:
        raise ValueError(f"the image names {path!r}")


def place_of(path: str) -> str:
    """Return which of /tmp, /var/tmp, /dev/shm, /run/lock, /run/user and /run contains a path, or ""."""
    if not path.startswith(_ALL_PLACES) or is_on_disks(path):  # asked for each mapping of each process
        return ""
    return next((place for place in _ALL_PLACES if path == place or path.startswith(place + "/")), "")


def is_private(path: str, apart: Iterable[str]) -> bool:
    """In a pod, which has the directories `apart` to itself: return whether no other program sees this path."""
    place = place_of(path)
    return place in (*apart, RUN) or (place in OF_HOME and run_places.is_own(place))


def used_by(pids: Iterable[int]) -> set[str]:
    """Return the paths in temporary directories that these processes have open or mapped, execute, or work in."""
    found: set[str] = set()
    for pid in pids:
        try:
            links = [f"/proc/{pid}/cwd", f"/proc/{pid}/exe"]
            links += [f"/proc/{pid}/fd/{name}" for name in os.listdir(f"/proc/{pid}/fd")]
            maps = procfs.read(pid, "maps")
        except OSError:
            continue  # it has ended
        if any(start in maps for start in _IN_MAPS):
            found.update(one.path for one in procfs.parse_maps(maps) if one.path.startswith("/"))
        for link in links:
            try:
                found.add(os.readlink(link))
            except OSError:
                continue
    return {path for path in found if place_of(path) in PLACES}


def leased_by(pids: Iterable[int]) -> dict[tuple[int, int], tuple[int, int]]:
    """Return, by inode, the PID and descriptor of each lease that opening its file would break or wait for.

    Every lease that is being broken counts, because the kernel shows only the type to which it will be downgraded.
    """
    found = {}
    for pid, fd, link in procfs.descriptors(pids):
        try:
            rows = procfs.fdinfo_rows(pid, fd) if link.startswith("/") and not link.startswith(_NO_FILES) else ()
            locks = (value.split()[1:4] for name, value in rows if name == "lock")
            if any(lock[0] == "LEASE" and lock[1:] != ["ACTIVE", "READ"] for lock in locks):
                info = os.stat(f"/proc/{pid}/fd/{fd}")
                found[info.st_dev, info.st_ino] = pid, fd
        except OSError:
            continue  # it was closed
    return found


def tmpdirs_of(pids: Iterable[int]) -> set[str]:
    """Return the scratch paths that these processes have as TMPDIR."""
    found: set[str] = set()
    for pid in pids:
        try:
            words = procfs.read(pid, "environ").split(b"\0")
        except OSError:
            continue  # it has ended, or is another user's
        found.update(os.path.normpath(os.fsdecode(word[7:])) for word in words if word.startswith(b"TMPDIR=/"))
    return {path for path in found if place_of(path) in PLACES}


def named_by(pids: Iterable[int]) -> set[str]:
    """Return the scratch paths in these processes' command lines, including `--in=PATH` and `sh -c` forms."""
    words: set[str] = set()
    for pid in pids:
        try:
            cwd = os.readlink(f"/proc/{pid}/cwd")
            whole = os.fsdecode(task_line.arguments_of(pid)).split("\0")
        except OSError:
            continue  # it has ended
        for word in whole[:_MOST_WORDS]:
            if place_of(cwd) in PLACES or "/tmp/" in word or "/shm/" in word:
                words.update(os.path.normpath(os.path.join(cwd, part)) for part in paths_in(word))
                words.discard(cwd)
    return {path for path in words if place_of(path) in PLACES and not is_login_file(path) and len(path) < LONG_PATH}


def paths_in(word: str) -> list[str]:
    """Return the pieces of a word of a command line that may be paths."""
    parts = (word, word.partition("=")[2], *word.translate(_BETWEEN_PATHS).split()[:_MOST_WORDS])
    return [part for part in parts if part]


def is_login_file(path: str) -> bool:
    """Return whether a path in a temporary directory belongs to the user's login, and so to no job."""
    return path[len(place_of(path)) + 1 :].startswith(_LOGIN_PREFIXES)


def users_of(pids: Iterable[int]) -> set[int]:
    """Return the UIDs of these processes."""
    found = set()
    for pid in pids:
        try:
            found.add(os.stat(f"/proc/{pid}").st_uid)
        except OSError:
            continue
    return found


class TempSelection:
    """Selects the scratch files that move.  `elsewhere`: directories that the destination does not share with home.

    `since`: when the job began, nanoseconds since 1970 by the clock of this machine.  `others`: files and directories
    that other programs use, which stay behind with all their contents, however new.  `returns_for`: paths at the top of
    these directories that will bring the job home.  They stay too, unless the job needs them for its restore.
    """

    def __init__(
        self, elsewhere: Iterable[str] = (), since: int = 0, others: Iterable[str] = (), returns_for: Iterable[str] = ()
    ) -> None:
        self.returns_for = set(returns_for)
        self.elsewhere = tuple(elsewhere)
        self.since = since - COARSE_NS
        self._theirs: set[str] = set()
        others = [path for path in others if place_of(path) in self.elsewhere]  # a look at the rest may need home
        self._their_directories = {path for path in others if place_of(path) != path and os.path.isdir(path)}
        for path in others:
            while place_of(path) not in ("", path):
                self._theirs.add(path)
                path = os.path.dirname(path)
        self.used: set[str] = set()
        self.leased: dict[tuple[int, int], tuple[int, int]] = {}
        self._locks: Callable[[], bytes] = bytes
        self._leased_on_host: set[str] | None = None
        self.named: set[str] = set()  # files and directories that its command lines name
        self._users: set[int] = set()
        self._used_and_parents: set[str] = set()
        self.names_in: dict[str, set[str]] = {}  # the same, by directory
        self.listings = Listings(remembers=False)

    def look(self, pids: Iterable[int], root: str = "", locks: Callable[[], bytes] = bytes) -> None:
        """Record the temporary files that these processes use, have a lease on, or name in their command lines.

        `root` is prefixed to a path to access it.  `locks` reads the machine's /proc/locks.
        """
        pids, self._locks = list(pids), locks
        self.used, self._users = used_by(pids), users_of(pids)
        self.leased = leased_by(pids) if self.used else {}
        self.named = named_by(pids) if self.elsewhere else set()
        for path in tuple(self.named):
            self._follow(root, path)
        self.named -= set(PLACES)
        for path in self.used | self.named | tmpdirs_of(pids):
            while place_of(path) not in ("", path):
                self._used_and_parents.add(path)
                path, name = os.path.split(path)
                self.names_in.setdefault(path, set()).add(name)

    def _follow(self, root: str, path: str) -> None:
        """Add the symbolic links along a path, and their targets, to `named`."""
        done, rest = "", path.split("/")[1:]
        for _ in range(_MOST_STEPS):
            if not rest:
                break
            done += "/" + rest.pop(0)
            try:
                target = os.readlink(root + done)
            except OSError:
                continue
            self.named.add(done)
            path = os.path.normpath(os.path.join(os.path.dirname(done), target, *rest))
            if place_of(path) not in PLACES or is_login_file(path):
                return
            done, rest = "", path.split("/")[1:]
        self.named.add(path)

    def uses(self, path: str) -> bool:
        """Return whether the job uses this path or something below it."""
        return path in self._used_and_parents

    def names(self, path: str, info: os.stat_result) -> bool:
        """Return whether the job's command names this path.  Pipes and sockets do not count: a copy is useless."""
        return path in self.named and not (stat.S_ISFIFO(info.st_mode) or stat.S_ISSOCK(info.st_mode))

    def is_theirs(self, path: str) -> bool:
        """Return whether other programs use this directory and the job does not."""
        return path in self._their_directories and path not in self._used_and_parents

    def is_leased_by_others(self, entry: TempFile) -> bool:
        """Return whether opening a file would break another program's lease, and send that program a fatal SIGIO."""
        if entry.used or entry.inode in self.leased or not stat.S_ISREG(entry.mode):
            return False
        if self._leased_on_host is None:  # only if needed, because the kernel takes milliseconds for it
            self._leased_on_host = procfs.parse_leased(self._locks())
        return procfs.lock_name(*entry.inode) in self._leased_on_host

    def is_new(self, path: str, info: os.stat_result, inside: bool) -> bool:
        """Return whether the job may have created or changed this path.

        `inside`: the path is in a new directory of the job's that others cannot write to.  Its owner is then ignored,
        because tar sets any owner when root runs it.
        """
        mine = (inside or info.st_uid in self._users) and (path not in self._theirs or path in self._used_and_parents)
        return mine and info.st_ctime_ns >= self.since

    def uses_older(self, root: str, directory: str) -> bool:
        """Return whether the job uses something in this directory that is older than the job."""
        for path in self.used:
            if path == directory or path.startswith(directory + "/"):
                try:
                    if os.lstat(root + path).st_ctime_ns < self.since:
                        return True
                except OSError:
                    continue  # deleted, and still open: that goes with CRIU's images
        return False


def survey(apart: Iterable[str], wanted: TempSelection, root: str = "") -> Iterator[TempFile]:
    """Yield the files that move: everything in the pod's private directories, and the job's part of shared ones.

    `root`: put before each path.
    """
    # A look at home's directories in /run would make the job depend on its home.
    homes = {os.path.basename(place) for place in OF_HOME if not run_places.is_own(place, root)}
    yield from _all(root, RUN, but=homes)
    wanted.listings.hear()
    for place in PLACES:
        if place in apart:
            yield from _all(root, place, wanted.used)
        elif place in wanted.elsewhere and os.path.realpath(place) == place:
            yield from _job_files(root, place, wanted)


def look_ahead(apart: Iterable[str], wanted: TempSelection) -> None:
    """Have `wanted.listings` learn the shared directories while the job still runs, so that its freeze is short."""
    for place in wanted.elsewhere:
        if place in PLACES and place not in apart and os.path.realpath(place) == place:
            for _ in _job_files("", place, wanted):
                continue


def closed_to_us(root: str, place: str, known: Listings | None = None) -> list[str]:
    """Return the subdirectories of `place` in which this user neither owns nor can create files, fullest first.

    Only the levels that a move would search are examined.  This runs before the freeze, so that other users' files do
    not make the freeze longer.
    """

    listings = known or Listings(remembers=False)

    def count(path: str, info: os.stat_result, depth: int) -> int | None:
        directory = stat.S_ISDIR(info.st_mode) and depth < 2
        if info.st_uid == me or (directory and os.access(root + path, os.W_OK | os.X_OK)):
            return None
        if not directory:
            return 1
        found = listings.search(root, path, info, NEVER)
        if me in found.owners:
            return None
        names = 1 + found.left_out
        for below, its in found.entries:
            if (more := count(below, its, depth + 1)) is None:
                return None
            names += more
        return names

    if (top := _look(root + place)) is None:
        return []
    listings.hear()
    me, tops = os.geteuid(), listings.search(root, place, top, NEVER).entries
    counted = [(count(path, info, 0) or 0, path) for path, info in tops if path.isprintable()]
    return [path for names, path in sorted(counted, reverse=True) if names > 1]


def _all(root: str, place: str, used: Iterable[str] = (), but: Container[str] = ()) -> Iterator[TempFile]:
    """Yield everything in a scratch directory `but` these of its names, without crossing mount points."""
    if (device := _device(root + place)) is not None:
        yield from _below(root, place, device, used, but)


def _device(path: str) -> int | None:
    return info.st_dev if (info := _look(path)) else None


def _look(path: str) -> os.stat_result | None:
    try:
        return os.lstat(path)
    except OSError:
        return None


def _below(root: str, directory: str, device: int, used: Iterable[str], but: Container[str] = ()) -> Iterator[TempFile]:
    waiting = entries_of(root, directory, device, but)[::-1]
    while waiting:
        path, info = waiting.pop()
        if path not in _EXCLUDED and not os.path.basename(path).startswith(IMAGES_PREFIX):
            yield TempFile(path, info, path in used)
            if stat.S_ISDIR(info.st_mode):
                waiting += reversed(entries_of(root, path, device))


def _candidates(
    root: str, directory: str, info: os.stat_result, wanted: TempSelection
) -> list[tuple[str, os.stat_result]]:
    """Return the names in a shared directory that may be the job's."""
    also = wanted.names_in.get(directory, set())
    return wanted.listings.search(root, directory, info, wanted.since, also).entries


def listing(directory: str) -> list[tuple[str, os.stat_result]]:
    """Return the paths in a directory with their `lstat`, without mount points, devices and the login's files."""
    device = _device(directory)
    return [] if device is None else [one for one in entries_of("", directory, device) if not is_login_file(one[0])]


def whole_tree(path: str, info: os.stat_result) -> Iterator[tuple[str, os.stat_result]]:
    """Yield a path and all below it with their `lstat`, each directory before its entries."""
    waiting, device = [(path, info)], info.st_dev
    while waiting:
        yield (found := waiting.pop())
        if stat.S_ISDIR(found[1].st_mode):
            waiting += reversed(entries_of("", found[0], device))


def _job_files(root: str, place: str, wanted: TempSelection) -> Iterator[TempFile]:
    """Yield the files in a shared directory that the job may have changed, uses, or names in its command.

    A subdirectory in which the job uses an older file moves whole, because the job works or runs there.
    """
    if (top := _look(root + place)) is None:
        return
    device = top.st_dev
    for path, info in _candidates(root, place, top, wanted):
        if is_login_file(path) and not wanted.uses(path):
            continue
        if path in wanted.returns_for and not _is_held(root, path, info, wanted):
            continue
        if stat.S_ISDIR(info.st_mode) and (path in wanted.returns_for or wanted.uses_older(root, path)):
            yield TempFile(path, info)
            yield from _below(root, path, device, wanted.used)
        else:
            yield from _new(root, path, info, device, wanted)


def _is_held(root: str, top: str, info: os.stat_result, wanted: TempSelection) -> bool:
    """Return whether the job has something open at or below `top`, or may have bound a socket there."""
    if any(f"{path}/".startswith(f"{top}/") for path in wanted.used):
        return True
    return any(stat.S_ISSOCK(entry.mode) for entry in _new(root, top, info, info.st_dev, wanted))


def _new(root: str, top: str, info: os.stat_result, device: int, wanted: TempSelection) -> Iterator[TempFile]:
    """Yield the job's files at and below `top`.  Older directories are searched two levels deep."""
    waiting = [(top, info, 0, False)]
    above: list[
        tuple[TempFile, int]
    ] = []  # older directories on the way, which go along only if something in them does
    while waiting:
        path, info, depth, inside = waiting.pop()
        while above and above[-1][1] >= depth:
            above.pop()
        if wanted.is_theirs(path):
            continue
        new, named = wanted.is_new(path, info, inside), wanted.names(path, info)
        directory = stat.S_ISDIR(info.st_mode)
        above.append((TempFile(path, info, path in wanted.used), depth))
        if new or named or path in wanted.used or (directory and wanted.uses(path)):
            yield from (entry for entry, _ in above)
            above.clear()
        if directory and named:
            yield from _below(root, path, device, wanted.used)
        elif directory and (new or depth < 2 or wanted.uses(path)):
            inside = new and not info.st_mode & (0o002 if inside else 0o022)
            found = _candidates(root, path, info, wanted)
            waiting += [(below, its, depth + 1, inside) for below, its in reversed(found)]
