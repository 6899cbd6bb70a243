"""Exchanges gauges and new log lines, which are too big for gossip, with the other nodes.

While a client watches, all nodes are polled every two seconds; otherwise twice a minute, at most one node a second.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from itertools import accumulate

from omcore.common.text import NODE_LIMIT, USER_LIMIT, clean
from omcore.errors import OmError, RemoteProtocolError
from omcore.keys.passes import Role
from omcore.monitor import gauges
from omcore.monitor.cluster_journal import ClusterJournal
from omcore.monitor.decisions import plain_decision
from omcore.monitor.events import OWN, LogLine
from omcore.monitor.history import KEEP_S
from omcore.protocol import messages
from omcore.protocol.codec import MAX_PEER_BYTES, pack
from omcore.runtime.context import Context
from omcore.runtime.handlers import Handlers
from omcore.runtime.peer_text import plain_name
from omcore.types import DecisionView, EventView, Gauges, JobId, MoveView, NodeId, Resources, Step, replace
from omcore.users.permissions import Permissions
from omcore.users.visibility import gauges_seen

log = logging.getLogger(__name__)

WATCHED_S, IDLE_S = 2.0, 30.0
OLD_S = 120.0  # older gauges are not shown
ANSWER_S = 3.0
PAGE = 64  # lines in one answer
TEXT_LIMIT = 400


class NewsPoller:
    """Polls the nodes for GPU, disk and program metrics (`context.gauges`) and for new lines of the cluster's log."""

    def __init__(
        self,
        context: Context,
        permissions: Permissions,
        journal: ClusterJournal,
        gauging: gauges.Gauging,
        users: Callable[[], int],
        queue: Callable[[], tuple[Resources, int]],
    ) -> None:
        """`queue`: what is reserved here, and how many jobs wait."""
        self._queue = queue
        self._context, self._permissions = context, permissions
        self._journal, self._gauging, self._users = journal, gauging, users
        self._asking: dict[NodeId, asyncio.Task[None]] = {}
        self._asked_at: dict[NodeId, float] = {}
        self._told_at: dict[NodeId, float] = {}

    def handlers(self) -> Handlers:
        return Handlers(nodes={messages.AskNews: self._answer})

    def tick(self, now: float) -> None:
        """Update local metrics, flush the cluster's log, and poll the next node; called once a second."""
        self._gauging.tick(now)
        self._journal.tick()
        self._keep(self._context.me, self._own())
        for node in [node for node, at in self._told_at.items() if now - at > OLD_S]:
            del self._told_at[node]
            self._keep(node, None)
        for node in self._due(IDLE_S)[:1]:
            self._begin(node, programs=False)

    async def poll(self, programs: bool = False) -> None:
        """Poll all nodes not polled just now; with `programs` they start measuring their busiest programs."""
        if programs:
            self._gauging.look()
        self._keep(self._context.me, self._own())
        if asked := [self._begin(node, programs) for node in self._due(WATCHED_S)]:
            await asyncio.wait(asked)

    def _own(self) -> Gauges | None:
        latest, journal = self._gauging.latest, self._journal
        reserved, waiting = self._queue()
        return latest and replace(
            latest,
            reserved=reserved,
            waiting=waiting,
            users=self._users(),
            moves_done=journal.moves_done,
            moves_failed=journal.moves_failed,
            frozen_s=journal.frozen_s,
        )

    def _keep(self, node: NodeId, told: Gauges | None) -> None:
        if told is None:
            self._context.gauges.pop(node, None)
        else:
            self._context.gauges[node] = told

    def _due(self, pause_s: float) -> list[NodeId]:
        """Return the nodes that were not polled for `pause_s`, most overdue first."""
        context, before = self._context, self._context.now() - pause_s
        asked = {node: self._asked_at.get(node, float("-inf")) for node in context.others() if node not in self._asking}
        due = {node for node, at in asked.items() if at <= before}
        return sorted(due - context.lost(), key=asked.__getitem__) if due else []

    def _begin(self, node: NodeId, programs: bool) -> asyncio.Task[None]:
        self._asked_at[node] = self._context.now()
        self._asking[node] = self._context.spawn(self._ask(node, programs))
        return self._asking[node]

    async def _ask(self, node: NodeId, programs: bool) -> None:
        context, serials = self._context, self._journal.serials
        number = context.cluster.number(node)
        question = messages.AskNews(serials.get(number, 0), programs)
        try:
            told = await context.ask(node, question, messages.News, ANSWER_S)
            lines = checked_lines(told, number, question.after, time.time())
            self._keep(node, told.gauges and gauges.checked(told.gauges))
            self._told_at[node], serials[number] = context.now(), told.last
            await self._journal.take(lines)
            if len(lines) > PAGE // 4:  # there may be more
                self._asked_at[node] -= IDLE_S
        except OmError as error:
            log.debug("no news told by=%s error=%s", context.cluster.name(node), error)
        finally:
            del self._asking[node]

    async def _answer(self, asker: NodeId, question: messages.AskNews) -> messages.News:
        context, own, after = self._context, self._own(), max(0, min(question.after, 2**62))
        if context.role(asker) is not Role.WORK or context.config.share != "work":
            return messages.News(own and replace(own, programs=None), after)
        if question.programs:
            self._gauging.look()
        lines = []
        if after < self._journal.serials.get(OWN, 0):
            await self._journal.write()
            lines = await asyncio.to_thread(self._journal.file.own_after, after, PAGE)
        sight, now = self._permissions.sight(None), time.time()
        events: list[EventView] = []
        moves: list[tuple[int, MoveView]] = []
        decisions: list[tuple[int, DecisionView]] = []
        sizes = accumulate(len(pack(line.what)) for line in lines)
        lines = lines[: max(1, sum(size < MAX_PEER_BYTES // 2 for size in sizes))]
        for line in lines:
            if isinstance(line.what, EventView):
                events.append(replace(_plain_event(line.what), serial=line.serial, age_s=now - line.at))
            elif isinstance(line.what, DecisionView):
                decisions.append((line.serial, replace(line.what, age_s=now - line.at)))
            else:
                (move,) = sight.moves([replace(_plain_move(line.what), started_age_s=now - line.at)])
                moves.append((line.serial, move))
        last = lines[-1].serial if lines else after
        return messages.News(gauges_seen(sight.eye, own), last, sight.events(events), tuple(moves), tuple(decisions))


def checked_lines(told: messages.News, node: int, after: int, now: float) -> list[LogLine]:
    """Return the cleaned lines of another node's answer; raises `RemoteProtocolError` if it is invalid."""
    if (
        node == OWN
        or len(told.events) + len(told.moves) + len(told.decisions) > PAGE
        or not after <= told.last <= 2**62
    ):
        raise RemoteProtocolError("news out of bounds")
    lines = [LogLine(node, one.serial, now - max(0.0, one.age_s), _plain_event(one)) for one in told.events]
    lines += (
        LogLine(node, serial, now - max(0.0, one.started_age_s), _plain_move(one))
        for serial, one in told.moves
        if _has_ended(one)
    )
    lines += (LogLine(node, serial, now - max(0.0, one.age_s), plain_decision(one)) for serial, one in told.decisions)
    return [line for line in lines if after < line.serial <= told.last and line.at > now - KEEP_S]


def _has_ended(move: MoveView) -> bool:
    times = move.total_s, move.freeze_s, move.forecast_total_s, move.forecast_freeze_s
    over = move.step in (Step.DONE, Step.BACK, Step.REFUSED) and move.total_s is not None
    return over and all(0 <= (one or 0) < KEEP_S for one in times)


def _plain_event(one: EventView) -> EventView:
    kind, subject, text = clean(one.kind, 16), clean(one.subject, NODE_LIMIT), clean(one.text, TEXT_LIMIT)
    return EventView(0, 0.0, kind, subject, text, private=one.private)


def _plain_move(one: MoveView) -> MoveView:
    return replace(
        one,
        id=clean(one.id, NODE_LIMIT),
        job=JobId(clean(one.job, NODE_LIMIT)),
        name=plain_name(one.name[:NODE_LIMIT]),
        user=clean(one.user, USER_LIMIT),
        by=clean(one.by, USER_LIMIT),
        error=clean(one.error, TEXT_LIMIT),
        hint="",
    )
