"""Serves home's files to its jobs on other nodes, and chooses the file policy of a move."""

from __future__ import annotations

import asyncio
import contextlib
import os
import secrets
import stat
from functools import partial
from pathlib import Path

from omcore.capture.temp_files.home_search import place_of
from omcore.common import build
from omcore.common.file_server import bounded, deferred
from omcore.config import move_ports
from omcore.errors import PeerUnreachable, Refused
from omcore.files import scratch
from omcore.files.home_mount import LEASE
from omcore.files.missing import has_all
from omcore.files.places import home_memory, time_zone
from omcore.files.places.pipes import new_pipes
from omcore.files.service.server.kept_tmp import named_trees
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.ownership import check_leaves
from omcore.jobs.registry import Jobs
from omcore.moves.driver.file_servers import FileServers
from omcore.moves.driver.shared_disks import SharedDisks
from omcore.preflight.needs import NeededFile, Needs
from omcore.protocol.codec import unpack
from omcore.protocol.messages import Examined, Nothing, OfferHome
from omcore.types import Account, Actor, Files, HomeDoor, JobId, NodeId, PlaceTable, RunSpec, replace
from omcore.types.ids import policy_of

ASK_S, _REVIVE_S = 10.0, 5.0


def _revoke(lease: Path) -> None:
    """The server ends the grant within a second."""
    lease.unlink(missing_ok=True)


def _described(door: HomeDoor, uid: int) -> HomeDoor:
    """Add what a job has of its home without being served.  Blocks."""
    return replace(door, in_memory=home_memory.names_for(uid), time_zone=time_zone.local_zone())


class HomeFiles:
    """Manages the grants under which this home's jobs use its files from other nodes."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self.servers = FileServers(jobs)
        self.disks = SharedDisks(jobs)
        self._serving = False

    async def keep_serving(self) -> None:
        """Start the server again while a job has a grant: its view waits for that after a crash or a reboot."""
        if self._serving:
            return
        self._serving = True
        try:
            while await self._revive():  # noqa: ASYNC110  # its death makes no event
                await asyncio.sleep(_REVIVE_S)
        finally:
            self._serving = False

    async def _revive(self) -> bool:
        try:
            users = {grant.user for grant in (await self.servers.grants()).values()}
        except OSError:
            return True
        if self._jobs.going_down or not users:
            return False
        for user in users:
            self.servers.review_soon(user)
        return True

    @property
    def serving(self) -> bool:
        """Whether a job may have a grant."""
        return self._serving

    def has_leases(self, job: JobId) -> bool:
        """Return whether a job was given a grant that has not been withdrawn."""
        return bool(self._leases(job))

    def rooted(self, home: HomeJob) -> bool:
        """Return whether the job runs on another node and has a view of its home's files there."""
        return home.runner != self._context.me and bool(self._leases(home.id))

    def policy(self, home: HomeJob, dest: NodeId, files: Files | None) -> Files:
        """Return a move's `--files` policy; raises `Refused` if a job that mounts home's files would switch away."""
        wanted = policy_of(files or home.meta.files)
        if dest == self._context.me:
            return "check"
        if self.rooted(home) and wanted == "check":
            if files:
                text = f"{home.meta.name} works on the files of its home: it cannot run with other files."
                raise Refused(text, "Move it home first, or leave --files out.")
            return "auto"  # it keeps the places that it has
        return wanted

    def owner(self, home: HomeJob) -> tuple[Actor, Account | None]:
        """Return a job's owner, and the account under which their paths are looked at here."""
        actor = Actor(home.meta.uid, home.meta.user)
        return actor, self._jobs.permissions.account(actor, home.meta.gid if home.meta.gid >= 0 else None)

    async def offer(self, home: HomeJob, dest: NodeId, examined: Examined, table: PlaceTable) -> tuple[bytes, HomeDoor]:
        """Serve home's files to `dest`.  The move names the door by the returned token.  Raises `OmError`."""
        needs = unpack(examined.needs, Needs)
        served = tuple(file for file in needs.files if table.is_at_home(file.path))
        if home.runner != self._context.me:  # what it has open there must be what it will have open here
            asked = replace(needs, files=served, left_out=0)
            asked = scratch.on_node(asked, examined.table) if examined.table else asked
            if not await self._jobs.permissions.as_user(self.owner(home)[1]).do(has_all, asked):
                text = f"The files of {home.meta.name} on its current node differ from those at its home."
                raise Refused(text, "Move it home first.")
        token = secrets.token_bytes(16)
        lease = self._directory(home.id) / f"{LEASE}{token.hex()}"
        leaves_whole = home.runner == self._context.me and not home.meta.part_of  # a part leaves them to its job
        pipes = await self._pipes(home, served) if leaves_whole else ()
        endpoint = await self._grant(home, dest, lease, table, pipes)
        with contextlib.ExitStack() as unless_taken:
            unless_taken.callback(_revoke, lease)
            offer = OfferHome(home.id, token, endpoint, tuple(os.fsencode(file.path) for file in served))
            await self._context.ask(dest, offer, Nothing, ASK_S)
            unless_taken.pop_all()
        self._context.spawn(self.keep_serving())
        return token, endpoint

    async def _pipes(self, home: HomeJob, served: tuple[NeededFile, ...]) -> tuple[str, ...]:
        """Return the named pipes in temporary directories that a job takes for its own when it leaves."""
        opened = (file.path for file in served if stat.S_ISFIFO(max(file.mode, 0)) and place_of(file.path))
        owner = self._jobs.permissions.as_user(self.owner(home)[1])
        return (*opened, *await owner.do(new_pipes, self.began_ns(home)))

    def began_ns(self, home: HomeJob) -> int:
        """Return when a job began, or the job of which it is a part."""
        return int(self._jobs.ancestry(home)[-1].meta.started * 1e9)

    async def serve_start(self, job: JobId, runner: NodeId, spec: RunSpec) -> HomeDoor | None:
        """Return the door of a job that starts on `runner`; None if it gets nothing from here.  Raises `OmError`."""
        home = self._jobs.homes[job]
        name = self._context.cluster.name(runner)
        if no := self.disks.why_closed(runner):
            raise Refused(f"The job cannot start on {name}: {no.text}.", no.hint, code=no.error_code)
        if spec.files != "auto":
            return await self.serve(home, runner, PlaceTable()) if spec.files == "home" else None
        actor, account = self.owner(home)
        work = await self.disks.work_of(spec, account)
        try:
            placement = await self.disks.place(runner, work, actor, account)
        except PeerUnreachable as error:  # its caller would take that for a start that may have happened
            raise Refused(error.text, error.hint, code=error.code) from error
        if no := placement.refusal:
            raise Refused(f"The job cannot start on {name}: {no.text}.", no.hint, code=no.error_code)
        return await self.serve(home, runner, placement.table) if placement.table else None

    async def serve(self, home: HomeJob, runner: NodeId, table: PlaceTable) -> HomeDoor:
        """Serve home's files to a job that begins on `runner`, until it ends or leaves.  Raises `OmError`."""
        for no in await self._jobs.components.reachability.why_no_stream(runner):
            text = f"The job cannot start on {self._context.cluster.name(runner)}: {no.text}."
            raise Refused(text, no.hint, code=no.error_code)
        lease = self._directory(home.id) / f"{LEASE}{secrets.token_hex(16)}"
        endpoint = await self._grant(home, runner, lease, table)
        self._context.spawn(self.keep_serving())
        return endpoint

    async def _grant(
        self, home: HomeJob, node: NodeId, lease: Path, table: PlaceTable, pipes: tuple[str, ...] = ()
    ) -> HomeDoor:
        host, ports = self._context.cluster.host_towards(node), move_ports(self._context.config)
        build.check_files()
        check_leaves(self._jobs, home, node)
        server = self.servers.of_job(home.id)
        since = self.began_ns(home) if table.is_at_home("/tmp") else 0
        named = named_trees(home.meta.command, home.meta.cwd)
        grant = partial(server.grant, host=host, ports=ports, tmp_since_ns=since, tmp_named=named, pipes=pipes)
        try:
            door = await asyncio.to_thread(grant, home.id, home.epoch, node, lease)
            return await asyncio.to_thread(_described, replace(door, table=table), home.meta.uid)
        except OSError as error:
            raise Refused(f"Home's files cannot be served: {error.strerror}.", "Run there: omview doctor") from error

    def settle(self, home: HomeJob, dest: NodeId, token: bytes, ok: bool) -> None:
        """End the grants that a job no longer uses after a move."""
        if ok:
            self._close_others(home.id, token)
        elif token and not home.moving and home.runner != dest:  # else it may yet come to run there
            deferred(_revoke)(self._directory(home.id) / f"{LEASE}{token.hex()}")

    @deferred
    def _close_others(self, job: JobId, token: bytes) -> None:
        for lease in self._leases(job):
            if lease.name != f"{LEASE}{token.hex()}":
                _revoke(lease)

    @deferred
    def ended(self, job: JobId) -> None:
        """End all grants of a job that has ended."""
        for lease in self._leases(job):
            _revoke(lease)

    def _directory(self, job: JobId) -> Path:
        return self._jobs.homes_store.root / job

    @bounded
    def _leases(self, job: JobId) -> list[Path]:
        return list(self._directory(job).glob(f"{LEASE}*"))
