"""Why jobs moved or stayed: what the balancers remember, and what the cluster's log has kept."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable

from omcore.common.text import NODE_LIMIT, clean
from omcore.monitor.cluster_journal import SAME_S, ClusterJournal
from omcore.monitor.diagnostics import ANSWER_S
from omcore.monitor.events import is_about
from omcore.protocol import messages, requests
from omcore.runtime.context import Context
from omcore.runtime.handlers import Caller, Handlers
from omcore.types import DecisionView, JobId, Thought, replace

MOST = 1000
MOST_COMPARED = 12  # nodes, and jobs, in a decision that is kept
WHY_LIMIT = 200


class Decisions:
    """Answers `omview decisions`, `omview why` and the app."""

    def __init__(
        self, context: Context, journal: ClusterJournal, decided: Callable[[], tuple[DecisionView, ...]]
    ) -> None:
        """`decided` returns the latest decisions of this node's balancer."""
        self._context, self._journal, self._decided = context, journal, decided

    def handlers(self) -> Handlers:
        return Handlers(front_ends={requests.AskDecisions: self._answer})

    def keep(self, decision: DecisionView) -> None:
        """Put a decision of this node into the log."""
        self._journal.decided(plain_decision(decision))

    async def _answer(self, caller: Caller, asked: requests.AskDecisions) -> requests.Decisions:
        context, cluster = self._context, self._context.cluster
        others = context.others() if asked.everybody else ()
        # The log lacks moves that are under way.
        answers = await context.ask_all(others, messages.AskDecisions(), messages.Decisions, ANSWER_S)
        fresh = list(self._decided())
        for node, told in answers.told.items():
            fresh += (replace(one, node=cluster.number(node)) for one in told.decisions)
        fresh = [one for one in fresh if one.age_s >= asked.age_s and is_about(one, asked.job)]
        until = time.time() - asked.age_s
        await self._journal.write()
        kept = await self._journal.decisions_until(until, asked.job)
        found = _joined(fresh, (one for one in kept if asked.everybody or one.node == context.info.number))
        moves = await self._journal.moves_until(until + SAME_S, asked.job)
        return requests.Decisions(found, tuple(map(cluster.name, answers.silent)), caller.sight.moves(moves))


def _joined(fresh: list[DecisionView], kept: Iterable[DecisionView]) -> tuple[DecisionView, ...]:
    """Merge the balancers' recent decisions with those from the log, without duplicates, newest first."""
    ages: dict[object, list[float]] = {}
    for one in fresh:
        ages.setdefault(_figures(one), []).append(one.age_s)
    older = (one for one in kept if all(abs(one.age_s - age) > SAME_S for age in ages.get(_figures(one), ())))
    most = sorted((*fresh, *older), key=lambda one: (one.dest is None, one.age_s))[:MOST]
    return tuple(sorted(most, key=lambda one: one.age_s))


def _figures(one: DecisionView) -> object:
    return one.node, one.job, one.dest, one.load


def plain_decision(one: DecisionView) -> DecisionView:
    """Return a decision with bounded size and sanitized text, preferring the nodes that were asked."""
    nodes = one.considered
    if len(nodes) > MOST_COMPARED:
        nodes = tuple(sorted(nodes, key=lambda seen: seen.thought not in (Thought.ACCEPTED, Thought.REFUSED)))
    return replace(
        one,
        job=one.job and JobId(clean(one.job, NODE_LIMIT)),
        name=clean(one.name, WHY_LIMIT),
        why=clean(one.why, WHY_LIMIT),
        outcome=clean(one.outcome, 2 * WHY_LIMIT),
        considered=tuple(replace(seen, why=clean(seen.why, WHY_LIMIT)) for seen in nodes[:MOST_COMPARED]),
        weighed=tuple(
            replace(
                job,
                job=JobId(clean(job.job, NODE_LIMIT)),
                name=clean(job.name, NODE_LIMIT),
                why=clean(job.why, WHY_LIMIT),
            )
            for job in one.weighed[:MOST_COMPARED]
        ),
    )
