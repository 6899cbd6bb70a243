"""Reads a job's saved output from any node.  Readers poll, so they cannot block the job."""

from __future__ import annotations

from typing import Protocol

from omcore.errors import Refused, RemoteProtocolError
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.home.output_files import files_of, with_files
from omcore.jobs.ownership import as_owner, check_owner
from omcore.jobs.registry import Jobs
from omcore.monitor.overview import Overview
from omcore.protocol import messages, requests
from omcore.protocol.codec import CHUNK
from omcore.protocol.frames import STREAMS
from omcore.runtime.handlers import Caller, Handlers
from omcore.types import Actor, JobId, JobOutput, JobView, NodeId

ANSWER_S = 5.0


class KeptResults(Protocol):
    """The jobs that have left the cluster view; see `omcore/scheduling/queue/results.py`."""

    async def view_of(self, job: JobId) -> JobView | None:
        """Return such a job of this home."""

    async def elsewhere(self, job: JobId) -> JobView | None:
        """Return such a job of another home."""

    async def output(self, question: messages.ReadOutput, actor: Actor) -> JobOutput | None:
        """Return the next piece of its output, or None if this home does not keep the job."""


class JobOutputs:
    """Reads the logs of jobs whose home is here, and asks other homes."""

    def __init__(self, jobs: Jobs, overview: Overview, kept: KeptResults) -> None:
        self._jobs, self._overview, self._kept = jobs, overview, kept
        self._context, self._permissions = jobs.context, jobs.permissions

    def handlers(self) -> Handlers:
        return Handlers(nodes={messages.ReadOutput: self._answer}, front_ends={requests.AskOutput: self._ask})

    async def _ask(self, caller: Caller, request: requests.AskOutput) -> JobOutput:
        cluster = self._context.cluster
        view = next((job for job in self._overview.jobs() if job.id == request.job), None)
        if view is None and request.job not in self._jobs.homes:
            view = await self._kept.view_of(request.job) or await self._kept.elsewhere(request.job)
        home = cluster.numbers.get(view.home, self._context.me) if view else self._context.me
        question = messages.ReadOutput(request.job, request.offsets, request.last_bytes, caller.actor)
        if home == self._context.me:
            return await self._read(question, caller.actor)
        return await self._context.ask_for_user(home, question, JobOutput, ANSWER_S)

    async def _answer(self, sender: NodeId, question: messages.ReadOutput) -> JobOutput:
        cluster = self._context.cluster
        actor = self._permissions.admitted(question.actor, sender, cluster)
        if not self._permissions.may_pull(sender, cluster.number(sender)):  # output is as private as memory
            raise Refused(
                f"{cluster.me.name} does not show the output of its jobs on {cluster.name(sender)}.",
                f'Look on {cluster.me.name}; or root there adds "{cluster.number(sender)}" to may_host in config.toml.',
            )
        return await self._read(question, actor)

    async def _read(self, question: messages.ReadOutput, actor: Actor) -> JobOutput:
        if question.last_bytes < 0:
            raise RemoteProtocolError("a size below zero")
        if question.job not in self._jobs.homes and (kept := await self._kept.output(question, actor)):
            return kept
        check_owner(self._jobs, question.job, actor)
        return await read_output(self._jobs, self._jobs.home_of(question.job), question.offsets, question.last_bytes)


async def read_output(jobs: Jobs, home: HomeJob, offsets: tuple[int, int, int], last_bytes: int) -> JobOutput:
    """Return the next chunk of each output stream, starting at most `last_bytes` before its end."""
    logs = [home.terminal.logs[name] for name in STREAMS]
    starts = [log.kept_from(max(offset, log.end - last_bytes)) for log, offset in zip(logs, offsets, strict=True)]
    out, err, tty = ((start, log.read(start, CHUNK)) for log, start in zip(logs, starts, strict=True))
    more = any(start + len(data) < log.end for log, (start, data) in zip(logs, (out, err, tty), strict=True))
    ended = home.ended.is_set()
    kept, meta = JobOutput((out, err, tty), more, ended, home.status if ended else None), home.meta
    if (files := files_of(meta.cwd, meta.output, meta.errors)) is None:
        return kept
    return await with_files(kept, files, as_owner(jobs, meta.uid, meta.user), offsets, last_bytes)
