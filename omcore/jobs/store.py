"""Where jobs are written down: what a job is, its journal (on disk, at home) and its record (on tmpfs, where it runs).

A record dies with the node that it speaks of, since it lies on the same tmpfs as the pod's socket and the images; a
journal survives, since it alone says who owns the job.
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

from omcore.cluster.keys.private_files import sync_path
from omcore.cluster.protocol.codec import pack, unpack
from omcore.common import stored
from omcore.common.file_server import bounded, deferred
from omcore.common.stored import replace_file
from omcore.errors import RemoteProtocolError
from omcore.jobs.held_file import HeldFile
from omcore.jobs.info import About
from omcore.jobs.network_options import Ties
from omcore.moves.files.placement import Places
from omcore.moves.state_machine.journal import FILE_BYTES, Slots, decode_file, encode_slot
from omcore.moves.state_machine.records import NEVER, Epoch, Journal, Record
from omcore.pods.control.spawn import is_alive
from omcore.pods.shim.criu_images import RELAY
from omcore.types import Account, CheckpointPolicy, Files, HomeDoor, JobId, JobWishes, Resources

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
INCARNATION = "incarnation"
GONE = ".gone"
_JOB_ID = re.compile("[0-9a-f]{32}")


class Meta(msgspec.Struct, frozen=True):
    """What a job is, for people and for starting its terminal again; written at its home."""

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
    floor: tuple[int, int] = NEVER  # the streams were taken back to where this epoch begins
    ties: Ties = msgspec.field(default_factory=Ties)
    files: Files = "check"
    wishes: JobWishes = JobWishes()
    self_moves: tuple[float, ...] = ()  # when it was moved by itself lately, seconds since 1970
    cpu_s: float = 0.0  # CPU time that it used on the nodes it has left
    gid: int = -1  # of an owner whom the user database does not know
    began: tuple[int, int, int] = (0, 0, 0)  # where in its streams this node began to keep them
    vault: str = ""  # the lost job whose parked images it began with
    part_of: JobId = JobId("")  # it was a process of that job, and its deputy there has its PID
    lent: tuple[str, int] = ("", 0)  # the node that sent it away as it was emptied, and `moves` just after that
    deputy: int = 0  # of a part: that PID
    checkpoints: CheckpointPolicy | None = None
    batch: bool = False  # a line of `omview run --each`
    lasting: bool = False  # it was queued or suspended, so it must outlive a power failure
    known_as: JobId = JobId("")  # of a part that was saved and resumed: the id that its deputy has for it
    request: Resources | None = None  # what is reserved for it wherever it runs
    entry: JobId = JobId("")  # of the queue: the list that has started it, or its own id

    @property
    def task_of(self) -> JobId:
        """The list of which it is a task, or ""."""
        return self.entry if self.entry != self.id else JobId("")


class PodFiles(msgspec.Struct, frozen=True):
    """Files that came along with a guest: their names in the store, and where they are in its pod; or home's door."""

    names: tuple[str, ...] = ()
    places: Places = Places()
    home: HomeDoor | None = None
    apart: tuple[str, ...] = ()  # places for scratch files that its pod has for itself


def new_job_id() -> JobId:
    """A fresh name for a job."""
    return JobId(secrets.token_hex(16))


def valid_job_id(word: str) -> bool:
    """Whether a word from outside can be a job's id; it becomes part of a path."""
    return _JOB_ID.fullmatch(word) is not None


class JournalFile:
    """Two slots in one preallocated file; a torn write leaves the other slot valid (HANDOFF section 3)."""

    @bounded
    def __init__(self, path: Path) -> None:
        fresh = not path.exists()
        self.file = HeldFile(path)
        if fresh:
            os.pwrite(self.file.fd, bytes(FILE_BYTES), 0)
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
        """One `pwrite` into the slot that is not the last synced one; raises OSError."""
        self._sequence += 1
        slot = encode_slot(self._sequence, pack(journal))
        if self.file.call(os.pwrite, slot, self._slots.next_offset()) != len(slot):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self.journal = journal

    def sync(self) -> None:
        """Wait until the disk has what was written (call it in a thread); raises OSError when that is not certain."""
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
        """The job's directory, made if it is new."""
        path = self.root / job
        path.mkdir(mode=0o700, exist_ok=True)
        return path

    @bounded
    def save(self, meta: Meta, sync: bool = False) -> None:
        """Write what the job is; wait for the disk with `sync`, and for a job that shall outlive a power failure."""
        sync = sync or meta.lasting or meta.checkpoints is not None
        replace_file(self.directory(meta.id) / META, stored.encode(meta), sync=sync)

    def meta(self, job: JobId) -> Meta | None:
        """What is written of a job, where it can be read."""
        try:
            return stored.decode((self.root / job / META).read_bytes(), Meta)
        except (OSError, stored.Unreadable):
            return None

    def journal(self, job: JobId) -> Journal | None:
        """The journal of a job as it is on the disk, not synced; None: there is none."""
        path = self.root / job / JOURNAL
        if not path.exists():
            return None
        with contextlib.suppress(OSError):
            file = JournalFile(path)
            file.close()
            return file.journal
        return None

    def load(self) -> Iterator[Meta]:
        """Every job written down; directories without a readable meta are left alone."""
        for path in sorted(self.root.iterdir()):
            meta = self.meta(JobId(path.name))
            if meta is not None and meta.id == path.name:
                yield meta

    @deferred
    def forget(self, job: JobId) -> None:
        """Remove an ended job with its kept output."""
        shutil.rmtree(self.root / job, ignore_errors=True)


class RecordStore:
    """What this node holds, on tmpfs: one directory for each job that runs here or is on its way."""

    def __init__(self, runtime: Path, images: Path) -> None:
        self.root = runtime / "jobs"
        self.root.mkdir(mode=0o700, exist_ok=True)
        self.image_root = images

    def directory(self, job: JobId, epoch: tuple[int, int]) -> Path:
        """The directory of one pod of a job: its socket and its lock."""
        path = self.root / job / f"{epoch[0]}.{epoch[1]}"
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
        return path

    def images(self, job: JobId, epoch: tuple[int, int]) -> Path:
        """Where the images of one move lie; the directory is there only if they are."""
        return self.image_root / f"{job}-{epoch[0]}.{epoch[1]}"

    def make_images(self, job: JobId, epoch: tuple[int, int]) -> Path:
        """Create the directory for the images of one move, just before they are written."""
        path = self.images(job, epoch)
        path.mkdir(mode=0o700, exist_ok=True)
        return path

    def put_away_images(self, job: JobId, epoch: tuple[int, int]) -> Path | None:
        """Take the images of one move out of sight at once; who asks deletes what is returned, 0.2 s a GiB."""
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
        """Epoch of the newest whole images of this job here: those with the relay state, which is written last.

        None: there are none.
        """
        whole = (path for path in self.image_root.glob(f"{job}-*") if (path / RELAY).exists())
        names = (path.name.rpartition("-")[2].partition(".") for path in whole)
        return max(((int(a), int(b)) for a, _, b in names if a.isdecimal() and b.isdecimal()), default=None)

    def put_away_pieces(self, job: JobId) -> list[Path]:
        """Take images that are not whole out of sight; who asks deletes what is returned."""
        pieces = [path for path in self.image_root.glob(f"{job}-*") if not (path / RELAY).exists()]
        gone = []
        for path in pieces:
            _, _, name = path.name.rpartition("-")
            generation, _, number = name.partition(".")
            if generation.isdecimal() and number.isdecimal():
                gone += [away for away in [self.put_away_images(job, (int(generation), int(number)))] if away]
        return gone

    def drop_pod(self, job: JobId, epoch: tuple[int, int]) -> None:
        """Forget one pod's socket and lock."""
        shutil.rmtree(self.root / job / f"{epoch[0]}.{epoch[1]}", ignore_errors=True)

    def drop_dead_pod(self, job: JobId, epoch: tuple[int, int]) -> None:
        """Forget one pod's socket and lock, unless it lives."""
        if not is_alive(self.root / job / f"{epoch[0]}.{epoch[1]}"):
            self.drop_pod(job, epoch)

    def sweep_pods(self, job: JobId) -> None:
        """When an engine takes a job up: what dead pods left behind goes."""
        for path in (self.root / job).glob("*.*"):
            if path.is_dir() and not is_alive(path):
                shutil.rmtree(path, ignore_errors=True)

    def sweep_images(self, jobs: set[JobId]) -> None:
        """At the start of an engine: delete images of jobs that have no record here, and what was being deleted."""
        for path in self.image_root.iterdir():
            job, dash, _ = path.name.partition("-")
            if dash and (job not in jobs or path.name.endswith(GONE)):  # records may lie here, too
                shutil.rmtree(path, ignore_errors=True)

    def tidy(self) -> None:
        """At the end of an engine: what lies empty in memory goes; what waits for the next engine stays."""
        with contextlib.suppress(OSError):
            self.root.rmdir()
            if self.root.parent == self.image_root:
                (self.image_root / INCARNATION).unlink(missing_ok=True)
        for path in self.image_root.glob(f"{USER}-*"):
            shutil.rmtree(path, ignore_errors=True)
        with contextlib.suppress(OSError):
            self.image_root.rmdir()

    def write(self, record: Record) -> None:
        """Replace the job's record; no sync: it dies with the node, as its pod does."""
        directory = self.root / record.job
        directory.mkdir(mode=0o700, exist_ok=True)
        replace_file(directory / RECORD, pack(record), sync=False)

    def write_ties(self, job: JobId, ties: Ties) -> None:
        """Note for the job's pods here how it is tied to the network; raises OSError."""
        directory = self.root / job
        directory.mkdir(mode=0o700, exist_ok=True)
        replace_file(directory / TIES, pack(ties), sync=False)

    def ties(self, job: JobId) -> Ties:
        """Return the job's network options; the defaults if none were written."""
        try:
            return unpack((self.root / job / TIES).read_bytes(), Ties)
        except FileNotFoundError:
            return Ties()

    def write_parks(self, job: JobId, epoch: Epoch | None) -> None:
        """Note the move whose images home must have on its disk before the copy here is killed; raises OSError."""
        path = self.root / job / PARKS
        if epoch is None:
            path.unlink(missing_ok=True)
        else:
            replace_file(path, pack(epoch), sync=False)

    def parks(self, job: JobId) -> Epoch | None:
        """Return the move whose images are to be parked at home, if any."""
        try:
            return Epoch(*unpack((self.root / job / PARKS).read_bytes(), tuple[int, int]))
        except FileNotFoundError:
            return None

    def write_owner(self, job: JobId, account: Account | None) -> None:
        """Note as whom the job runs here; None: as the engine itself.  Raises OSError."""
        path = self.root / job / OWNER
        if account is None:
            path.unlink(missing_ok=True)
        else:
            path.parent.mkdir(mode=0o700, exist_ok=True)
            replace_file(path, pack(account), sync=False)

    def owner(self, job: JobId) -> Account | None:
        """As whom it runs here."""
        try:
            return unpack((self.root / job / OWNER).read_bytes(), Account)
        except FileNotFoundError:
            return None

    def user_directory(self, account: Account) -> Path:
        """Where a user's pods share what CRIU found out; gone with the engine's next start."""
        return self.image_root / f"{USER}-{account.uid}"

    def write_about(self, job: JobId, about: About) -> None:
        """Note what a guest is; raises OSError."""
        directory = self.root / job
        directory.mkdir(mode=0o700, exist_ok=True)
        replace_file(directory / ABOUT, pack(about), sync=False)

    def about(self, job: JobId) -> About:
        """Return what a guest's home told of it; empty if that cannot be read."""
        try:
            return unpack((self.root / job / ABOUT).read_bytes(), About)
        except (OSError, RemoteProtocolError):
            return About()

    def write_gpus(self, job: JobId, gpus: tuple[str, ...]) -> None:
        """Note which cards a job has got; raises OSError."""
        (self.root / job).mkdir(mode=0o700, exist_ok=True)
        replace_file(self.root / job / GPUS, pack(gpus), sync=False)

    def gpus(self, job: JobId) -> tuple[str, ...]:
        """Return the cards of a job."""
        try:
            return unpack((self.root / job / GPUS).read_bytes(), tuple[str, ...])
        except FileNotFoundError:
            return ()

    def write_files(self, job: JobId, files: PodFiles) -> None:
        """Note what came along with a guest; a guest that brought nothing has no note."""
        path = self.root / job / FILES
        if files.names or files.home or files.apart:
            path.parent.mkdir(mode=0o700, exist_ok=True)
            replace_file(path, pack(files), sync=False)
        else:
            path.unlink(missing_ok=True)

    def files(self, job: JobId) -> PodFiles:
        """Return the files that came along with a guest."""
        try:
            return unpack((self.root / job / FILES).read_bytes(), PodFiles)
        except FileNotFoundError:
            return PodFiles()

    def load(self) -> Iterator[Record]:
        """Every record here."""
        for path in sorted(self.root.iterdir()):
            with contextlib.suppress(OSError, RemoteProtocolError):
                record = unpack((path / RECORD).read_bytes(), Record)
                if record.job == path.name:
                    yield record

    def drop(self, job: JobId) -> None:
        """Forget a job that has left for good."""
        shutil.rmtree(self.root / job, ignore_errors=True)


def incarnation(runtime: Path) -> str:
    """This run of this node: the kernel's boot and a random word on tmpfs (lab hosts share a kernel)."""
    path = runtime / INCARNATION
    try:
        word = path.read_text()
    except FileNotFoundError:
        word = secrets.token_hex(8)
        path.write_text(word)
    boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    return f"{boot}/{word}"
