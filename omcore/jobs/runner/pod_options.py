"""The options for a job's pods on this node: limits, its owner's directories and shipped files."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import hashlib
import os
from collections.abc import Coroutine
from pathlib import Path
from typing import Any

from omcore.errors import OmError, PodError
from omcore.files import scratch
from omcore.files.home_mount import CALLS, cache_share, users_calls
from omcore.files.service.control import NodeView
from omcore.handoff.records import Epoch
from omcore.jobs.context import JobContext
from omcore.jobs.runner.home_view import view_for
from omcore.pods.control import guest_limits
from omcore.pods.control.pod import Pod
from omcore.pods.control.spawn import PodSpec
from omcore.shim.protocol import TapSpec
from omcore.types import Account, HomeDoor, JobId, NodeId

_VIEWS = JobId("views")  # they count like one more pod of their user
_SPOOL_PLACES = ("/var/tmp", "/tmp")
_LOCAL = ("ext2", "ext3", "ext4", "xfs", "btrfs", "zfs", "f2fs", "bcachefs", "overlay", "tmpfs")


class PodOptions:
    """Builds the `PodSpec` for a job's pods on this node."""

    def __init__(self, jobs: JobContext, job: JobId) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._id = job
        self.detached = False  # known at its start; after a move its description tells
        self._unconfined: set[Epoch] = set()  # pods that this engine has put into no cgroup
        self._disk_tag = hashlib.sha256(jobs.incarnation).hexdigest()[:8]

    async def spec(self, epoch: Epoch, home: NodeId | None, tap: TapSpec | None) -> PodSpec:
        """Return the specification for the pod of this epoch; raises `PodError`."""
        records = self._jobs.records
        files, account = records.files(self._id), records.owner(self._id)
        calls = users_calls(self._context.paths) if self._jobs.permissions.system else self._context.paths.runtime
        return PodSpec(
            job=self._id,
            directory=records.directory(self._id, epoch),
            criu=self._jobs.criu,
            kdat=await self._kdat(account),
            masks=self._jobs.masks(),
            own_net=records.network(self._id).own_net,
            store=self._jobs.store_of(account),
            files=files.places,
            home=files.home,
            view=await self._view(files.home) if files.home else None,
            call_back=(str(calls / CALLS), home is not None and self._jobs.ways.to(home).closed),
            apart=files.apart,
            disk_tag=self._disk_tag,
            away=home != self._context.me,
            account=account,
            helper=self._jobs.permissions.helper,
            tap=tap,
            processor=self._context.info.processor,
            spool=spool_place() if self.detached or records.about(self._id).detached else "",
        )

    async def _view(self, door: HomeDoor) -> NodeView:
        view = view_for(self._jobs, self._id, door)
        if view.task.owner is None:
            return view
        try:
            return await asyncio.to_thread(cache_share, view, self._context.config.user_share)
        except OSError as error:
            raise PodError(f"home's files cannot be cached: {error.strerror}", "Run there: omview doctor") from error

    async def confine(self, epoch: Epoch, home: NodeId | None, shim: int) -> None:
        """Put the empty pod of a guest into the cgroups that limit its tasks, memory and CPU; raises PodError."""
        config, user = self._context.config, self.user()
        door = self._jobs.records.files(self._id).home
        view = view_for(self._jobs, self._id, door) if door else None

        def enter() -> None:
            if user is not None:
                guest_limits.share_cores(self._id, epoch, user, shim)
                if view is not None:
                    with contextlib.suppress(OSError):  # its death is the watch's business
                        guest_limits.share_cores(_VIEWS, Epoch(0, 0), user, view.pid())
            guest_limits.confine(self._id, epoch, config.guest_tasks, config.guest_memory, user, shim)

        if home != self._context.me and (user is not None or config.guest_tasks or config.guest_memory):
            self._unconfined.discard(epoch)
            await asyncio.to_thread(enter)
        else:
            self._unconfined.add(epoch)

    def remove_cgroups(self, epoch: Epoch) -> None:
        """Remove a dead pod's cgroups.  The search takes milliseconds, and is skipped if it certainly has none."""
        if epoch not in self._unconfined:
            guest_limits.lift(self._id, epoch)
        self._unconfined.discard(epoch)

    def sweep_disk(self) -> Coroutine[Any, Any, None]:
        """Return the work of deleting the private /tmp of its dead pods.  Call it while the job has its records."""
        records = self._jobs.records
        apart, account = records.files(self._id).apart, records.owner(self._id)

        async def sweep() -> None:
            if apart:
                with contextlib.suppress(OmError, OSError):  # the end of the user's next guest tries again
                    await self._jobs.permissions.as_user(account).do(scratch.sweep, self._disk_tag)

        return sweep()

    async def _kdat(self, account: Account | None) -> Path:
        """Return the path of CRIU's kernel probe cache.  Each user has their own, and trusts no other."""
        if account is None:
            return self._context.paths.runtime / "criu.kdat"
        directory = self._jobs.records.user_directory(account)
        if not directory.is_dir():
            with contextlib.suppress(FileExistsError):
                await asyncio.to_thread(self._jobs.permissions.directory, account, str(directory))
        return directory / "criu.kdat"

    async def probe(self, pod: Pod, kdat: Path | None) -> None:
        """Have a new pod run CRIU's kernel probe, unless that is cached.

        Otherwise the probe would be part of a freeze, and would fail in the live /tmp of a worker.
        """
        async with self._jobs.probing[kdat]:
            if kdat is None or (kdat in self._jobs.probed and os.access(kdat, os.F_OK)):
                return
            with contextlib.suppress(PodError):  # it was killed, and the next pod tries again
                await pod.probe()
            self._jobs.probed.add(kdat)

    def tie_to_owner(self, pod: Pod) -> None:
        """Charge a pod's messages to its user's CPU share, and kill it as that user if the engine may not."""
        account = self._jobs.records.owner(self._id)
        if account is not None:
            pod.link.cpu_share = self._context.cpu.of(account.uid)
            pod.link.on_forbidden = lambda pidfd: self._jobs.permissions.kill(account, pidfd)

    def user(self) -> int | None:
        """Return the uid of the job's owner on a system engine, otherwise None."""
        account = self._jobs.records.owner(self._id)
        return account.uid if account else None

    async def images(self, epoch: Epoch) -> Path:
        """Create a directory for a move's images that belongs to the job's owner; raises OSError."""
        self._jobs.ensure_images()
        account = self._jobs.records.owner(self._id)
        if account is None:
            return self._jobs.records.make_images(self._id, epoch)
        path = self._jobs.records.images(self._id, epoch)
        with contextlib.suppress(FileExistsError):
            await asyncio.to_thread(self._jobs.permissions.directory, account, str(path))
        return path


@functools.cache
def spool_place() -> str:
    """Return a directory for spooled output (`omcore/shim/spool.py`) that no file server can stall, or ""."""
    mounts = (line.split() for line in Path("/proc/self/mounts").read_text(errors="replace").splitlines())
    kinds = {Path(words[1]): words[2] for words in mounts}
    for place in map(Path, _SPOOL_PLACES):
        kind = next((kinds[one] for one in (place, *place.parents) if one in kinds), "")
        if kind in _LOCAL and not place.is_symlink() and place.is_dir():
            return str(place)
    return ""
