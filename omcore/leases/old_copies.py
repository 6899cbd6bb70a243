"""Kills the frozen copy of a job that has restarted elsewhere, and warns its owner about late writes.

A freeze does not stop the kernel: what the copy had written to a network file may reach the server only now.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Awaitable, Callable

from omcore.capture.nfs.network_mounts import NetworkMounts
from omcore.common.text import clean
from omcore.errors import OmError
from omcore.host.linux import procfs
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.protocol.messages import MOST_FILES, PATH_CHARS, Nothing, OldCopyKilled
from omcore.runtime.handlers import Handlers
from omcore.types import JobId, NodeId

ASK_S = 20.0


class OldCopies:
    """`discard` kills a copy without reporting an end.  `remark` adds a text to a job or list of this home."""

    def __init__(
        self,
        jobs: Jobs,
        discard: Callable[[LocalCopy], Awaitable[None]],
        remark: Callable[[JobId, str], Awaitable[None]],
    ) -> None:
        self._jobs, self._context, self._discard, self._remark = jobs, jobs.context, discard, remark

    def handlers(self) -> Handlers:
        return Handlers(nodes={OldCopyKilled: self._warn})

    def kill(self, copy: LocalCopy, home: NodeId) -> None:
        """Kill an obsolete copy, and tell its home which network files it had open for writing."""
        about = self._jobs.records.about(copy.id)
        files = _written(procfs.family(copy.pod.shim_pid)[1:], NetworkMounts()) if copy.pod else []
        copy.beginning, copy.machine.record = True, None  # at once, or the death of its pod would count as its end
        named = (*(clean(path, PATH_CHARS) for path in files[:MOST_FILES]), *["…"] * (len(files) > MOST_FILES))
        self._context.cluster.event("ended", about.name, "its frozen copy was killed: it was lost, or has restarted")
        self._context.spawn(self._kill(copy, home, OldCopyKilled(about.task_of or copy.id, about.name, named)))

    async def _kill(self, copy: LocalCopy, home: NodeId, news: OldCopyKilled) -> None:
        if news.files:  # first, because the copy's exit waits for the file server
            with contextlib.suppress(OmError):
                await self._context.ask(home, news, Nothing, ASK_S)
        await self._discard(copy)

    async def _warn(self, sender: NodeId, news: OldCopyKilled) -> None:
        node, files = self._context.cluster.name(sender), ", ".join(clean(path, PATH_CHARS) for path in news.files)
        await self._remark(news.job, f"the old copy of {clean(news.name, 64)} on {node} may have written late: {files}")


def _written(pids: list[int], mounts: NetworkMounts) -> list[str]:
    """Return the network files that these processes have open for writing, without contacting a server."""
    found = set()
    for pid in pids if mounts else ():
        with contextlib.suppress(OSError):
            for _, fd, path in procfs.descriptors([pid]):
                if mounts.kind_at(path) and procfs.parse_flags(procfs.read(pid, f"fdinfo/{fd}")) & os.O_ACCMODE:
                    found.add(path)
    return sorted(found)
