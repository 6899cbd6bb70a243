"""What the parts of an engine share: who this node is, what it knows of the others, its clock, and questions to them.

A part gets the context, and by name what else it needs.  So none can reach into all others.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import AsyncIterator, Callable, Iterable
from typing import Generic, NamedTuple, TypeVar

from omcore.cluster.gossip.gossip import Gossip
from omcore.cluster.keys.passes import Role
from omcore.cluster.keys.state import State
from omcore.cluster.protocol.messages import ROWS, Who
from omcore.common.paths import Paths
from omcore.common.patience import patience
from omcore.config import Config
from omcore.engine.runtime.audit_trail import Trail
from omcore.engine.runtime.cluster import Cluster
from omcore.engine.runtime.cpu_shares import CpuShares
from omcore.engine.runtime.foreign_words import marked
from omcore.engine.runtime.rpc import Answerer, Calls
from omcore.engine.runtime.tasks import Tasks
from omcore.engine.runtime.user_shares import Turns, asking
from omcore.errors import NotTrusted, OmError, PeerUnreachable
from omcore.types import Gauges, LoadSample, NodeId, NodeInfo, NodeSettings, NodeState

T = TypeVar("T")
LOOK_ONLY = "Its pass says so. It may leave, and join again with an invitation without --look."
AT_ONCE = 16
"""Nodes that are asked at the same time.  More would be heard sooner, but an answer of a large cluster is 200 KB."""


class Answers(NamedTuple, Generic[T]):
    """What nodes said to one question; `silent` did not answer, or with an error."""

    told: dict[NodeId, T]
    silent: tuple[NodeId, ...]


class Context:
    """One engine's life: it is made when the engine starts, and what changes meanwhile changes here."""

    def __init__(
        self,
        kind: str,
        config: Config,
        paths: Paths,
        state: State,
        cluster: Cluster,
        gossip: Gossip,
        audit: Trail,
        post: Callable[[NodeId, object], None],
        answer: Answerer,
    ) -> None:
        self.kind = kind  # "user", or "system": the engine of all users
        self.config = config
        self.paths = paths
        self.me = state.me  # a node that gets another name begins a new life
        self.state = state
        self.cluster = cluster
        self.gossip = gossip  # another number makes another one: read it here each time
        self.audit = audit
        self._post = post
        self._turns = Turns()
        self.cpu = CpuShares(kind == "system" and config.user_share < 1)
        self.tasks = Tasks()
        self.spawn = self.tasks.spawn
        self.calls = Calls(self.post, answer, secrets.randbits(30), cluster.cannot_hear, self.patience)
        self.settings = NodeSettings()  # what people set of this node while it runs
        self.warnings: tuple[str, ...] = ()  # people see them until they are taken back
        self.sample = LoadSample()  # of this machine, a second old at most
        self.gauges: dict[NodeId, Gauges] = {}  # of the nodes that told them lately, this one included
        self.speeds: dict[NodeId, float] = {}  # of the other nodes that are heard of; 1.0: a standard core
        self.news = asyncio.Event()
        """Set at the next change that a front end may show.  Then there is another one: take it before you look."""

    @property
    def info(self) -> NodeInfo:
        """What others hear of this node."""
        return self.cluster.me

    def now(self) -> float:
        """Monotonic seconds: the only clock of everything here."""
        return asyncio.get_running_loop().time()

    def post(self, node: NodeId, message: object) -> None:
        """Send a message of the peer table to a node, ourselves included; it may be lost."""
        self._post(node, message)

    def changed(self) -> None:
        """Something a front end may show has changed: tell them now, not at the next second."""
        self.news.set()
        self.news = asyncio.Event()

    def patience(self, *others: NodeId | None) -> float:
        """So many times as long as usual may an answer take that passes between us and these."""
        return patience(self.sample.speed, *(self.speeds.get(node, 1.0) for node in others if node))

    def role(self, node: NodeId) -> Role | None:
        """The roster's word about a node; None: no member."""
        roster = self.state.roster
        entry = roster.entry(node)
        return entry.role if entry and roster.is_member(node, time.time()) else None

    # -- questions

    async def ask(self, node: NodeId, question: object, answer: type[T], within_s: float) -> T:
        """What a node answers, this one included.  Raises its error, or `PeerUnreachable`."""
        name = self.cluster.name(node)
        if node == self.me:
            return await self.calls.ask(node, question, answer, within_s, name)
        if ROWS[type(question)].who is Who.WORK and self.role(self.me) is Role.LOOK:
            raise NotTrusted(f"{name} lets your node look only.", LOOK_ONLY)
        await self.wait_turn(node, type(question))
        return marked(await self.calls.ask(node, question, answer, within_s, name, foreign=True), name)

    async def wait_turn(self, node: NodeId, kind: type) -> None:
        """Wait if the user for whom this task works has had his share of what that node lets this one ask."""
        if user := asking.get():
            rate = ROWS[kind].rate
            await asyncio.sleep(self._turns.take((node, rate), rate.value, user[0], self.now()))

    def others(self) -> tuple[NodeId, ...]:
        """All nodes but this one, by number."""
        return tuple(node for _, node in sorted(self.cluster.numbers.items()) if node != self.me)

    def is_up(self, node: NodeId) -> bool:
        """Whether a node is heard of now."""
        number = self.cluster.number(node)
        return any(one == number and state is NodeState.UP for one, state, _, _ in self.gossip.view(self.now()))

    def is_lost(self, node: NodeId) -> bool:
        """Whether a node is not heard of any more; one that was removed from the cluster is as good as lost."""
        number = self.cluster.number(node)
        return node != self.me and (not number or self.gossip.state(number, self.now()) is NodeState.LOST)

    def lost(self) -> set[NodeId]:
        """Nodes that are not heard of any more."""
        numbers = self.cluster.numbers
        return {numbers[number] for number in self.gossip.lost(self.now()) if number in numbers}

    async def ask_each(
        self, nodes: Iterable[NodeId], question: object, answer: type[T], within_s: float
    ) -> AsyncIterator[tuple[NodeId, T | OmError]]:
        """What these nodes say, or why not, as it comes; of one that is lost that is known at once."""
        lost, gate = self.lost(), asyncio.Semaphore(AT_ONCE)

        async def one(node: NodeId) -> tuple[NodeId, T | OmError]:
            if node in lost:
                return node, PeerUnreachable(f"{self.cluster.name(node)} is lost: it is not responding.")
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

    async def ask_all(self, nodes: Iterable[NodeId], question: object, answer: type[T], within_s: float) -> Answers[T]:
        """What these nodes say, in their order, once each has answered or is given up."""
        nodes = tuple(nodes)
        found = {node: told async for node, told in self.ask_each(nodes, question, answer, within_s)}
        told = {node: one for node in nodes if not isinstance(one := found[node], OmError)}
        return Answers(told, tuple(node for node in nodes if node not in told))
