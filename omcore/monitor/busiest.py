"""History of the busiest programs.  Each node stores its own and serves it to other nodes."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Sequence

from omcore.common.text import PROGRAM_LIMIT, USER_LIMIT, clean
from omcore.errors import RemoteProtocolError
from omcore.host.sensors.busiest import BusySensor
from omcore.jobs.registry import Jobs
from omcore.monitor.cluster_journal import ClusterJournal
from omcore.monitor.history import KEEP_S, MOST_PROGRAMS, Figures, HistoryFile, MinuteRecorder
from omcore.protocol import messages, requests
from omcore.runtime.context import Context
from omcore.runtime.handlers import Caller, Handlers
from omcore.types import NodeId, NodeThen, PastEvent, PastProgram, PastView, replace
from omcore.users.permissions import Permissions
from omcore.users.visibility import Eye, programs_seen

ANSWER_S = 3.0
MOST_NODES = 16
"""Maximum number of nodes in one query; a longer list of programs would not be useful."""


class BusiestPrograms:
    """Stores this node's busiest programs, and asks other nodes for theirs."""

    def __init__(
        self,
        context: Context,
        permissions: Permissions,
        past: HistoryFile,
        recorder: MinuteRecorder,
        jobs: Jobs,
        journal: ClusterJournal,
    ) -> None:
        self._journal = journal
        self._context = context
        self._permissions = permissions
        self._past = past
        self._recorder = recorder
        self._jobs = jobs
        self._busy = BusySensor()

    def handlers(self) -> Handlers:
        return Handlers(
            nodes={messages.AskThen: self._answer},
            front_ends={
                requests.AskHistory: lambda _, __: requests.Histories(self._context.cluster.history()),
                requests.AskPast: self._figures,
                requests.AskThen: lambda caller, request: self.of(request, caller.sight.eye),
            },
        )

    async def _answer(self, _: NodeId, question: messages.AskThen) -> messages.Then:
        return messages.Then(await self.here(question, self._permissions.sight(None).eye))

    async def _figures(self, caller: Caller, wanted: requests.AskPast) -> PastView:
        span_s = min(max(wanted.span_s, 60.0), KEEP_S)
        until = time.time() - min(max(wanted.age_s, 0.0), KEEP_S)
        fresh = self._recorder.events
        past = await asyncio.to_thread(self._past.read, until, span_s, wanted.columns, wanted.figures, fresh)
        await self._journal.write()
        shared = await asyncio.to_thread(self._journal.file.between, past.start, until)
        events = sorted((*past.events, *shared), key=lambda event: -event.at)
        moves = await self._journal.moves_until(until) if wanted.figures else ()
        return replace(past, events=caller.sight.events(events), moves=caller.sight.moves(moves))

    async def keep(self, at: int, nodes: Sequence[Figures], events: Sequence[PastEvent]) -> None:
        """Write a minute that is over to the history, with the programs that were busiest."""
        roots, now = self._jobs.roots(), self._context.now()

        def write() -> None:
            self._past.write(at, nodes, events, self._busy.read(now, roots))

        await asyncio.to_thread(write)

    async def here(self, asked: messages.AskThen, eye: Eye | None) -> NodeThen:
        """Return this node's busiest programs during a period, as far as the asking user may see them."""
        until = time.time() - min(max(asked.age_s, 0.0), KEEP_S)
        span_s = min(max(asked.span_s, 60.0), KEEP_S)
        programs = await asyncio.to_thread(self._past.busiest, until, span_s)
        return NodeThen(self._context.info.number, None if programs is None else programs_seen(eye, programs))

    async def of(self, wanted: requests.AskThen, eye: Eye | None) -> requests.ThenSeen:
        """Return the busiest programs of the requested nodes, and the nodes that did not answer."""
        context, asked = self._context, messages.AskThen(wanted.age_s, wanted.span_s)
        here, numbers = context.info.number, wanted.nodes[:MOST_NODES]
        found = {here: await self.here(asked, eye)} if here in numbers else {}
        others = [key for key in context.others() if context.cluster.number(key) in numbers]
        answers = await context.ask_all(others, asked, messages.Then, ANSWER_S)
        for key, told in answers.told.items():
            number = context.cluster.number(key)
            with contextlib.suppress(RemoteProtocolError):
                found[number] = checked(told.view, number)
        return requests.ThenSeen(
            tuple(found[number] for number in numbers if number in found),
            tuple(number for number in numbers if number not in found),
        )


def checked(view: NodeThen, number: int) -> NodeThen:
    """Validate and sanitize another node's list of busiest programs; raises `RemoteProtocolError`."""
    programs = view.programs or ()
    good = (
        view.node == number
        and len(programs) <= MOST_PROGRAMS
        and all(0 <= one.cpu_percent <= 1e7 and 0 <= one.rss_bytes <= 2**60 for one in programs)
    )
    if not good:
        raise RemoteProtocolError("a past out of bounds")
    return replace(view, programs=None if view.programs is None else tuple(map(_cleaned, programs)))


def _cleaned(one: PastProgram) -> PastProgram:
    return replace(one, name=clean(one.name, PROGRAM_LIMIT), user=clean(one.user, USER_LIMIT))
