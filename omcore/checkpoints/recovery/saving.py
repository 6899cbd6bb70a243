"""Takes a checkpoint on the job's runner: dumps the job, resumes it at once, and packs the images while it runs."""

from __future__ import annotations

import asyncio
import contextlib
import os
import secrets
import shutil
import time
from collections import defaultdict
from collections.abc import AsyncIterator
from pathlib import Path
from typing import NamedTuple

from omcore.capture.temp_files.home_search import RUN, place_of
from omcore.checkpoints.recovery import archive, trial
from omcore.checkpoints.recovery.files import open_files
from omcore.checkpoints.recovery.files.open_files import Found, Saving
from omcore.checkpoints.recovery.keeper import Keeper
from omcore.checkpoints.recovery.owners import about_of, check_whose, needs_disk, new_images, stops
from omcore.checkpoints.recovery.slow_requests import Once
from omcore.checkpoints.recovery.store import StoredCheckpoint, open_archives
from omcore.common import faults
from omcore.errors import IN_A_MOMENT, TRANSIENT, CheckpointFailed, NotMovable, OmError
from omcore.files import scratch
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.home_view import needs_home
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.jobs.runner.source import DUMP_S
from omcore.moves.driver.node_checks import WALK_S
from omcore.moves.driver.preflight import Preflight
from omcore.pods.control.pod import Pod
from omcore.preflight.needs import Needs, copied_databases
from omcore.protocol.codec import pack, unpack
from omcore.protocol.frames import STREAMS
from omcore.protocol.messages import Base, Examine, Examined, Manifest, Serial, TakeCheckpoint
from omcore.runtime.context import Context
from omcore.runtime.handlers import Handlers
from omcore.shim.protocol import Scratch
from omcore.transfer import compression
from omcore.transfer.preallocation import SMALL, TAKE_S, Ballast
from omcore.types import JobId, NodeId, replace
from omcore.users.rules import ROOT
from omcore.users.run_as import UserRunner

MOST_NEEDED = 500  # files that keepers compare; CRIU compares all at the restart
AGE_SLACK_S = 1.0  # allows for the transit time of the request, which carries the job's age
SLOWEST_DISK = 2 << 20  # bytes a second
WALK_LOOK_S = 0.05
WHOLE_EVERY = 6  # checkpoints per full archive, so that a corrupted one is not relied on for long


class Cut(NamedTuple):
    """What is recorded when a job is frozen for a checkpoint: time, duration, stream offsets and open files."""

    at: float
    freeze_s: float
    taken: int
    acked: tuple[int, int, int]
    files: Found


class Images(NamedTuple):
    """The directory of a dump."""

    fd: int
    path: Path | None  # None if the pod provided the directory as a descriptor
    disk_bytes: int = 0  # expected there, if it is not in memory


class Saver:
    """Takes checkpoints of the jobs that run on this node, at the request of their homes."""

    def __init__(self, jobs: Jobs, preflight: Preflight, keeper: Keeper) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._preflight = preflight
        self._keeper = keeper
        self._once = Once(jobs.context)
        self._turns: dict[int, asyncio.Lock] = defaultdict(asyncio.Lock)  # one image per user in memory at a time
        self.closed = False

    def handlers(self) -> Handlers:
        return Handlers(nodes={TakeCheckpoint: lambda home, order: self._once(order, lambda: self._take(home, order))})

    async def _take(self, home: NodeId, order: TakeCheckpoint) -> Manifest:
        job, serial = order.by.job, (order.by.generation, order.number)
        since_ns = int((time.time() - about_of(order).age_s - AGE_SLACK_S) * 1e9)
        self._running(job, home)
        owner = self._jobs.permissions.as_user(self._jobs.records.owner(job))
        uid = owner.account.uid if owner.account else ROOT
        check_whose(self._jobs, order, uid)
        self._keeper.obey(home, order.by)
        if (entry := self._keeper.store.of(job).get(serial)) is not None:
            return entry.manifest
        async with self._turns[uid], self._keeper.filling(job, serial) as place:
            archive.need_room(place, 0, await self._keeper.room(owner))
            examined = await self._examine_between_walks(job, home)
            async with self._images(self._running(job, home)[1], owner, examined.rss_bytes) as images:
                manifest, at = await self._save(home, order, examined, images, owner, since_ns)
                about_of(manifest)
                manifest = replace(manifest, base=self._base(manifest, place))
                packing = archive.Packing(manifest, await self._keeper.room(owner))
                archives = open_archives(place, manifest, new=True)
                manifest = await owner.do(archive.write, packing, os.dup(images.fd), *archives)
            if manifest.base is None:
                await asyncio.to_thread((place / archive.BASE).unlink, True)
            faults.point("checkpoint.packed")
            if order.shown:
                manifest = replace(manifest, trial="passed")
            else:
                manifest = await trial.tried(self._jobs, owner, manifest, place, examined.rss_bytes)
            entry = StoredCheckpoint(
                manifest, at, await self._keeper.prospects.ever(StoredCheckpoint(manifest, at), home, owner)
            )
            await self._keeper.finish(home, order.by, entry)
        return manifest

    async def _examine_between_walks(self, job: JobId, home: NodeId) -> Examined:
        """Give `tar`, `rm -r` and the like a moment to end.

        They compare inode numbers, which a restart changes if it has to make their directories again.  Such a
        checkpoint could not be restored without the user.
        """
        until = self._context.now() + WALK_S
        while True:
            examined = await self._preflight.examine(Examine(job, "close"), home)
            compared = unpack(examined.needs, Needs).compared
            if self._context.now() >= until or not any(file.passing and not file.faint for file in compared):
                return examined
            await asyncio.sleep(WALK_LOOK_S)

    @contextlib.asynccontextmanager
    async def _images(self, pod: Pod, owner: UserRunner, size: int) -> AsyncIterator[Images]:
        """Provide a directory for one dump: the pod's fast one if possible, or on disk if memory is short."""
        disk_bytes = size if needs_disk(self._jobs, owner, size) else 0
        path, fd = None, -1 if disk_bytes else await _quick_images(pod, owner)
        try:
            if fd < 0:
                path = await new_images(self._jobs, owner, disk_bytes)
                fd = os.open(path, os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW)
            yield Images(fd, path, disk_bytes)
        finally:
            await asyncio.to_thread(_delete, Images(fd, path))

    def _base(self, new: Manifest, place: Path) -> Base | None:
        """Hard-link the last full archive into `place` as the base of an incremental one; None if it is unsuitable."""
        store = self._keeper.store
        if not (entries := store.of(new.job)):
            return None
        base = entries[max(entries)].manifest.whole
        fits = (
            base.zstd == new.zstd and base.serial[0] == new.serial[0] and new.serial[1] - base.serial[1] < WHOLE_EVERY
        )
        return base if fits and store.link_base(new.job, base, place) else None

    def _running(self, job: JobId, home: NodeId) -> tuple[LocalCopy, Pod]:
        copy, pod = self._jobs.copies.get(job), self._jobs.running_pod(job)
        if self.closed or not (copy and pod and copy.record and copy.record.resumed and copy.home() == home):
            raise NotMovable(f"It does not run on {self._context.info.name} just now.", "See: omview jobs")
        return copy, pod

    async def _save(
        self, home: NodeId, order: TakeCheckpoint, examined: Examined, images: Images, owner: UserRunner, since_ns: int
    ) -> tuple[Manifest, float]:
        job, records = order.by.job, self._jobs.records
        seen, over_home = records.files(job), await needs_home(self._jobs, job)
        copied = copied_databases(unpack(examined.needs, Needs), seen.apart)
        if fatal := next((check for check in (*examined.checks, *copied) if stops(self._jobs, check, owner)), None):
            raise NotMovable(f"{fatal.text}.", fatal.hint, code=fatal.error_code)
        if examined.rss_bytes > SMALL and not images.disk_bytes:
            await asyncio.to_thread(_warm_up, min(examined.rss_bytes, self._jobs.room() // 2), images.path is None)
        fate = await owner.do(open_files.connections, self._running(job, home)[1].root_pid)
        copy, pod = self._running(job, home)
        network, seen = records.network(job), records.files(job)
        tcp = "keep" if network.own_net else fate
        saving = Saving(pod.root_pid, seen.apart, self._context.config.checkpoint_files, not over_home, since_ns)
        saving = replace(saving, slack_ns=int(AGE_SLACK_S * 1e9))
        serial = order.by.generation, order.number
        own = images._replace(fd=os.dup(images.fd))  # the freeze may outlive this call
        # Not one of the engine's tasks: shutdown must wait for it, or the job would stay stopped.
        freezing = copy.checkpoint = asyncio.create_task(
            self._freeze(copy, pod, tcp, saving, images=own, owner=owner, serial=serial)
        )
        freezing.add_done_callback(lambda _: os.close(own.fd))
        cut = await asyncio.shield(freezing)
        if not over_home and await needs_home(self._jobs, job):
            raise NotMovable("It has just begun to use its home's files.", IN_A_MOMENT, code=TRANSIENT)
        files = cut.files
        listed = await owner.do(open_files.finish, files, os.dup(images.fd))
        manifest = Manifest(
            job=job,
            serial=serial,
            key=secrets.token_bytes(32),
            zstd=order.zstd and compression.known(),
            size_bytes=0,
            image_bytes=0,
            freeze_s=cut.freeze_s,
            about=order.about,
            ties=pack(network),
            needs=pack(lasting_needs(scratch.elsewhere(unpack(examined.needs, Needs), (*seen.apart, RUN)), files)),
            disk=home if over_home else self._context.me,
            volumes=files.volumes | ({"/": ""} if over_home else {}),
            working=files.working,
            apart=seen.apart,
            taken=cut.taken,
            acked=cut.acked,
            files=listed,
            queued=max(0, files.input_bytes - cut.taken),
        )
        return manifest, cut.at

    async def _freeze(
        self, copy: LocalCopy, pod: Pod, tcp: str, saving: Saving, images: Images, owner: UserRunner, serial: Serial
    ) -> Cut:
        record, at, began = copy.machine.held, time.time(), self._context.now()
        try:
            await pod.dump(images.path, disk_s(self._context, images.disk_bytes), tcp, scratch=Scratch())
            faults.point("checkpoint.frozen")
            taken, (out, err, tty) = pod.counters.taken, (pod.counters.acked.get(name, 0) for name in STREAMS)
            await copy.second_look.check(pod.root_pid)
            files = await owner.do(open_files.save, saving, os.dup(images.fd))
            files = replace(files, undo_log=await pod.record(serial, saving.most_bytes))
            if pod.phase != "frozen" or copy.record is None or copy.record.epoch != record.epoch:
                raise CheckpointFailed("A move that was rolled back resumed it too early.", "Try again.")
        except CheckpointFailed as error:
            self._jobs.criu_logs.note(copy.id, copy.home(), error)
            raise
        finally:
            if copy.pod is pod:
                await copy.let_go(record.pod, "frozen")
        return Cut(at, self._context.now() - began, taken, (out, err, tty), files)


async def _quick_images(pod: Pod, owner: UserRunner) -> int:
    try:
        fd = await pod.quick_images()
    except OmError, OSError:
        return -1
    if os.fstat(fd).st_gid == (owner.account.gid if owner.account else os.getegid()):
        return fd
    os.close(fd)  # it takes files only from the group that the pod was started with
    return -1


def _delete(images: Images) -> None:
    if images.fd >= 0:
        os.close(images.fd)
    if images.path is not None:
        shutil.rmtree(images.path, ignore_errors=True)


def _warm_up(size: int, huge: bool) -> None:
    """Have the host of a virtual machine provide the image's memory while the job still runs."""
    ballast = Ballast()
    ballast.take(size, TAKE_S, anyway=huge)
    ballast.drop()


def disk_s(context: Context, size: int) -> float:
    """Return how long CRIU may take for images of this size on a disk."""
    return DUMP_S * context.patience() + size / SLOWEST_DISK


def lasting_needs(needs: Needs, files: Found) -> Needs:
    """Reduce a job's needs to the paths that it used at the freeze and that a restart does not restore."""
    needed = tuple(file for file in needs.files if file.path in files.read)
    directories = tuple(path for path in files.working if not place_of(path))
    return replace(needs, files=needed[:MOST_NEEDED], directories=directories)
