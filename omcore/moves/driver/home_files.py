"""Serves home's file system as the root of remote jobs, and chooses the file policy of a move."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from pathlib import Path

from omcore.common.file_server import bounded, deferred
from omcore.config import move_ports
from omcore.errors import Refused
from omcore.files.home_mount import LEASE, hidden, start_file_server, stop_file_server
from omcore.files.missing import find_lacking
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.ownership import check_policy
from omcore.jobs.registry import Jobs
from omcore.preflight.needs import Needs
from omcore.protocol.codec import unpack
from omcore.protocol.messages import Examined, Nothing, OfferHome
from omcore.types import Files, JobId, NodeId

ASK_S = 10.0


class HomeFiles:
    """Manages the file servers through which this home's jobs use its files from other nodes."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._context = jobs.context

    def rooted(self, home: HomeJob) -> bool:
        """Return whether the job runs on another node with its home's file system as its root."""
        return home.runner != self._context.me and bool(self._leases(home.id))

    def policy(self, home: HomeJob, dest: NodeId, files: Files | None) -> Files:
        """Return a move's `--files` policy; raises `Refused` if a job that mounts home's files would switch away."""
        wanted = files or home.meta.files
        check_policy(self._jobs, wanted)
        if dest == self._context.me:
            return "check" if wanted == "home" or self.rooted(home) else wanted
        if self.rooted(home):
            if files in ("check", "ship"):
                text = f"{home.meta.name} works on the files of its home: it cannot run with other files."
                raise Refused(text, "Move it home first, or leave --files out.")
            return "home"
        return wanted

    async def offer(self, home: HomeJob, dest: NodeId, examined: Examined) -> bytes:
        """Serve home's files to `dest`, and return the token by which the move names the server.  Raises `OmError`."""
        if home.runner != self._context.me and not self.rooted(home):
            # What it has open there must be what it will have open here.
            lacking = await asyncio.to_thread(find_lacking, unpack(examined.needs, Needs))
            if lacking.paths or any(check.fatal for check in lacking.checks):
                text = f"The files of {home.meta.name} on its current node differ from those at its home."
                raise Refused(text, "Move it home first.")
        token = secrets.token_bytes(16)
        lease = self._directory(home.id) / f"{LEASE}{token.hex()}"
        ports = move_ports(self._context.config)
        endpoint = await start_file_server(
            lease, self._context.cluster.host_towards(dest), ports, hidden(self._jobs.masks())
        )
        with contextlib.ExitStack() as unless_taken:
            unless_taken.callback(stop_file_server, lease)
            offer = OfferHome(home.id, token, endpoint)
            await self._context.ask(dest, offer, Nothing, ASK_S)
            unless_taken.pop_all()
        return token

    def settle(self, home: HomeJob, dest: NodeId, token: bytes, ok: bool) -> None:
        """Stop the file servers that a job no longer uses after a move."""
        if ok:
            self._close_others(home.id, token)
        elif token and not home.moving and home.runner != dest:  # else it may yet come to run there
            deferred(stop_file_server)(self._directory(home.id) / f"{LEASE}{token.hex()}")

    @deferred
    def _close_others(self, job: JobId, token: bytes) -> None:
        for lease in self._leases(job):
            if lease.name != f"{LEASE}{token.hex()}":
                stop_file_server(lease)

    @deferred
    def ended(self, job: JobId) -> None:
        """Stop all file servers of a job that has ended."""
        for lease in self._leases(job):
            stop_file_server(lease)

    def _directory(self, job: JobId) -> Path:
        return self._jobs.homes_store.root / job

    @bounded
    def _leases(self, job: JobId) -> list[Path]:
        return list(self._directory(job).glob(f"{LEASE}*"))
