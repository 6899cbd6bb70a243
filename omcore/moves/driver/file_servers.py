"""The file servers of this home: one for each user who has a job elsewhere."""

from __future__ import annotations

import asyncio
import contextlib
import os
from pathlib import Path

import msgspec

from omcore.errors import Refused
from omcore.files.home_mount import LEASE, file_server, served_users
from omcore.files.service.control import FileServer
from omcore.files.service.server_calls import Grant
from omcore.handoff.records import Epoch
from omcore.jobs.ownership import account_for
from omcore.jobs.registry import Jobs
from omcore.jobs.store import valid_job_id
from omcore.types import Account, Actor, JobId, NodeId
from omcore.users import accounts
from omcore.users.rules import ROOT

_NO_GROUP = 65534


class Given(msgspec.Struct, frozen=True):
    """A grant, and the user whose server has it; None is the engine's."""

    user: int | None
    grant: Grant


class FileServers:
    """Finds the server of a job or a user.  Users can stop their own, so no call waits for another user's."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs, self._context = jobs, jobs.context
        self._reviewing: set[int | None] = set()

    def of_job(self, job: JobId) -> FileServer:
        """Return the server of a job's owner, which starts under the limits of that job."""
        meta = self._jobs.homes[job].meta
        if self._user_of(job) is None:
            return self._server(None)
        try:
            return self._server(account_for(self._jobs, self._context.me, Actor(meta.uid, meta.user), job))
        except Refused:  # the user was deleted, and their jobs must still be fenced
            return self._server(Account(meta.uid, _NO_GROUP))

    def _of_user(self, user: int | None) -> FileServer:
        if user is None:
            return self._server(None)
        for job, home in self._jobs.homes.items():
            if home.meta.uid == user and home.end is None:
                return self.of_job(job)
        return self._server(accounts.account_of(user, _NO_GROUP))

    def _user_of(self, job: JobId) -> int | None:
        uid = self._jobs.homes[job].meta.uid
        return uid if self._jobs.permissions.system and uid != ROOT else None

    def _server(self, owner: Account | None) -> FileServer:
        return file_server(self._context.paths, self._jobs.masks(), owner)

    def _stored(self, user: int | None) -> dict[str, Grant]:
        return self._server(None if user is None else Account(user, _NO_GROUP)).grants()

    def _users(self) -> list[int | None]:
        return [None, *served_users(self._context.paths)]

    async def grants(self) -> dict[tuple[int | None, str], Given]:
        """Return the grants of all servers, by user and name.  Raises OSError if the engine's own cannot be read."""

        def read() -> dict[tuple[int | None, str], Given]:
            found: dict[tuple[int | None, str], Given] = {}
            for user in self._users():
                with contextlib.suppress(*(() if user is None else (OSError,))):
                    found |= {(user, name): Given(user, grant) for name, grant in self._stored(user).items()}
            return found

        return await asyncio.to_thread(read)

    async def ended(self, asked: dict[JobId, str]) -> tuple[JobId, ...]:
        """Return the jobs whose grants of these names have ended."""
        users = {job: self._user_of(job) for job in asked if job in self._jobs.homes}

        def has_ended(job: JobId) -> bool:
            try:
                grant = self._stored(users.get(job)).get(asked[job])
            except OSError:
                return False
            return grant is None or (lease := self._lease_of(grant)) is None or not os.path.exists(lease)

        return await asyncio.to_thread(lambda: tuple(filter(has_ended, asked)))

    def _lease_of(self, grant: Grant) -> Path | None:
        """A user's process has written the grant, so root's engine takes no path from it."""
        name = Path(grant.lease).name
        is_lease = valid_job_id(grant.job) and name.startswith(LEASE)
        return self._jobs.homes_store.root / grant.job / name if is_lease else None

    async def end(self, given: Given) -> None:
        """End a grant soon; raises OSError."""
        await self._revoke(given)
        self.review_soon(given.user)

    async def _revoke(self, given: Given) -> None:
        job, lease = JobId(given.grant.job), self._lease_of(given.grant)
        if lease is not None and (job not in self._jobs.homes or self._user_of(job) == given.user):
            await asyncio.to_thread(lease.unlink, missing_ok=True)

    def review_soon(self, user: int | None) -> None:
        """Have a user's server end the grants without leases, and start it if it is dead."""

        async def review() -> None:
            try:
                with contextlib.suppress(OSError):
                    await asyncio.to_thread(self._of_user(user).review)
            finally:
                self._reviewing.discard(user)

        if user not in self._reviewing:
            self._reviewing.add(user)
            self._context.spawn(review())

    async def fence(self, job: JobId, epoch: Epoch) -> None:
        """Refuse a job's copies up to this epoch for good; raises OSError."""
        await asyncio.to_thread(self.of_job(job).fence, job, epoch)

    async def fence_node(self, job: JobId, node: NodeId | None) -> None:
        """End the grants that a job has on one node before returning; raises OSError."""
        server, user = self.of_job(job), self._user_of(job)
        for grant in (await asyncio.to_thread(server.grants)).values():
            if (grant.job, grant.node) == (job, node):
                await self._revoke(Given(user, grant))
        await asyncio.to_thread(server.review)

    async def unkept(self) -> dict[JobId, str]:
        """Return the jobs for which a reboot would erase something in /tmp, each with such a path; raises OSError."""
        grants = [given for given in (await self.grants()).values() if given.grant.tmp_since_ns]
        users = {given.user for given in grants}
        paths = {user: await asyncio.to_thread(self._of_user(user).unkept) for user in users}
        return {JobId(given.grant.job): paths[given.user] for given in grants if paths[given.user]}

    async def has_erased_tmp(self, job: JobId) -> bool:
        """Return whether a reboot may have erased any of the files that a job elsewhere has in /tmp."""
        try:
            grants = await asyncio.to_thread(self._stored, self._user_of(job))
        except OSError:
            return False
        return any(grant.job == job and grant.tmp_erased for grant in grants.values())

    async def stop(self) -> None:
        """Have all servers put their changes on the disk and exit."""
        stopping = [asyncio.to_thread(self._of_user(user).stop) for user in await asyncio.to_thread(self._users)]
        await asyncio.gather(*stopping, return_exceptions=True)
