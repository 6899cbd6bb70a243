"""Kills the old copy of a job that has restarted elsewhere, and tells its home what that copy may have written.

A copy on a machine that was paused runs again before it can learn of the restart.  And a freeze does not stop the
kernel: what the copy had written to a network file may reach the server only now.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import Awaitable, Callable, Coroutine
from pathlib import Path
from typing import Any

import msgspec

from omcore.capture.nfs.network_mounts import NetworkMounts
from omcore.common.stored import replace_file
from omcore.common.text import clean
from omcore.errors import OmError
from omcore.handoff.records import How
from omcore.host.linux import procfs
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.jobs.store import volatile_directory
from omcore.leases.holder import GuestLease
from omcore.protocol import requests
from omcore.protocol.codec import pack, unpack
from omcore.protocol.messages import MOST_FILES, PATH_CHARS, Nothing, OldCopyKilled
from omcore.runtime.handlers import Handlers
from omcore.shim.lease import now_ns
from omcore.types import JobId, NodeId, replace
from omcore.types.leases import OldCopy

ASK_S, AGAIN_S, TRIES = 5.0, 1.0, 600
REPORTS = "old_copies"  # a name with a dash would be taken for images


class Report(msgspec.Struct, frozen=True):
    """What a home has yet to hear.  It is stored, because the copy that it describes is gone by then."""

    home: NodeId
    news: OldCopyKilled
    ran_until_ns: int


class OldCopies:
    """`discard` kills a copy without reporting an end.  `of_task` passes an old copy to its list, if that is here."""

    def __init__(
        self,
        jobs: Jobs,
        discard: Callable[[LocalCopy], Coroutine[Any, Any, None]],
        of_task: Callable[[OldCopy], Awaitable[None]],
    ) -> None:
        self._jobs, self._context, self._discard, self._of_task = jobs, jobs.context, discard, of_task
        self._reports = volatile_directory(self._context.paths) / REPORTS

    def handlers(self) -> Handlers:
        return Handlers(nodes={OldCopyKilled: self._judge})

    # -- on the old copy's node

    def end(self, held: GuestLease, copy: LocalCopy | None) -> None:
        """Kill an obsolete `copy`, or with None take note of one that is gone, and tell its home."""
        self.report(held, copy)
        if copy:
            copy.beginning, copy.machine.record = True, None  # at once, or its pod's death would count as its end
            self._context.cluster.event("ended", held.name, "its old copy was killed: it was lost, or has restarted")
            self._context.spawn(self._discard(copy))

    def report(self, held: GuestLease | None, copy: LocalCopy | None) -> None:
        """Tell its home what an old copy may have written, if it had a lease.  Call this before it is killed."""
        shim = copy.pod.shim_pid if copy and copy.pod else 0
        if held is None or (held.is_served and not _has_network_mounts(shim)):  # home has refused all its writes
            return
        files = _written(procfs.family(shim)[1:], NetworkMounts()) if shim else []
        named = (*(clean(path, PATH_CHARS) for path in files[:MOST_FILES]), *["…"] * (len(files) > MOST_FILES))
        news = OldCopyKilled(held.task_of or held.job, held.name, named, copy=held.job)
        report = Report(held.home, news, held.stands_since_ns() or now_ns())
        path = self._reports / f"{held.job}-{held.lease.number}"
        with contextlib.suppress(OSError):  # this engine can tell it all the same
            self._reports.mkdir(mode=0o700, exist_ok=True)
            replace_file(path, pack(report), sync=False)
        self._context.spawn(self._tell(report, path))

    def recover(self) -> None:
        """Tell the homes what the previous engine could not."""
        for path in self._reports.glob("*"):
            with contextlib.suppress(OSError, OmError):
                self._context.spawn(self._tell(unpack(path.read_bytes(), Report), path))

    async def _tell(self, report: Report, path: Path) -> None:
        for _ in range(TRIES):
            with contextlib.suppress(OmError):
                still_s = max(0.0, (now_ns() - report.ran_until_ns) / 1e9)
                await self._context.ask(report.home, replace(report.news, still_s=still_s), Nothing, ASK_S)
                break
            await asyncio.sleep(AGAIN_S)
        with contextlib.suppress(OSError):
            path.unlink()  # noqa: ASYNC240  # on a tmpfs
            self._reports.rmdir()

    # -- at its home

    def tick(self) -> None:
        """Once a second, tell the lists of the parts that have outlived the word that their node was off."""
        for part in (home for home in self._jobs.homes.values() if home.meta.replaced_in):
            if part.end is None or (part.end.how in (How.EXITED, How.KILLED) and part.end.cause != "shutdown"):
                node, meta = self._context.cluster.name(part.runner), part.meta
                old = OldCopy(job=part.id, entry=meta.replaced_in, name=meta.name, node=node, ran_until=time.time())
                part.write_down(replace(meta, replaced_in=JobId("")))
                self._context.spawn(self._tell_list(old))

    async def _tell_list(self, old: OldCopy) -> None:
        for _ in range(TRIES):
            with contextlib.suppress(OmError):
                await self._of_task(old)
                self._context.changed()
                return
            await asyncio.sleep(AGAIN_S)

    async def _judge(self, sender: NodeId, news: OldCopyKilled) -> None:
        """Have the run that has replaced an old copy count as failed, if that copy may have written beside it."""
        old = OldCopy(
            job=news.copy or news.job,
            entry=news.job,
            name=clean(news.name, 64),
            node=self._context.cluster.name(sender),
            ran_until=0.0 if news.still_s is None else time.time() - news.still_s,
            files=tuple(clean(path, PATH_CHARS) for path in news.files),
        )
        if (home := self._jobs.homes.get(old.job)) is not None:
            old = replace(old, resumed=(restarted := home.meta.restarted.get(sender)))
            if text := clean(old.harm(restarted), 400):
                home.write_down(replace(home.meta, spoiled=text) if restarted else replace(home.meta, late_writes=text))
                home.terminal.tell(requests.Notice(text))
        await self._of_task(old)
        self._context.changed()


def _has_network_mounts(shim: int) -> bool:
    """Return whether a pod sees a disk of this node that other nodes share; for 0, whether any pod may have."""
    ours = NetworkMounts()
    shared = {mount.device for mount in procfs.mounts() if ours.kind_at(mount.point)}
    with contextlib.suppress(OSError):
        shared &= {mount.device for mount in procfs.mounts(shim or "self")}
    return bool(shared)


def _written(pids: list[int], mounts: NetworkMounts) -> list[str]:
    """Return the network files that these processes have open for writing, without contacting a server."""
    found = set()
    for pid in pids if mounts else ():
        with contextlib.suppress(OSError):
            for _, fd, path in procfs.descriptors([pid]):
                if mounts.kind_at(path) and procfs.parse_flags(procfs.read(pid, f"fdinfo/{fd}")) & os.O_ACCMODE:
                    found.add(path)
    return sorted(found)
