"""Requests resources from the nodes for the jobs in this home's queue.

Jobs with equal needs form a line and share a request id (ticket), so traffic does not grow with the queue.  A full node
notifies the home when it has room.  Requests are repeated periodically in case messages were lost.
"""

from __future__ import annotations

import asyncio
import bisect
import contextlib
import itertools
import math
import secrets
from abc import ABC, abstractmethod
from collections import Counter, defaultdict
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, NamedTuple

from omcore.common import file_server
from omcore.common.text import clean
from omcore.decisions.admission import capacity_of
from omcore.errors import HOME_DISK, OmError
from omcore.jobs.job_settings import JobSettings
from omcore.jobs.registry import Jobs
from omcore.language.gpu_types import is_of_type
from omcore.language.job_settings import numbers
from omcore.protocol.messages import MOST_LASTS_S, Reserve, Reserved, Unreserve
from omcore.runtime.node_views import node_views
from omcore.types import Actor, JobId, JobWishes, NodeId, NodeState, NodeView, Resources, replace

ASK_S, LOOK_S, AGAIN_S, QUESTIONS_PER_S = 3.0, 3.0, 10.0, 10.0
HOLD_S, HOLD_MORE_S = 1.0, 120.0
"""Waiting time until the first node holds freed resources for a request, and until each further node does."""
AVOID_S, AVOID_MOST_S, PASS_BY_S = 2.0, 300.0, 60.0
MOST_LINES = 16  # lines of one user that may request resources at once
MOST_TRIED = 8  # nodes that `Dispatcher.reserve` asks before it gives up


class Demand(NamedTuple):
    """The resources and placement that a queued job needs."""

    actor: Actor
    request: Resources
    wishes: JobWishes
    on: int = 0
    avoided: frozenset[NodeId] = frozenset()
    whole_node: bool = False
    gpu_type: str = ""

    def offer_of(self, node: NodeView) -> Resources:
        """Return what an empty node has for this demand: of its GPUs, only those of the wanted type."""
        if not self.gpu_type:
            return capacity(node)
        cards = sum(count for name, count in node.info.gpu_kinds if is_of_type(name, self.gpu_type))
        return replace(capacity(node), gpus=cards)

    def fits(self, node: NodeView) -> bool:
        """Return whether a node could meet this demand when it is empty."""
        return not self.request - self.offer_of(node)


class Waiter(ABC):
    """A queued job or task list.  Waiters with equal needs take turns, ordered by `since`, their last start time."""

    def __init__(self, now: float) -> None:
        self.since = now
        self.failures: dict[NodeId, tuple[float, float, str]] = {}  # after a failed start: retry time, delay, reason
        self.disk_error = ""  # why the home could not record the latest start

    @property
    @abstractmethod
    def demand(self) -> Demand:
        """The resources and placement that each of the waiting jobs needs."""

    @property
    @abstractmethod
    def ready(self) -> int:
        """The number of waiting jobs that could start now."""

    @abstractmethod
    def next_id(self) -> JobId:
        """Return the id for the next job that starts."""

    @abstractmethod
    def start(self, job: JobId, node: NodeId) -> Coroutine[Any, Any, None]:
        """Claim the next waiting job now.  Return a coroutine that starts it, or requeues it and raises `OmError`."""


class PlaceInLine(NamedTuple):
    """Where a waiter that is ready stands."""

    demand: Demand
    turn: tuple[float, int]


class WaitingLine:
    """The queued jobs with the same resource and placement needs, and the nodes' answers to their request."""

    def __init__(self, demand: Demand, ticket: int, since: float) -> None:
        self.demand, self.ticket, self.since = demand, ticket, since
        self.waiters: list[Waiter] = []
        self.answers: dict[NodeId, Reserved] = {}
        self.due: dict[NodeId, float] = defaultdict(float)
        self.holders: set[NodeId] = set()
        self.woken = asyncio.Event()
        self.reasons: list[str] = []  # why the jobs wait; empty until all nodes have been asked


class Dispatcher:
    """Reserves resources on the nodes for all queued jobs of this home."""

    def __init__(self, jobs: Jobs, settings: JobSettings) -> None:
        self._jobs, self._context, self._settings = jobs, jobs.context, settings
        self._groups: dict[Demand, list[Waiter]] = {}  # the waiters that are ready, each group in its turns
        self._places: dict[Waiter, PlaceInLine] = {}
        self._arrivals = itertools.count()
        self._stopped = False
        self._lines: dict[Demand, WaitingLine] = {}
        self._life = 1 + secrets.randbits(40)
        self._tickets = itertools.count(self._life)
        self._started: dict[NodeId, float] = defaultdict(float)  # granted cores that the load does not show yet
        self._open: dict[NodeId, NodeView] = {}
        self._closed: list[NodeView] = []
        self._looked = -math.inf
        self._grouping = False

    # -- nodes

    def allowed(self, demand: Demand, nodes: Iterable[NodeView]) -> list[NodeView]:
        """Return those of `nodes` that the demand's placement rules allow."""
        wishes = demand.wishes
        names = self._settings.names() if wishes.only or wishes.never else {}
        only, never = numbers(wishes.only, names), numbers(wishes.never, names)
        wished = (node for node in nodes if node.number not in never and (node.number in only or not wishes.only))
        return [node for node in wished if demand.on in (0, node.number)]

    def _best(self, demand: Demand, wanted: Callable[[NodeId], bool]) -> list[NodeId]:
        """Return the nodes that could meet a demand, fastest first."""

        def pace(node: NodeView) -> tuple[float, float, bool]:
            load = node.sample.load + (1 + self._started[node.id]) / node.sample.cores
            return round(max(1.0, load) / node.sample.speed, 1), round(load, 1), not node.me

        nodes = (node for key, node in self._look().items() if key not in demand.avoided and wanted(key))
        able = (node for node in self.allowed(demand, nodes) if demand.fits(node))
        return [node.id for node in sorted(able, key=pace)]

    def _look(self) -> dict[NodeId, NodeView]:
        """Return the nodes that accept jobs now.  A node that restarted or changed is asked again at once."""
        if (passed_s := self._context.now() - self._looked) >= 0.9:
            self._looked, before = self._context.now(), self._open
            nodes = node_views(self._context)
            self._closed = [node for node in nodes if why_closed(node)]
            self._open = {node.id: node for node in nodes if not why_closed(node)}
            for key, node in self._open.items():
                self._started[key] *= 0.8**passed_s
                if key not in before or before[key].info.serial != node.info.serial:
                    for line in self._lines.values():
                        line.due.pop(key, None)
        return self._open

    def has_another(self, waiter: Waiter, node: NodeId) -> bool:
        """Return True if a node other than `node` could take the waiter's job and has not failed to start it."""
        return bool(self._best(waiter.demand, lambda other: other != node and other not in waiter.failures))

    def names_for(self, demand: Demand) -> list[str]:
        """Return the names of the nodes that take jobs now, and could meet a demand."""
        return [node.name for node in self.allowed(demand, self._look().values()) if demand.fits(node)]

    def request_on(self, demand: Demand, node: NodeId) -> Resources:
        """Return what a job reserves on this node."""
        if demand.whole_node and node in self._open:
            return replace(demand.request, cores=max(demand.request.cores, capacity(self._open[node]).cores))
        return demand.request

    def cores_for(self, waiter: Waiter) -> int:
        """Count the cores of the nodes that a waiter may use now, and on which its last start has not failed."""
        nodes = self.allowed(waiter.demand, self._look().values())
        return sum(capacity(node).cores for node in nodes if node.id not in waiter.failures)

    async def reserve(self, job: JobId, demand: Demand) -> NodeId | None:
        """Reserve a job's resources on the fastest node that has them free now; return that node, or None."""
        question = Reserve(job, demand.request, demand.actor, demand.wishes.priority)
        for node in self._best(demand, lambda _: True)[:MOST_TRIED]:
            if (await self._ask(node, question)).granted:
                return node
        return None

    async def _ask(self, node: NodeId, question: Reserve) -> Reserved:
        try:
            answer = await self._context.ask(node, replace(question, life=self._life), Reserved, ASK_S)
        except OmError as error:
            return Reserved(False, error.text.rstrip("."))
        self._started[node] += max(1, question.request.cores) * answer.granted
        return answer

    # -- lines

    def changed(self, waiter: Waiter) -> None:
        """Note that a waiter is new, or that its needs or its number of ready jobs may have changed."""
        old = self._places.get(waiter)
        demand = self._demand(waiter) if waiter.ready and not self._stopped else None
        if old is not None and (old.demand, old.turn[0]) != (demand, waiter.since):
            group = self._groups[old.demand]
            del group[bisect.bisect_left(group, old.turn, key=self._turn)], self._places[waiter]
            if not group:
                del self._groups[old.demand]
        if demand is not None and waiter not in self._places:
            self._places[waiter] = PlaceInLine(demand, (waiter.since, next(self._arrivals)))
            group = self._groups.setdefault(demand, [])
            bisect.insort(group, waiter, key=self._turn)
            if (line := self._lines.get(demand)) and not line.waiters and len(group) == 1:
                line.waiters = group
        if old or demand:
            self._group_soon()

    def stop(self) -> None:
        """Start no more jobs."""
        self._stopped = True
        for group in self._groups.values():
            group.clear()
        self._groups, self._places = {}, {}
        self._group_soon()

    def _turn(self, waiter: Waiter) -> tuple[float, int]:
        return self._places[waiter].turn

    def _group_soon(self) -> None:
        if not self._grouping:
            self._grouping = True
            asyncio.get_running_loop().call_soon(self._group)

    def _demand(self, waiter: Waiter) -> Demand:
        now = self._context.now()
        avoided = frozenset(node for node, (until, _, _) in waiter.failures.items() if until > now)
        return waiter.demand._replace(avoided=avoided)

    def _group(self) -> None:
        self._grouping = False
        groups = self._groups
        for line in self._lines.values():
            line.waiters = []
            line.woken.set()
        lines = Counter[Actor]()
        for demand in sorted(groups, key=lambda one: (-one.wishes.priority, groups[one][0].since)):
            lines[demand.actor] += 1
            if lines[demand.actor] <= MOST_LINES:
                if demand not in self._lines:
                    self._lines[demand] = WaitingLine(demand, next(self._tickets), groups[demand][0].since)
                    self._context.spawn(self._serve(self._lines[demand]))
                self._lines[demand].waiters = groups[demand]

    def called(self, node: NodeId, ticket: int) -> None:
        """Handle a node's notice that it now has the resources for a waiting request."""
        if line := next((one for one in self._lines.values() if one.ticket == ticket), None):
            line.due.pop(node, None)
            line.woken.set()
        else:
            self._context.post(node, Unreserve(ticket=ticket))

    async def _serve(self, line: WaitingLine) -> None:
        try:
            while ready := list(itertools.islice((one for one in line.waiters if one.ready), 2)):
                line.woken.clear()
                due = self._best(line.demand, lambda node: line.due[node] <= self._context.now())
                if due and not (self._jobs.going_down or file_server.stalled()):
                    await self._try(line, ready, due[0])
                elif not self._hold(line):
                    line.reasons = self._reasons(line)
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(LOOK_S if line.holders else HOLD_S):
                            await line.woken.wait()
        finally:
            del self._lines[line.demand]
            for node in line.answers:
                self._context.post(node, Unreserve(ticket=line.ticket))

    async def _try(self, line: WaitingLine, ready: list[Waiter], node: NodeId) -> None:
        now, demand, waiter = self._context.now(), line.demand, ready[0]
        again_s = min(MOST_LASTS_S / 3, max(AGAIN_S, len(self._open) * len(self._lines) / QUESTIONS_PER_S))
        job, line.due[node] = waiter.next_id(), now + again_s
        waiting = line.ticket, now - line.since, 3 * again_s, node in line.holders, len(ready) + waiter.ready > 2
        question = Reserve(job, self.request_on(demand, node), demand.actor, demand.wishes.priority, *waiting)
        answer = await self._ask(node, replace(question, gpu_type=demand.gpu_type))
        line.answers[node] = answer
        if not answer.granted:
            return
        for other in (line.holders - {node}) | ({node} if not (answer.why and waiting[-1]) else set()):
            line.due.pop(other, None)
        if not (waiter.ready and line.waiters and waiter in self._places and self._places[waiter].demand == demand):
            self._context.post(node, Unreserve(job))
            return
        line.holders &= {node}
        line.since = waiter.since = self._context.now()
        self._context.spawn(self._start(waiter, job, node, waiter.start(job, node)))
        self.changed(waiter)

    def _hold(self, line: WaitingLine) -> bool:
        """Choose one more node to save up freed resources for these queued jobs, if they have waited long enough."""
        lacks = {node: one.lack for node, one in line.answers.items() if one.lack is not None and node in self._open}
        line.holders &= lacks.keys()
        if (nearest := min(lacks.keys() - line.holders, key=lacks.__getitem__, default=None)) is None:
            return False
        can_suspend = not lacks[nearest] and all(lacks[node] for node in line.holders)
        if self._context.now() - line.since < HOLD_S + (0 if can_suspend else HOLD_MORE_S * len(line.holders)):
            return False
        line.holders.add(nearest)
        line.due.pop(nearest, None)
        return True

    async def _start(self, waiter: Waiter, job: JobId, node: NodeId, starting: Coroutine[Any, Any, None]) -> None:
        """Start a queued job.  Back off from a node that fails (e.g. no such directory), or all tasks would fail."""
        try:
            await starting
            waiter.failures.pop(node, None)
            waiter.disk_error = ""
        except OmError as error:
            waiter.disk_error = error.text.rstrip(".") if error.code == HOME_DISK else ""
            until, pause_s, _ = waiter.failures.get(node, (0.0, AVOID_S / 2, ""))
            if until <= (now := self._context.now()):
                pause_s = AVOID_S if waiter.disk_error else min(2 * pause_s, AVOID_MOST_S)
                why = f"it could not start on {self._context.cluster.name(node)}: {error.text.rstrip('.')}"
                waiter.failures[node] = now + pause_s, pause_s, why
                self._context.spawn(self._changed_after(waiter, pause_s))
        finally:
            self.changed(waiter)
            starting.close()
            self._context.post(node, Unreserve(job))

    def pass_by(self, waiter: Waiter, node: NodeId, why: str) -> None:
        """Keep a waiter from a node that would refuse it.  A start is tried there later, in case that was mended."""
        why = f"it cannot start on {self._context.cluster.name(node)}: {why}"
        waiter.failures[node] = self._context.now() + PASS_BY_S, PASS_BY_S, why
        self.changed(waiter)
        self._context.spawn(self._changed_after(waiter, PASS_BY_S))

    async def _changed_after(self, waiter: Waiter, seconds: float) -> None:
        await asyncio.sleep(seconds + 0.01)
        self.changed(waiter)

    # -- explanations

    def _reasons(self, line: WaitingLine) -> list[str]:
        answers = (one for node, one in line.answers.items() if node in self._open and one.why)
        reasons = [one.why for one in sorted(answers, key=lambda one: one.lack or 0.0)]
        reasons += [f"{node.name} {why_closed(node)}" for node in self.allowed(line.demand, self._closed)]
        return reasons[:4] or ["no node can start it now"]

    def why(self, waiter: Waiter) -> str:
        """Describe what a queued job waits for; return "" if it is not waiting or the reason is not known yet."""
        line = self._lines.get(demand := self._demand(waiter))
        if not waiter.ready or (not line.reasons if line else self._grouping):
            return ""
        wanted = "a whole node" if demand.whole_node else demand.request or "a node"
        if line is None:
            return f"it waits for {wanted}, behind other jobs of yours"
        reasons = [*(why for _, _, why in waiter.failures.values()), *line.reasons]
        return clean(f"it waits for {wanted}: {'; '.join(reasons[:3])}{'; …' * (len(reasons) > 3)}", 400)


def capacity(node: NodeView) -> Resources:
    """Return the resources that can be reserved on a node when it is empty."""
    return capacity_of(node.sample.cores, node.sample.mem_total_bytes, node.info.queue_gpus)


def why_closed(node: NodeView) -> str:
    """Return why a node accepts no jobs from this queue, as a phrase to follow its name; "" if it does."""
    if node.me:
        return "is drained" if node.info.settings.drain else "forbids user namespaces" * node.info.forbids_pods
    if node.state is not NodeState.UP:
        return "is not responding"
    return "is set to quiet" if node.info.settings.quiet else node.why_not.removeprefix("it ")
