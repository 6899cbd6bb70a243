"""Stores jobs: metadata and journal on the home's disk, and the record on the runner's tmpfs.

A record shares a tmpfs with the pod's socket and the images, so a reboot removes them together.  The journal survives,
because it alone decides which node runs the job.
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
import secrets
import shutil
from collections.abc import Iterator
from pathlib import Path

import msgspec

from omcore.capture.criu_images import RELAY
from omcore.common import stored
from omcore.common.file_server import bounded, deferred
from omcore.common.paths import Paths, is_tmpfs
from omcore.common.stored import replace_file
from omcore.common.text import clean
from omcore.common.writing import write_all
from omcore.errors import RemoteProtocolError
from omcore.files.placement import CopyMounts
from omcore.handoff.journal import FILE_BYTES, Slots, decode_file, encode_slot
from omcore.handoff.outcome import EndRecord, Why
from omcore.handoff.records import NEVER, End, Epoch, How, Journal, Record
from omcore.host.linux import procfs
from omcore.jobs.held_file import HeldFile
from omcore.jobs.info import About
from omcore.jobs.network_options import NetworkOptions
from omcore.keys.private_files import sync_path
from omcore.migrations.meta import upgrade
from omcore.pods.control.spawn import is_alive
from omcore.protocol.codec import pack, unpack
from omcore.protocol.messages import Causes
from omcore.types import Account, CheckpointPolicy, Files, HomeDoor, JobId, JobWishes, NodeId, Resources, TimeLimit
from omcore.types.input_mark import InputMark
from omcore.types.leases import Lease
from omcore.types.queue import GRACE_S

META = "job.json"
FILES = "files"
OWNER = "owner"
USER = "user"  # with a uid: a directory of that user's among the images
JOURNAL = "journal"
RECORD = "record"
TIES = "ties"
PARKS = "parks"
ABOUT = "about"
GPUS = "gpus"
SHUTDOWN = "shutdown"
INCARNATION = "incarnation"
GONE = ".gone"
_JOB_ID = re.compile("[0-9a-f]{32}")


class RunTime(msgspec.Struct, frozen=True):
    """How long a job with a time limit has run; see `omcore.scheduling.queue.time_limits`."""

    limit: TimeLimit
    ran_s: float = 0.0  # before `since`
    since: float = 0.0  # it has been running since then, in seconds since 1970; 0: it does not run
    warned: bool = False

    def ran_s_at(self, now: float) -> float:
        """Return how long the job has run by then."""
        return self.ran_s + (max(0.0, now - self.since) if self.since else 0.0)


class Ending(msgspec.Struct, frozen=True):
    """Why omview has told a job to end, and when it kills it."""

    why: Why
    kill_at: float  # seconds since 1970
    killed: bool = False


class Meta(msgspec.Struct, frozen=True):
    """A job's metadata, stored at its home for display and for reopening its terminal."""

    id: JobId
    name: str
    command: tuple[str, ...]
    user: str
    uid: int
    cwd: str
    started: float  # seconds since 1970, by home's clock
    tty: tuple[int, ...]
    locked: bool = False
    moves: int = 0
    ended: float = 0.0  # 0: not yet
    cut: float = 0.0  # when the last move stopped it, by home's clock
    floor: tuple[int, int] = NEVER  # the streams were rewound to the start of this epoch
    ties: NetworkOptions = msgspec.field(default_factory=NetworkOptions)
    files: Files = "check"
    wishes: JobWishes = JobWishes()
    self_moves: tuple[float, ...] = ()  # Unix times of recent automatic moves
    cpu_s: float = 0.0  # CPU time that it used on the nodes it has left
    gid: int = -1  # of an owner whom the user database does not know
    began: tuple[int, int, int] = (0, 0, 0)  # stream offsets at which this node became its home
    vault: str = ""  # the lost job whose parked images it began with
    part_of: JobId = JobId("")  # it was a process of that job, and its deputy there has its PID
    lent: tuple[str, int] = ("", 0)  # the node whose drain moved it away, and `moves` just after that
    deputy: int = 0  # of a part or an adopted program: that PID
    checkpoints: CheckpointPolicy | None = None
    batch: bool = False  # a line of `omview run --each`
    lasting: bool = False  # it was queued or suspended, so it must outlive a power failure
    known_as: JobId = JobId("")  # of a part that was saved and resumed: the id that its deputy has for it
    request: Resources | None = None  # what is reserved for it wherever it runs
    entry: JobId = JobId("")  # of the queue: the list that has started it, or its own id
    input: InputMark | None = None  # of a job that has checkpoints or has resumed: it has at least this much
    cancelled: tuple[int, float] | None = None  # the signal by which `omview kill` has told it to end, and its time
    detached: bool = False  # it was started so
    clock: RunTime | None = None
    ending: Ending | None = None
    output: str = ""  # the file that it was given for its output
    limits: tuple[tuple[int, int, int], ...] = ()  # as in `RunSpec`; only of a user's job in a system engine
    restarts: bool = False  # also when its node is silent
    leases: tuple[Lease, ...] = ()  # all terms under which a copy may run, oldest first
    late_writes: str = ""  # the warning about an old copy
    lost_part: str = ""  # as in `EndRecord`, and so is the next
    spoiled: str = ""
    restarted: dict[NodeId, float] = {}  # when it last began to restart in place of a copy on that node
    trapped: bool = False  # its calls on files are, although it may have no checkpoints
    replaced_in: JobId = JobId("")  # of a part whose node is said to be off: the list that runs its task again
    untold: tuple[Lease, ...] = ()  # revoked leases of which their runners have not heard yet
    errors: str = ""  # the file for its errors; with --output, "" if that is `output`
    needs_home: str = ""  # what it has returned home to do, as `HomeNeed.words`; nothing moves it unasked since
    appends_to_output: bool = True  # False: its start has emptied `output` and `errors`

    @property
    def own_outputs(self) -> tuple[str, ...]:
        """Its files of output that no other program is expected to write to."""
        names = () if self.appends_to_output else filter(None, (self.output, self.errors))
        return tuple(os.path.join(self.cwd, name) for name in names)

    def end_record(self, end: End, runner: str) -> EndRecord:
        """Return all that is recorded about the job's end, given the one in its journal."""
        record = EndRecord(end=end, runner=runner, lost_part=self.lost_part, spoiled=self.spoiled)
        if self.cancelled:
            return msgspec.structs.replace(record, told="cancel", signum=self.cancelled[0])
        return msgspec.structs.replace(record, told=self.ending.why) if self.ending else record

    @property
    def causes(self) -> Causes | None:
        """What of this decides the job's outcome, if anything."""
        cancelled, ending = self.cancelled[0] if self.cancelled else 0, self.ending.why if self.ending else None
        found = Causes(cancelled, ending, self.lost_part, self.spoiled)
        return None if found == Causes() else found

    def with_causes(self, causes: Causes | None, now: float) -> Meta:
        """Return it with what the job's former home has recorded.  The time to end in begins again."""
        causes = causes or Causes()
        return msgspec.structs.replace(
            self,
            cancelled=(causes.cancelled, now) if causes.cancelled else None,
            ending=Ending(causes.ending, now + GRACE_S) if causes.ending else None,
            lost_part=clean(causes.lost_part, 400),
            spoiled=clean(causes.spoiled, 400),
        )

    @property
    def timed_out(self) -> bool:
        """Whether the job was told to end because its time was used up."""
        return self.ending is not None and self.ending.why == "time"

    @property
    def task_of(self) -> JobId:
        """The queued list of tasks to which this job belongs, or ""."""
        return self.entry if self.entry != self.id else JobId("")


class PodFiles(msgspec.Struct, frozen=True):
    """A guest's shipped files (names in the store and paths in its pod), or the endpoint for home's files."""

    names: tuple[str, ...] = ()
    places: CopyMounts = CopyMounts()
    home: HomeDoor | None = None
    apart: tuple[str, ...] = ()  # scratch directories that are private to its pod


def new_job_id() -> JobId:
    """Return a new random job id."""
    return JobId(secrets.token_hex(16))


def valid_job_id(word: str) -> bool:
    """Return whether an untrusted string is a valid job id, and so safe to use in a path."""
    return _JOB_ID.fullmatch(word) is not None


class JournalFile:
    """A job's journal: two slots in a preallocated file, so that a torn write leaves one valid."""

    @bounded
    def __init__(self, path: Path) -> None:
        fresh = not path.exists()
        self.file = HeldFile(path)
        if fresh:
            write_all(self.file.fd, bytes(FILE_BYTES), 0)
            os.fsync(self.file.fd)
            sync_path(path.parent)
        self.journal: Journal | None = None
        self._sequence = 0
        self._slots = Slots()
        found = decode_file(os.pread(self.file.fd, FILE_BYTES, 0))
        if found is not None:
            slot, self._sequence, payload = found
            self._slots = Slots(slot)
            with contextlib.suppress(RemoteProtocolError):
                self.journal = unpack(payload, Journal)

    def write(self, journal: Journal) -> None:
        """Write the journal with one `pwrite`, sparing the last synced slot; raises OSError."""
        self._sequence += 1
        slot = encode_slot(self._sequence, pack(journal))
        if self.file.call(os.pwrite, slot, self._slots.next_offset()) != len(slot):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self.journal = journal

    def sync(self) -> None:
        """Flush the journal to disk (call this in a thread); raises OSError if that may have failed."""
        self.file.sync()
        self._slots.confirm()

    def close(self) -> None:
        """Close the file."""
        self.file.close()


class HomeStore:
    """Jobs whose home is here, on disk: one directory each."""

    def __init__(self, state: Path) -> None:
        self.root = state / "jobs"
        self.root.mkdir(mode=0o700, exist_ok=True)

    @bounded
    def directory(self, job: JobId) -> Path:
        """Return the job's directory, creating it if necessary."""
        path = self.root / job
        path.mkdir(mode=0o700, exist_ok=True)
        return path

    @bounded
    def save(self, meta: Meta, sync: bool = False) -> None:
        """Write a job's metadata.  Sync it if `sync` is set or the job must survive a power failure."""
        is_cut_short = bool(meta.cancelled or meta.ending or meta.lost_part)  # its end may come from another node
        sync = sync or meta.lasting or meta.checkpoints is not None or is_cut_short
        replace_file(self.directory(meta.id) / META, stored.encode(meta), sync=sync)

    def secure(self, job: JobId) -> None:
        """Put a job's metadata on the disk as it is now, if that works.  Blocks."""
        with contextlib.suppress(OSError):
            for path in (self.root / job / META, self.root / job, self.root):
                sync_path(path)

    def meta(self, job: JobId) -> Meta | None:
        """Return a job's metadata, or None if it cannot be read."""
        try:
            return stored.decode(upgrade((self.root / job / META).read_bytes(), lambda: self._own_status(job)), Meta)
        except OSError, stored.Unreadable:
            return None

    def _own_status(self, job: JobId) -> int:
        end = journal.end if (journal := self.journal(job)) else None
        return end.status if end and not end.cause and end.how not in (How.LOST, How.SUPERSEDED) else 0

    def journal(self, job: JobId) -> Journal | None:
        """Read a job's journal without syncing it; return None if there is none."""
        path = self.root / job / JOURNAL
        if not path.exists():
            return None
        with contextlib.suppress(OSError):
            file = JournalFile(path)
            file.close()
            return file.journal
        return None

    def load(self) -> Iterator[Meta]:
        """Yield the metadata of every stored job, skipping unreadable directories."""
        for path in sorted(self.root.iterdir()):
            meta = self.meta(JobId(path.name))
            if meta is not None and meta.id == path.name:
                yield meta

    @deferred
    def forget(self, job: JobId) -> None:
        """Remove an ended job with its kept output."""
        shutil.rmtree(self.root / job, ignore_errors=True)


class RecordStore:
    """The records of jobs that run on this node or are moving to it: one directory each, on tmpfs."""

    def __init__(self, runtime: Path, images: Path) -> None:
        self.root = runtime / "jobs"
        self.root.mkdir(mode=0o700, exist_ok=True)
        self.image_root = images
        # Copies of two files that this engine has written: each start of a job reads them a dozen times.
        self._networks: dict[JobId, NetworkOptions] = {}
        self._owners: dict[JobId, Account | None] = {}

    def directory(self, job: JobId, epoch: tuple[int, int]) -> Path:
        """Return the directory of one pod of a job: its socket and its lock."""
        path = self.root / job / f"{epoch[0]}.{epoch[1]}"
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
        return path

    def images(self, job: JobId, epoch: tuple[int, int]) -> Path:
        """Return the directory for a move's images.  It exists only while they do."""
        return self.image_root / f"{job}-{epoch[0]}.{epoch[1]}"

    def make_images(self, job: JobId, epoch: tuple[int, int]) -> Path:
        """Create the directory for the images of one move, just before they are written."""
        path = self.images(job, epoch)
        path.mkdir(mode=0o700, exist_ok=True)
        return path

    def put_away_images(self, job: JobId, epoch: tuple[int, int]) -> Path | None:
        """Rename a move's images at once.  The caller deletes the returned path, which takes 0.2 s per GiB."""
        path = self.images(job, epoch)
        gone = path.with_name(path.name + GONE)
        try:
            path.rename(gone)
        except FileNotFoundError:
            return None
        except OSError:
            return path
        return gone

    def whole_images(self, job: JobId) -> tuple[int, int] | None:
        """Return the epoch of the job's newest complete images, if any.  The relay state is written last."""
        return max(self._image_epochs(job, complete=True), default=None)

    def put_away_pieces(self, job: JobId) -> list[Path]:
        """Rename a job's incomplete images.  The caller deletes the returned paths."""
        return [path for epoch in self._image_epochs(job, complete=False) if (path := self.put_away_images(job, epoch))]

    def _image_epochs(self, job: JobId, complete: bool) -> list[tuple[int, int]]:
        paths = (path for path in self.image_root.glob(f"{job}-*") if (path / RELAY).exists() == complete)
        names = (path.name.rpartition("-")[2].partition(".") for path in paths)
        return [(int(a), int(b)) for a, _, b in names if a.isdecimal() and b.isdecimal()]

    def drop_pod(self, job: JobId, epoch: tuple[int, int]) -> None:
        """Delete a pod's directory, with its sockets and lock."""
        shutil.rmtree(self.root / job / f"{epoch[0]}.{epoch[1]}", ignore_errors=True)

    def drop_dead_pod(self, job: JobId, epoch: tuple[int, int]) -> None:
        """Delete a pod's directory, with its sockets and lock, unless its shim is alive."""
        if not is_alive(self.root / job / f"{epoch[0]}.{epoch[1]}"):
            self.drop_pod(job, epoch)

    def sweep_pods(self, job: JobId) -> None:
        """Remove what a job's dead pods left behind."""
        for path in (self.root / job).glob("*.*"):
            if path.is_dir() and not is_alive(path):
                shutil.rmtree(path, ignore_errors=True)

    def sweep_images(self, jobs: set[JobId]) -> None:
        """At the start of an engine: delete images of jobs that have no record here, and what was being deleted."""
        for path in self.image_root.iterdir():
            job, dash, _ = path.name.partition("-")
            if dash and (job not in jobs or path.name.endswith(GONE)):  # records may be stored here too
                shutil.rmtree(path, ignore_errors=True)

    def tidy(self) -> None:
        """At engine exit, remove empty directories from tmpfs.  Keep what the next engine needs."""
        for path in self.image_root.glob(f"{USER}-*"):
            shutil.rmtree(path, ignore_errors=True)
        with contextlib.suppress(OSError):
            self.root.rmdir()  # fails while pods remain, whose mask would vanish with the image directory
            if self.root.parent == self.image_root:
                (self.image_root / INCARNATION).unlink(missing_ok=True)
            self.image_root.rmdir()

    def write(self, record: Record) -> None:
        """Replace the job's record; no sync: it dies with the node, as its pod does."""
        _write_packed(self.root / record.job / RECORD, record)

    def write_network(self, job: JobId, network: NetworkOptions) -> None:
        """Store the job's network options for its pods on this node; raises OSError."""
        _write_packed(self.root / job / TIES, network)
        self._networks[job] = network

    def network(self, job: JobId) -> NetworkOptions:
        """Return the job's network options; the defaults if none were written."""
        return self._networks.get(job) or _read_packed(self.root / job / TIES, NetworkOptions, NetworkOptions())

    def write_shutdown(self, job: JobId, farewell: str) -> None:
        """Note that the job is told to end because this node goes down; raises OSError."""
        _write_packed(self.root / job / SHUTDOWN, farewell)

    def shutdown(self, job: JobId) -> str | None:
        """Return the words of `write_shutdown`, or None if the job was not told to end."""
        return _read_packed(self.root / job / SHUTDOWN, str, None)

    def write_parks(self, job: JobId, epoch: Epoch | None) -> None:
        """Note the move whose images home must have on its disk before the copy here is killed; raises OSError."""
        path = self.root / job / PARKS
        if epoch is None:
            path.unlink(missing_ok=True)
        else:
            replace_file(path, pack(epoch), sync=False)

    def parks(self, job: JobId) -> Epoch | None:
        """Return the move whose images home must have on its disk before the copy here is killed, if any."""
        found = _read_packed(self.root / job / PARKS, tuple[int, int], None)
        return Epoch(*found) if found else None

    def write_owner(self, job: JobId, account: Account | None) -> None:
        """Store the account that runs the job here; None is the engine's own.  Raises OSError."""
        path = self.root / job / OWNER
        if account is None:
            path.unlink(missing_ok=True)
        else:
            _write_packed(path, account)
        self._owners[job] = account

    def owner(self, job: JobId) -> Account | None:
        """Return the account that runs the job here, or None for the engine's own."""
        with contextlib.suppress(KeyError):
            return self._owners[job]
        return _read_packed(self.root / job / OWNER, Account, None)

    def user_directory(self, account: Account) -> Path:
        """Return the directory in which a user's pods share CRIU's kernel probe, until the next engine start."""
        return self.image_root / f"{USER}-{account.uid}"

    def write_about(self, job: JobId, about: About) -> None:
        """Store a guest's description; raises OSError."""
        _write_packed(self.root / job / ABOUT, about)

    def about(self, job: JobId) -> About:
        """Return a guest's description; empty if it cannot be read."""
        try:
            return unpack((self.root / job / ABOUT).read_bytes(), About)
        except OSError, RemoteProtocolError:
            return About()

    def note_causes(self, job: JobId, causes: Causes | None) -> None:
        """Keep them in a guest's description.  A full disk must not hold up the signal that they come with."""
        if (about := self.about(job)).causes != causes:
            with contextlib.suppress(OSError):
                self.write_about(job, msgspec.structs.replace(about, causes=causes))

    def write_gpus(self, job: JobId, gpus: tuple[str, ...]) -> None:
        """Store which GPUs are assigned to a job; raises OSError."""
        _write_packed(self.root / job / GPUS, gpus)

    def gpus(self, job: JobId) -> tuple[str, ...]:
        """Return the GPUs assigned to a job."""
        return _read_packed(self.root / job / GPUS, tuple[str, ...], ())

    def write_files(self, job: JobId, files: PodFiles) -> None:
        """Store which files were shipped with a guest, or remove the entry if there are none."""
        path = self.root / job / FILES
        if files.names or files.home or files.apart:
            _write_packed(path, files)
        else:
            path.unlink(missing_ok=True)

    def files(self, job: JobId) -> PodFiles:
        """Return the files that came along with a guest."""
        return _read_packed(self.root / job / FILES, PodFiles, PodFiles())

    def load(self) -> Iterator[Record]:
        """Yield every readable job record on this node."""
        for path in sorted(self.root.iterdir()):
            with contextlib.suppress(OSError, RemoteProtocolError):
                record = unpack((path / RECORD).read_bytes(), Record)
                if record.job == path.name:
                    yield record

    def drop(self, job: JobId) -> None:
        """Delete all of this node's records of a job that has ended or left."""
        self._networks.pop(job, None)
        self._owners.pop(job, None)
        shutil.rmtree(self.root / job, ignore_errors=True)


def _write_packed(path: Path, value: object) -> None:
    path.parent.mkdir(mode=0o700, exist_ok=True)
    replace_file(path, pack(value), sync=False)


def _read_packed[T, D](path: Path, kind: type[T], if_missing: D) -> T | D:
    try:
        return unpack(path.read_bytes(), kind)
    except FileNotFoundError:
        return if_missing


def volatile_directory(paths: Paths) -> Path:
    """Return where records are kept.  They describe pods, so no engine may find them on a disk after a reboot."""
    return paths.runtime if paths.single_use or is_tmpfs(paths.runtime) else paths.images


def incarnation(runtime: Path) -> str:
    """Return an id for this boot: the kernel's boot id plus a random string on tmpfs (lab hosts share a kernel)."""
    path = runtime / INCARNATION
    try:
        word = path.read_text()
    except FileNotFoundError:
        word = secrets.token_hex(8)
        path.write_text(word)
    return f"{procfs.boot_id()}/{word}"
