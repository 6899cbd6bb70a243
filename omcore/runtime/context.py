"""The context that engine components share: this node's identity, the cluster, the clock and remote calls.

No component gets the whole node: each gets the context, and its other dependencies explicitly.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import AsyncIterator, Callable, Iterable
from typing import NamedTuple

from omcore.common.paths import Paths
from omcore.common.patience import patience
from omcore.config import Config
from omcore.errors import NotTrusted, OmError, PeerUnreachable, Refused
from omcore.gossip.gossip import Gossip
from omcore.keys.node_directory import State
from omcore.keys.passes import Role
from omcore.protocol.messages import ROWS, Who
from omcore.runtime import updates
from omcore.runtime.audit_trail import AuditTrail
from omcore.runtime.cpu_shares import CpuShares
from omcore.runtime.known_nodes import Cluster
from omcore.runtime.peer_text import marked
from omcore.runtime.rates import rate_of
from omcore.runtime.rpc import Answerer, Calls
from omcore.runtime.tasks import Tasks
from omcore.runtime.user_shares import Turns, asking
from omcore.types import Gauges, LoadSample, NodeId, NodeInfo, NodeSettings, NodeState

LOOK_ONLY = "Your node has a read-only pass. Leave, then join again with an invitation without --look."
AT_ONCE = 16
"""How many nodes are queried at once.  More would be faster, but in a large cluster an answer is 200 KB."""


class Answers[T](NamedTuple):
    """The answers of several nodes to one question; `silent` lists those that failed or did not answer."""

    told: dict[NodeId, T]
    silent: tuple[NodeId, ...]


class Context:
    """The state that an engine's components share, created each time the node starts."""

    def __init__(
        self,
        kind: str,
        config: Config,
        paths: Paths,
        state: State,
        cluster: Cluster,
        gossip: Gossip,
        audit: AuditTrail,
        post: Callable[[NodeId, object], None],
        answer: Answerer,
    ) -> None:
        self.kind = kind  # "user", or "system": the engine for all users
        self.config = config
        self.paths = paths
        self.me = state.me  # constant: a node restarts when its ID changes
        self.state = state
        self.cluster = cluster
        self.gossip = gossip  # replaced when the node is renumbered, so do not keep a reference
        self.audit = audit
        self._post = post
        self._turns = Turns()
        self.cpu = CpuShares(kind == "system" and config.user_share < 1)
        self.tasks = Tasks()
        self.spawn = self.tasks.spawn
        self.calls = Calls(self.post, answer, secrets.randbits(30), self.patience)
        self.settings = NodeSettings()  # node settings that users change at run time
        self.warnings: tuple[str, ...] = ()  # shown to users until cleared
        self.sample = LoadSample()  # of this machine, a second old at most
        self.gpu_users: tuple[int, ...] = ()  # the number of processes on each of this machine's NVIDIA cards
        self.gpu_names: tuple[str, ...] = ()  # of those cards
        self.gauges: dict[NodeId, Gauges] = {}  # of the nodes that told them lately, this one included
        self.speeds: dict[NodeId, float] = {}  # of the other nodes that respond; 1.0: a standard core
        self.news = asyncio.Event()
        """Set and replaced at each change that a front end may show.  Take a reference before reading the state."""

    @property
    def info(self) -> NodeInfo:
        """The info that this node announces to others."""
        return self.cluster.me

    def now(self) -> float:
        """Return monotonic seconds; all components use this clock."""
        return asyncio.get_running_loop().time()

    def post(self, node: NodeId, message: object) -> None:
        """Send a message to a node, possibly this one, without a guarantee of delivery."""
        self._post(node, message)

    def changed(self) -> None:
        """Notify front ends of a change now, instead of at the next tick."""
        self.news.set()
        self.news = asyncio.Event()

    def patience(self, *others: NodeId | None) -> float:
        """Return the timeout factor for calls between this node and `others`."""
        return patience(self.sample.speed, *(self.speeds.get(node, 1.0) for node in others if node))

    def role(self, node: NodeId) -> Role | None:
        """Return a node's role in the roster; None if it is not a member."""
        roster = self.state.roster
        entry = roster.entry(node)
        return entry.role if entry and roster.is_member(node, time.time()) else None

    def other_release(self, node: NodeId) -> Refused | None:
        """Return why this node begins no work with another; None if both have the same release."""
        info = self.cluster.infos.get(node)
        return updates.refusal(self.info, info, system=self.kind == "system") if info else None

    def refuse_other_release(self, *nodes: NodeId) -> None:
        """Raise `Refused` unless all these nodes have the release of this one."""
        for node in nodes:
            if refusal := self.other_release(node):
                raise refusal

    # -- questions

    async def ask[T](self, node: NodeId, question: object, answer: type[T], within_s: float) -> T:
        """Ask a node, possibly this one, and return its answer.  Raises its error, or `PeerUnreachable`."""
        name = self.cluster.name(node)
        if node == self.me:
            return await self.calls.ask(node, question, answer, within_s, name)
        if ROWS[type(question)].who is Who.WORK and self.role(self.me) is Role.LOOK:
            raise NotTrusted(f"{name} gives your node read-only access.", LOOK_ONLY)
        if ROWS[type(question)].new_work:
            self.refuse_other_release(node)
        await self.wait_turn(node, question)
        return marked(await self.calls.ask(node, question, answer, within_s, name, foreign=True), name)

    async def wait_turn(self, node: NodeId, question: object) -> None:
        """Wait if the current task's user has used up their share of that node's rate limit."""
        if user := asking.get():
            rate = rate_of(question)
            await asyncio.sleep(self._turns.take((node, rate), rate.value, user[0], self.now()))

    def others(self) -> tuple[NodeId, ...]:
        """Return all nodes but this one, by number."""
        return tuple(node for _, node in sorted(self.cluster.numbers.items()) if node != self.me)

    def is_up(self, node: NodeId) -> bool:
        """Return whether a node is responding."""
        number = self.cluster.number(node)
        return any(one == number and state is NodeState.UP for one, state, _, _ in self.gossip.view(self.now()))

    def is_lost(self, node: NodeId) -> bool:
        """Return whether a node has stopped responding or was removed from the cluster."""
        number = self.cluster.number(node)
        return node != self.me and (not number or self.gossip.state(number, self.now()) is NodeState.LOST)

    def refuse_lost(self, node: NodeId) -> None:
        """Raise `PeerUnreachable` for a lost node, so that a user need not wait for a question to time out."""
        if self.is_lost(node):
            raise self._lost_error(node)

    def _lost_error(self, node: NodeId) -> PeerUnreachable:
        return PeerUnreachable(f"{self.cluster.name(node)} is lost: it is not responding.", "See: omview nodes")

    async def ask_for_user[T](self, node: NodeId, question: object, answer: type[T], within_s: float) -> T:
        """Ask a node that a command names.  As `ask`, but a lost node is refused at once."""
        self.refuse_lost(node)
        return await self.ask(node, question, answer, within_s)

    def lost(self) -> set[NodeId]:
        """Return the nodes that have stopped responding."""
        numbers = self.cluster.numbers
        return {numbers[number] for number in self.gossip.lost(self.now()) if number in numbers}

    async def ask_each[T](
        self, nodes: Iterable[NodeId], question: object, answer: type[T], within_s: float
    ) -> AsyncIterator[tuple[NodeId, T | OmError]]:
        """Ask several nodes and yield each answer or error as it arrives.  Lost nodes fail at once."""
        lost, gate = self.lost(), asyncio.Semaphore(AT_ONCE)

        async def one(node: NodeId) -> tuple[NodeId, T | OmError]:
            if node in lost:
                return node, self._lost_error(node)
            async with gate:
                try:
                    return node, await self.ask(node, question, answer, within_s)
                except OmError as error:
                    return node, error

        tasks = [asyncio.create_task(one(node)) for node in nodes]
        try:
            for task in asyncio.as_completed(tasks):
                yield await task
        finally:
            for left in tasks:
                left.cancel()

    async def ask_all[T](
        self, nodes: Iterable[NodeId], question: object, answer: type[T], within_s: float
    ) -> Answers[T]:
        """Ask several nodes and return their answers in order, once each has answered or timed out."""
        nodes = tuple(nodes)
        found = {node: told async for node, told in self.ask_each(nodes, question, answer, within_s)}
        told = {node: one for node in nodes if not isinstance(one := found[node], OmError)}
        return Answers(told, tuple(node for node in nodes if node not in told))
