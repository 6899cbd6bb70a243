"""Engine diagnostics: load boards, network traffic and security settings."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator

from omcore.cluster.discovery.finder import Finder
from omcore.cluster.transport.base import Transport
from omcore.cluster.transport.listen_addresses import Listening
from omcore.errors import OmError, RemoteProtocolError
from omcore.gossip import formulas
from omcore.keys.guard import Guard
from omcore.moves.driver.reachability import Reachability
from omcore.protocol import messages, requests
from omcore.runtime.context import Context
from omcore.runtime.handlers import Caller, Handlers
from omcore.types import (
    BoardRow,
    BoardView,
    Dropped,
    NetView,
    NodeId,
    NodeState,
    PeerNet,
    SecurityView,
    replace,
)

ANSWER_S = 1.0
"""A short timeout, because the user waits for all boards. Boards are in memory: a node with five tasks per core answers
within 0.1 s, and a dropped request is repeated after 0.5 s."""
DAY_MS = 86_400_000
MAX_LOAD = 1_000_000
STATES = tuple(NodeState)


class Diagnostics:
    """Answers `omview board`, `net` and `doctor --security`."""

    def __init__(
        self,
        context: Context,
        transport: Transport,
        listening: Listening,
        finder: Finder,
        guard: Guard,
        reachability: Reachability,
    ) -> None:
        self._context = context
        self._transport = transport
        self._listening = listening
        self._finder = finder
        self._guard = guard
        self._reachability = reachability
        self._began = time.monotonic()

    def handlers(self) -> Handlers:
        return Handlers(
            nodes={messages.AskBoard: lambda _, __: self.answer()},
            front_ends={
                requests.AskBoards: lambda _, request: self.boards(request.everybody),
                requests.AskNet: self._net,
                requests.AskSecurity: lambda _, __: self.security(),
            },
        )

    async def _net(self, _: Caller, request: requests.AskNet) -> NetView:
        ways = await self._reachability.look() if request.ways else ()
        return replace(self.net(), ways=ways)

    # -- the board

    async def boards(self, everybody: bool) -> AsyncIterator[BoardView]:
        """Yield this node's board and then, on request, those of all others as they answer."""
        context = self._context
        yield self._board(context.me, self.answer())
        others = context.others() if everybody else ()
        async for node, told in context.ask_each(others, messages.AskBoard(), messages.BoardRows, ANSWER_S):
            try:
                if isinstance(told, OmError):
                    raise told
                yield self._board(node, told)
            except OmError as error:
                yield BoardView(context.cluster.number(node), context.cluster.name(node), error=error.text)

    def _board(self, key: NodeId, answer: messages.BoardRows) -> BoardView:
        cluster = self._context.cluster
        n, interval_s = len(answer.numbers), self._context.config.gossip.interval_s
        alone = n < 2 or not 1 <= answer.window <= n
        return BoardView(
            node=cluster.number(key),
            name=cluster.name(key),
            rows=opened(answer),
            window=answer.window,
            stale_after_s=answer.stale_after_s,
            expected_age_s=None if alone else formulas.average_age(n, answer.window) * interval_s,
        )

    def answer(self) -> messages.BoardRows:
        """Return this node's board for another node."""
        gossip = self._context.gossip
        rows = gossip.view(self._context.now())
        loads = (round(min(sample.load * 100, MAX_LOAD)) if sample else 0 for _, _, sample, _ in rows)
        ages = (-1 if age_s is None else min(DAY_MS, max(0, int(age_s * 1000))) for _, _, _, age_s in rows)
        return messages.BoardRows(
            numbers=tuple(number for number, _, _, _ in rows),
            states=bytes(STATES.index(state) for _, state, _, _ in rows),
            ages_ms=tuple(ages),
            loads=tuple(loads),
            window=gossip.board.window,
            stale_after_s=gossip.board.stale_after_s,
        )

    # -- the network

    def net(self) -> NetView:
        """Return the traffic with each member."""
        context = self._context
        bounds = self._transport.bounds()
        links = self._transport.links()
        return NetView(
            node=context.info.number,
            name=context.cluster.name(context.me),
            listening=self._listening.addresses,
            discovery=self._finder.state,
            up_s=time.monotonic() - self._began,
            peers=tuple(
                PeerNet(number, context.cluster.name(key), links[key])
                for number, key in sorted(context.cluster.numbers.items())
                if key in links
            ),
            dials=bounds.dials,
            dials_most=bounds.dials_most,
            inbound=bounds.inbound,
            inbound_most=bounds.inbound_most,
            refused=self._transport.stats.refused,
            dropped=self._transport.strangers(),
        )

    def security(self) -> SecurityView:
        """Return the engine's security settings, listening addresses and refusal counts."""
        context, dropped = self._context, self._guard.dropped.items()
        return SecurityView(
            me=context.state.key.id,
            kind=context.kind,
            listening=self._listening.addresses,
            share=context.config.share,
            invites=context.config.invites,
            discover=context.config.discover,
            refused=self._transport.stats.refused,
            dropped=tuple(Dropped(context.cluster.name(key), why.value, count) for (key, why), count in dropped),
        )


def opened(answer: messages.BoardRows) -> tuple[BoardRow, ...]:
    """Convert another node's load board from columns to rows; raises `RemoteProtocolError` if it is invalid."""
    n = len(answer.numbers)
    if not n == len(answer.states) == len(answer.ages_ms) == len(answer.loads):
        raise RemoteProtocolError("columns of different lengths")
    good = (
        all(state < len(STATES) for state in answer.states)
        and all(-1 <= age <= DAY_MS for age in answer.ages_ms)
        and all(0 <= load <= MAX_LOAD for load in answer.loads)
        and 0 <= answer.window <= n
    )
    if not good:
        raise RemoteProtocolError("a board out of bounds")
    return tuple(
        BoardRow(number, STATES[state], None if age < 0 else age / 1000, None if age < 0 else load / 100)
        for number, state, age, load in zip(answer.numbers, answer.states, answer.ages_ms, answer.loads, strict=True)
    )
