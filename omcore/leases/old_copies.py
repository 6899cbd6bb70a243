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
from typing import Any

from omcore.capture.nfs.network_mounts import NetworkMounts
from omcore.common.text import clean
from omcore.errors import OmError
from omcore.handoff.records import How
from omcore.host.linux import procfs
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.leases.holder import Held
from omcore.protocol import requests
from omcore.protocol.messages import MOST_FILES, PATH_CHARS, Nothing, OldCopyKilled
from omcore.runtime.handlers import Handlers
from omcore.shim.lease import now_ns
from omcore.types import JobId, NodeId, replace
from omcore.types.leases import OldCopy

ASK_S, AGAIN_S, TRIES = 5.0, 1.0, 600


class OldCopies:
    """`discard` kills a copy without reporting an end.  `of_task` passes an old copy to its list, if that is here."""

    def __init__(
        self,
        jobs: Jobs,
        discard: Callable[[LocalCopy], Coroutine[Any, Any, None]],
        of_task: Callable[[OldCopy], Awaitable[None]],
    ) -> None:
        self._jobs, self._context, self._discard, self._of_task = jobs, jobs.context, discard, of_task

    def handlers(self) -> Handlers:
        return Handlers(nodes={OldCopyKilled: self._judge})

    # -- on the old copy's node

    def end(self, held: Held, copy: LocalCopy | None) -> None:
        """Kill an obsolete `copy`, or with None take note of one that is gone, and tell its home."""
        shim = copy.pod.shim_pid if copy and copy.pod else 0
        if not (held.is_served and not _has_network_mounts(shim)):  # else the home's file server has refused it
            files = _written(procfs.family(shim)[1:], NetworkMounts()) if shim else []
            named = (*(clean(path, PATH_CHARS) for path in files[:MOST_FILES]), *["…"] * (len(files) > MOST_FILES))
            news = OldCopyKilled(held.task_of or held.job, held.name, named, copy=held.job)
            self._context.spawn(self._tell(held.home, news, held.stands_since_ns() or now_ns()))
        if copy:
            copy.beginning, copy.machine.record = True, None  # at once, or its pod's death would count as its end
            self._context.cluster.event("ended", held.name, "its old copy was killed: it was lost, or has restarted")
            self._context.spawn(self._discard(copy))

    async def _tell(self, home: NodeId, news: OldCopyKilled, ran_until_ns: int) -> None:
        for _ in range(TRIES):
            with contextlib.suppress(OmError):
                still_s = max(0.0, (now_ns() - ran_until_ns) / 1e9)
                await self._context.ask(home, replace(news, still_s=still_s), Nothing, ASK_S)
                return
            await asyncio.sleep(AGAIN_S)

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
            restarted = home.meta.restarted.get(sender)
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
