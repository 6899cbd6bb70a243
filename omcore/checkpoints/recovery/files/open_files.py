"""Saves the files that a stopped job has open, so that `rollback.py` can make them fit its image again.  Blocking."""

from __future__ import annotations

import contextlib
import fcntl
import os
import signal
import stat
from collections.abc import Container, Iterable, Iterator
from itertools import islice
from pathlib import Path

import msgspec

from omcore.capture import saved_streams
from omcore.capture.criu_images import read_relay
from omcore.capture.nfs.network_mounts import NetworkMounts
from omcore.capture.temp_files import run_places
from omcore.capture.temp_files.home_search import PLACES, RUN, leased_by, place_of
from omcore.checkpoints.recovery.files import locks
from omcore.checkpoints.recovery.files.directories import Directories, is_shared
from omcore.checkpoints.recovery.files.inodes import stamp_of
from omcore.checkpoints.recovery.files.nearby import MOST_NAMES, Nearby, in_and_below
from omcore.checkpoints.recovery.files.saved_files import (
    LIST,
    Lock,
    Node,
    Numbers,
    Saved,
    SavedFiles,
    Stamp,
    Use,
    content_of,
    copy,
    is_sparse,
    open_unnoticed,
    path_of,
    summary,
    tail_of,
)
from omcore.checkpoints.recovery.files.spares import SYSTEM, Spares, is_installed, with_digest
from omcore.common.libc import checked, libc
from omcore.common.text import clean, mib
from omcore.errors import CheckpointFailed
from omcore.files.volumes import identity
from omcore.host.linux import proc, procfs
from omcore.host.linux.build_id import build_id
from omcore.pods.control.pod import UndoLog
from omcore.preflight.file_numbers.compared_numbers import compared_paths
from omcore.preflight.file_positions import position
from omcore.preflight.findings import read_sockets
from omcore.preflight.preflight import fate_of_connections
from omcore.protocol.codec import pack
from omcore.shim.lifecycle.recording import ENTRY
from omcore.types import replace

COMPANIONS = ("-journal", "-wal", "-shm")
"""Suffixes of files that SQLite applies to a database, and that must therefore be saved at the same moment."""
FROZEN_BYTES, FROZEN_FILES = 4 << 20, 200
"""Limits on the spare copies made during the freeze, since a small file may be deleted right afterwards."""
_INSTALLED_BYTES = 16 << 20  # a larger file of a package is compared by its size alone
_KERNEL = ("/proc/", "/sys/")


class Saving(msgspec.Struct, frozen=True):
    """The parameters for saving a frozen job's open files."""

    pid: int
    apart: tuple[str, ...]  # private scratch directories, whose files are already in the image
    most_bytes: int
    own_root: bool  # it sees the files of this node, not those of its home
    since_ns: int = 1 << 62  # when it began, by this node's clock
    unlimited: bool = False  # `most_bytes` bounds only the spare copies
    parts: dict[int, tuple[str, ...]] = {}  # the roots of its parts, each with the places that it does not share
    slack_ns: int = 0  # by which `since_ns` is too early
    with_tmp: bool = False  # the pod's image also has its closed files in this node's /tmp


class Found(msgspec.Struct, frozen=True):
    """The files that a job had open when it was frozen."""

    job: Saving
    saved: list[Saved] = []
    modes: dict[str, int] = {}  # see `SavedFiles.directories`
    read: set[str] = set()  # paths that must stay as they are
    volumes: dict[str, str] = {}  # these two: see `Manifest`
    working: dict[str, str] = {}
    inputs: list[Saved] = []  # these three: see `SavedFiles`
    nodes: dict[str, Node] = {}
    closed: list[Saved] = []
    number: int = 0  # of the next copy
    room: int = 0  # bytes that further copies may take
    logs: list[Saved] = []  # these four: see `SavedFiles`
    searched: tuple[str, ...] = ()
    sizes: dict[str, int | None] = {}
    sockets: tuple[str, ...] = ()
    names: dict[str, Stamp | None] = {}  # these four: see `SavedFiles`
    all_names: bool = False
    locks: tuple[Lock, ...] = ()
    compared: dict[str, Numbers] = {}
    tops: tuple[str, ...] = ()  # what it has made in its node's /tmp and the like
    in_tmp: list[Saved] = []  # the closed files there
    input_bytes: int = 0  # of its standard input, that it has read or that are in the image
    disks: tuple[str, ...] = ()  # directories on the file systems that it has written to
    undo_log: UndoLog | None = None  # set once the job records its changes


class Volumes(msgspec.Struct, frozen=True):
    """The identities of directories that a restarting node must share with the job; equal names are not enough."""

    identities: dict[str, str]
    nodes: dict[str, Node]


def connections(pid: int) -> str:
    """Return the dump's TCP policy.  With "close", only a restarted copy finds its connections closed."""
    return fate_of_connections(*read_sockets(pid), "close")


def elsewhere(volumes: Volumes) -> str:
    """Return one of the job's directories that this node does not share, or ""."""
    others = (path for path, words in volumes.identities.items() if not words or identity(path) != words)
    return next((path for path in others if not is_shared(path, volumes.nodes)), "")


def save(job: Saving, images: int) -> Found:
    """Copy a job's open files while it is frozen; raises OSError or CheckpointFailed."""
    state = read_relay(images)
    recorded = ENTRY.read(state)
    files = OpenFiles(job, path_of(images), recorded.temporary if recorded else None)
    files.save()
    files.note_sockets(state.get("socket_names", ()))
    found = replace(files.found, disks=tuple(recorded.disks) if recorded else ())
    return replace(found, input_bytes=saved_streams.ENTRY.read(state).received)


def finish(found: Found, images: int) -> bytes:
    """After the job resumes, write its file list and sync all that it wrote; return the list's summary."""
    job, directories = found.job, (*found.volumes, *found.working)
    appended = (one for one in found.saved if one.use == "appends")
    common = writers((one.path for one in appended), beside=(job.pid, *job.parts), mapped=False)
    files = [replace(one, common=one.path in common) for one in found.saved]
    spares = Spares(job.pid, job.since_ns, path_of(images), found.number, found.room, job.most_bytes)
    inputs, written, closed = (
        tuple(with_digest(one, path_of(images)) for one in spares.take(kind))
        for kind in (found.inputs, files, found.closed)
    )
    mounts = frozenset(_mount_of(path) for path in directories if job.own_root)
    trees = (top for top in found.tops if (stamp := found.names.get(top)) and stat.S_ISDIR(stamp.mode))
    saved = SavedFiles(
        written,
        found.modes,
        mounts,
        inputs,
        found.nodes,
        closed,
        sizes=found.sizes,
        sockets=found.sockets,
        began_ns=job.since_ns + job.slack_ns,
        locks=found.locks,
        compared=found.compared,
        logs=tuple(with_digest(one, path_of(images)) for one in (*found.logs, *spares.take(found.in_tmp))),
        searched=tuple(dict.fromkeys((*found.searched, *trees))),
        undo_log=found.undo_log,
        temporary=frozenset(found.tops),
    )
    saved = _with_names(saved, found)
    (path_of(images) / LIST).write_bytes(pack(saved))
    synced: set[int] = set()
    of_log = [os.fsdecode(found.undo_log.directory)] if found.undo_log else []
    for directory in (*directories, *of_log, *found.disks, *{os.path.dirname(one.path) for one in saved.logs}):
        path = Path(directory if job.own_root else f"/proc/{job.pid}/root{directory}")
        # The job may have removed the directory by now.
        fd = os.open(next(one for one in (path, *path.parents) if os.access(one, os.R_OK)), os.O_DIRECTORY)
        try:
            if (device := os.fstat(fd).st_dev) not in synced:
                checked(libc.syncfs(fd))
            synced.add(device)
        finally:
            os.close(fd)
    return summary(saved)


def _with_names(saved: SavedFiles, found: Found) -> SavedFiles:
    """Add the names near the job.  Those for which the freeze had no time are listed now, while it runs again."""
    if found.all_names:
        return replace(saved, names=found.names, all_names=True)
    listed = list(islice(in_and_below(f"/proc/{found.job.pid}/root", saved.searched), MOST_NAMES))
    known = {*saved.sockets, *(one.path for one in saved.opened)}
    late = [path for path in listed if path not in known and path not in found.names]
    return replace(saved, names=dict.fromkeys(late) | found.names)


class OpenFiles:
    """Collects the files of one checkpoint."""

    def __init__(self, job: Saving, images: Path, temporary: list[str] | None = None) -> None:
        """`temporary`: what the job has made in /tmp and the like; None if its file calls are not trapped."""
        self._temporary = temporary
        self._pid = job.pid
        self._root = f"/proc/{job.pid}/root"
        self._in_image = (*job.apart, RUN, *run_places.own(self._root))
        self._images = images
        self._most_bytes = self._room = job.most_bytes
        self._leased: Container[tuple[int, int]] = ()
        self.found = Found(job)
        self._saved = self.found.saved

    def save(self) -> None:
        own = {pid: places for root, places in self.found.job.parts.items() for pid in proc.tree(root)}
        pids = [*proc.tree(self._pid), *own]

        def shared(pid: int, path: str) -> bool:
            return pid not in own or place_of(path) not in own[pid]

        self._leased = leased_by(pids)
        uses: dict[str, Use] = {}
        for path, use in {one for pid in pids for one in (*_descriptors(pid), *_maps(pid)) if shared(pid, one[0])}:
            if self._counts(path):
                # CRIU insists on the size of a log that is also open for reading; cutting it back sees to that.
                uses[path] = max(use, uses.get(path, use), key=("reads", "appends", "writes").index)
        for path in [path for path, use in uses.items() if use == "writes" and not path.endswith(COMPANIONS)]:
            for other in (path + ending for ending in COMPANIONS):
                uses[other] = "writes" if os.path.isfile(self._root + other) else "absent"
        for path, use in sorted(uses.items(), key=lambda item: item[1] != "writes"):
            self._save(path, use)
        descriptors = [one for one in procfs.descriptors(pids) if one[2].startswith("/") and shared(one[0], one[2])]
        lockable = (one for one in descriptors if not (self._outside(one[2]) or one[2].endswith(procfs.DELETED)))
        locked = locks.held_through(lockable) if self.found.job.own_root else locks.held_at_home(lockable, self._images)
        self.found = replace(self.found, locks=locked, compared=self._numbers(pids))
        held = {path for _, _, path in descriptors} - uses.keys()
        for pid in pids:
            with contextlib.suppress(FileNotFoundError, PermissionError):  # a zombie; a directory that is not ours
                path = os.readlink(f"/proc/{pid}/cwd")
                if path.endswith(procfs.DELETED) and not os.path.isdir(self._root + path):
                    continue  # CRIU makes it again
                if path.startswith("/proc/"):
                    continue  # each pod has its own
                if place_of(path) not in self._in_image and shared(pid, path):
                    held.add(path)
                    self._note_directory(self.found.working, path)
                    if place_of(path):
                        self.found.modes[path] = os.stat(self._root + path).st_mode
        self.found = self._with_nearby(uses.keys())
        self.found = self._with_directories({path for path in held if not self._outside(path) and path != "/"})

    def note_sockets(self, names: Iterable[str]) -> None:
        """Record the paths to which the job's unix sockets are bound, if a socket file still exists there."""
        bound = (path for path in names if not self._outside(path) and Path(self._root + path).is_socket())
        self.found = replace(self.found, sockets=tuple(bound))
        for directory in map(os.path.dirname, self.found.sockets):
            if place_of(directory):
                self.found.modes[directory] = os.stat(self._root + directory).st_mode

    def _numbers(self, pids: list[int]) -> dict[str, Numbers]:
        found = {}
        for path in sorted(compared_paths(pids)):
            with contextlib.suppress(OSError):  # it was deleted
                info = os.stat(self._root + path)
                found[path] = Numbers(info.st_dev, info.st_ino, stat.S_ISDIR(info.st_mode))
        return found

    def _with_nearby(self, opened: Container[str]) -> Found:
        found, job = self.found, self.found.job
        beside = (os.path.dirname(one.path) for one in (*found.saved, *found.inputs) if not one.path.startswith(SYSTEM))
        searched = tuple(path for path in dict.fromkeys((*found.working, *beside)) if not self._outside(path))
        nearby = Nearby(self._root, job.since_ns, job.own_root, lambda path: path in opened or self._outside(path))
        tops = tuple(path for path in self._temporary or () if not (job.with_tmp or self._outside(path)))
        in_tmp = {one.path: one for one in nearby.record_trees(tops)}
        return replace(
            found,
            logs=[one for one in nearby.record(searched) if one.path not in in_tmp],
            searched=searched,
            sizes=nearby.sizes,
            names=nearby.names,
            all_names=nearby.all_names,
            tops=tops,
            in_tmp=list(in_tmp.values()),
        )

    def _with_directories(self, held: set[str]) -> Found:
        found, job = self.found, self.found.job
        files = {one.path for one in (*found.saved, *found.inputs) if not one.path.startswith(SYSTEM)}
        directories = Directories(self._root, job.own_root)
        directories.record(held, files, job.since_ns)
        directories.record_above(one.path for one in found.logs)
        budget = min(self._room, FROZEN_BYTES)
        spares = Spares(job.pid, job.since_ns, self._images, len(found.saved), budget)
        inputs, saved, closed = (
            spares.take(kind[:FROZEN_FILES]) + kind[FROZEN_FILES:]
            for kind in (found.inputs, found.saved, directories.closed)
        )
        logs = spares.take(found.logs) if self._temporary is None else found.logs  # else its undo log keeps copies
        found = replace(found, saved=saved, inputs=inputs, nodes=directories.nodes, closed=closed, logs=logs)
        found = replace(found, in_tmp=spares.take(found.in_tmp))
        return replace(found, number=spares.number, room=self._room - budget + spares.room)

    def _outside(self, path: str) -> bool:
        return (path + "/").startswith(_KERNEL) or place_of(path) in self._in_image

    def _counts(self, path: str) -> bool:
        return not self._outside(path) and os.path.isfile(self._root + path)  # what was deleted is in CRIU's images

    def _save(self, path: str, use: Use) -> None:
        fleeting = place_of(path) in (*PLACES, *run_places.OF_HOME)  # a reboot may empty these
        if use == "absent":
            self._saved.append(Saved(path, use))
            return
        info = os.stat(self._root + path)
        if (info.st_dev, info.st_ino) in self._leased:
            text = f"it has a lease on {clean(path, 200)}, and copying the file would break that"
            raise CheckpointFailed(text, "It can have a checkpoint when it has given up the lease.")
        size, content, stamp = info.st_size, None, stamp_of(self._root + path, info, self.found.job.own_root)
        fits = size <= self._room or self.found.job.unlimited
        if use == "writes" and not fits:
            text = f"it has more than {mib(self._most_bytes)} open for writing, {mib(size)} in {clean(path, 200)}"
            raise CheckpointFailed(text, "Let it append (>>), or raise checkpoint_files in config.toml.")
        copied = use == "writes" or (fleeting and fits)
        if use == "reads" and not copied:
            self.found.read.add(path)
            if not self._as_in_a_move(read := Saved(path, use, size, stamp=stamp), info):
                self.found.inputs.append(self._with_tail(read))
            return
        with open(self._root + path, "rb") as file:
            if copied:
                content, self._room = len(self._saved), max(0, self._room - size)
                with open(content_of(self._images, content), "xb") as to:
                    copy(file.fileno(), to.fileno(), 0, size)
            tail = tail_of(file.fileno(), size)
        self._saved.append(
            Saved(path, use, size, info.st_mode & 0o777, content, tail, stamp=stamp, sparse=is_sparse(info))
        )
        if not (fleeting and copied):
            self._note_directory(self.found.volumes, os.path.dirname(path))

    def _with_tail(self, file: Saved) -> Saved:
        """Add what tells later that an input has only grown."""
        if is_installed(file, self.found.job.since_ns):
            return file
        try:
            with open_unnoticed(self._root + file.path) as source:
                return replace(file, tail=tail_of(source.fileno(), file.size))
        except OSError:  # it may be run, but not read
            return file

    def _as_in_a_move(self, file: Saved, info: os.stat_result) -> bool:
        """Return whether a file is left to the checks of a move: its size, and the build-id of a program or library."""
        if not is_installed(file, self.found.job.since_ns):
            return False
        return file.size > _INSTALLED_BYTES or bool(build_id(self._root + file.path, info))

    def _note_directory(self, known: dict[str, str], path: str) -> None:
        if path not in known:
            known[path] = identity(self._root + path)


def written_bytes(roots: Iterable[int]) -> int:
    """Return the total size of the files that these process trees have open for writing, other than to append."""
    sizes = {}
    for pid in (pid for root in roots for pid in proc.tree(root)):
        with contextlib.suppress(OSError):  # it has ended, or has closed a file
            for path, use in (*_descriptors(pid), *_maps(pid)):
                if use == "writes" and os.path.isfile(seen := f"/proc/{pid}/root{path}"):
                    sizes[path] = os.path.getsize(seen)
    return sum(sizes.values())


def leased(root: int, private: Container[str]) -> str:
    """Return a file of a running job whose lease a save would break, or "".  Those in `private` places are spared."""
    with contextlib.suppress(OSError):  # it has ended or closed the file; the frozen job is checked again
        for pid, fd in leased_by(proc.tree(root)).values():
            path = os.readlink(f"/proc/{pid}/fd/{fd}")
            if place_of(path) not in private and os.path.isfile(f"/proc/{pid}/root{path}"):
                return path
    return ""


def _mount_of(path: str) -> str:
    return next(str(one) for one in (Path(path), *Path(path).parents) if os.path.ismount(one))


def writers(paths: Iterable[str], beside: Iterable[int] = (), mapped: bool = True) -> dict[str, int]:
    """Map each of `paths` that a local process has open for writing to its PID; skip the pods of the PIDs `beside`.

    `mapped`: a shared mapping counts too, which outlives its descriptor.
    """
    wanted, found = set(paths), {}
    pods = set()
    for pid in beside if wanted else ():
        with contextlib.suppress(FileNotFoundError, PermissionError):  # it has ended, and writes nothing any more
            pods.add(os.readlink(f"/proc/{pid}/ns/pid"))
    for pid in procfs.pids() if wanted else ():
        with contextlib.suppress(OSError):  # it has ended, or is another user's
            if os.readlink(f"/proc/{pid}/ns/pid") not in pods:
                found.update({path: pid for path, use in _descriptors(pid, wanted) if use != "reads"})
                for one in procfs.shared_for_writing(pid) if mapped else ():
                    if one.path in wanted and os.stat(one.path).st_ino == one.inode:
                        found[one.path] = pid
    return found


def written_unseen(paths: Iterable[str]) -> Iterator[str]:
    """Yield those of the user's files on local disks that anybody has open for writing, even a hidden process.

    The kernel refuses a read lease on them.  That can make another program's open() fail, so ask only before a change.
    """
    mounts = NetworkMounts()
    for path in (path for path in paths if not mounts.kind_at(path) and os.path.isfile(path)):
        try:
            with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0) as file:
                fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)  # SIGIO would end us
                fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_RDLCK)
                fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_UNLCK)
        except BlockingIOError:
            yield path
        except OSError:  # it is another user's, or its file system has no leases
            continue


def _descriptors(pid: int, only: set[str] | None = None) -> Iterator[tuple[str, Use]]:
    if (found := proc.stat(pid)) and found.state == "Z":
        return
    for name in os.listdir(f"/proc/{pid}/fd"):
        with contextlib.suppress(FileNotFoundError):
            path = os.readlink(f"/proc/{pid}/fd/{name}")
            if only is not None and not (path in only and _is_on_our_mount(f"/proc/{pid}/fd/{name}", path)):
                continue
            if path.startswith("/") and (at := position(pid, int(name), path)):
                yield path, "reads" if at.reads else "appends" if at.appends else "writes"


def _is_on_our_mount(descriptor: str, path: str) -> bool:
    """The server of a file system may hold a file of the same path, below its own mount."""
    return os.stat(descriptor).st_dev == os.stat(path).st_dev


def _maps(pid: int) -> Iterator[tuple[str, Use]]:
    for mapping in procfs.maps(pid):
        if mapping.path.startswith("/"):
            yield mapping.path, "writes" if mapping.shared and _may_write(pid, mapping) else "reads"


def _may_write(pid: int, mapping: procfs.Mapping) -> bool:
    """Return whether a mapped file was opened for writing, so that a read-only mapping could become writable."""
    return bool(os.lstat(f"/proc/{pid}/map_files/{mapping.start:x}-{mapping.end:x}").st_mode & stat.S_IWUSR)
