"""The cluster journal: records this node's events, moves and decisions, and merges those of other nodes."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence

from omcore.monitor.events import OWN, EventFile, LineKind, LogLine, Noted
from omcore.monitor.history import HistoryFile, MinuteRecorder
from omcore.runtime.context import Context
from omcore.runtime.known_nodes import MAX_EVENTS
from omcore.runtime.user_shares import for_all
from omcore.types import DecisionView, EventView, MoveView, PastEvent, Step, replace

MOVES_SHOWN = 50
MOVES_READ, LEFT_READ = 200, 50  # from the disk, for one question
SAME_S = 10.0  # move ids restart with the engine, so start times must match too
_NOTICED_BY_EACH = frozenset(("lost", "joined", "left", "alert"))


class ClusterJournal:
    """Buffers writes to the `EventFile`, and keeps recent moves in memory."""

    def __init__(
        self,
        context: Context,
        past: HistoryFile,
        recorder: MinuteRecorder,
        moves: Callable[[float], Sequence[MoveView]],
    ) -> None:
        """`moves(now)` returns the moves of the jobs whose home is this node."""
        self._context = context
        self._past, self._recorder, self._own_moves = past, recorder, moves
        self.file = EventFile(context.paths.state)
        self.serials: dict[int, int] = {}  # the last line of each node
        self.moves_done, self.moves_failed, self.frozen_s = 0, 0, 0.0
        self._unwritten: list[LogLine] = []
        self._writing = asyncio.Lock()  # a reader must not see a later line without the earlier ones
        self._noted: set[str] = set()  # ids of own moves
        self._moves: list[tuple[float, MoveView]] = []  # with their starts, newest first

    def start(self) -> None:
        """Load the events and moves from before this engine started.  Blocking."""
        self.serials = self.file.serials()
        noticed = [
            LogLine(OWN, 0, one.at, EventView(0, 0.0, one.kind, one.subject, one.text, private=one.private))
            for one in self._past.latest(MAX_EVENTS)
        ]
        self._show(
            [*noticed, *self.file.latest(MAX_EVENTS, LineKind.EVENT), *self.file.latest(MOVES_SHOWN, LineKind.MOVE)]
        )

    def note(self, event: EventView) -> None:
        """Record a local event.  Observations about other nodes are not shared, since each node makes its own."""
        cluster = self._context.cluster
        others = (name for node, name in cluster.names().items() if node != self._context.me)
        if event.kind in _NOTICED_BY_EACH or (event.kind in ("back", "error") and event.subject in others):
            self._recorder.note(PastEvent(time.time(), event.kind, event.subject, event.text, private=event.private))
        else:
            self._add(time.time(), event)

    def decided(self, decision: DecisionView) -> None:
        """Record a decision of this node's balancer, once its outcome is known."""
        self._add(time.time() - decision.age_s, decision)

    def _add(self, at: float, what: Noted) -> LogLine:
        # Serial numbers follow the clock, so that they keep rising if the file is lost.
        self.serials[OWN] = max(self.serials.get(OWN, 0) + 1, time.time_ns() // 1000)
        self._unwritten.append(LogLine(OWN, self.serials[OWN], at, what))
        return self._unwritten[-1]

    def tick(self) -> None:
        """Start writing buffered log lines in the background; called once a second."""
        if self._unwritten and not self._writing.locked():
            self._context.spawn(self.write())

    async def write(self) -> None:
        """Write the buffered log lines to disk."""
        async with for_all(self._writing):
            if self._unwritten:
                self._note_moves()  # each ends with an event
                lines, self._unwritten = self._unwritten, []
                await asyncio.to_thread(self.file.add, lines, time.time())

    def _note_moves(self) -> None:
        ended = [move for move in self._own_moves(self._context.now()) if move.total_s is not None]
        new = [move for move in ended if move.id not in self._noted]
        self._noted = {move.id for move in ended}
        self.moves_done += sum(move.step is Step.DONE for move in new)
        self.moves_failed += sum(move.step is not Step.DONE for move in new)
        self.frozen_s += sum(move.freeze_s or 0.0 for move in new)
        self._show([self._add(time.time() - move.started_age_s, move) for move in new])

    async def take(self, lines: Sequence[LogLine]) -> None:
        """Store validated log lines from one other node."""
        if lines:
            self._show(lines)
            async with for_all(self._writing):  # a slow disk takes one thread, not one for each node
                await asyncio.to_thread(self.file.add, lines, time.time())

    def _show(self, lines: Sequence[LogLine]) -> None:
        now = time.time()
        self._context.cluster.recall(
            replace(one.what, age_s=max(0.0, now - one.at), node=one.node)
            for one in lines
            if isinstance(one.what, EventView)
        )
        self._moves += ((one.at, one.what) for one in lines if isinstance(one.what, MoveView))
        self._moves = sorted(self._moves, key=lambda kept: -kept[0])[:MOVES_SHOWN]

    def with_kept(self, moves: Sequence[MoveView]) -> tuple[MoveView, ...]:
        """Return `moves` plus the stored moves that their homes no longer report, newest first."""
        now = time.time()
        starts = {move.id: now - move.started_age_s for move in moves}
        kept = (_aged(move, at, now) for at, move in self._moves if abs(starts.get(move.id, 0.0) - at) > SAME_S)
        return tuple(sorted((*moves, *kept), key=lambda move: move.started_age_s))

    async def moves_until(self, until: float, job: str = "") -> tuple[MoveView, ...]:
        """Return the last moves that began before a Unix time, newest first."""
        lines, now = await asyncio.to_thread(self.file.latest, MOVES_READ, LineKind.MOVE, until, job), time.time()
        return tuple(_aged(one.what, one.at, now) for one in lines if isinstance(one.what, MoveView))

    async def decisions_until(self, until: float, job: str = "") -> list[DecisionView]:
        """Return the last decisions before a Unix time.  Decisions to stay never crowd out decisions to move."""
        lines = await asyncio.to_thread(self.file.latest, MOVES_READ, LineKind.SENT, until, job)
        lines += await asyncio.to_thread(self.file.latest, LEFT_READ, LineKind.LEFT, until, job)
        now, here = time.time(), self._context.info.number
        return [
            replace(one.what, node=here if one.node == OWN else one.node, age_s=max(0.0, now - one.at))
            for one in lines
            if isinstance(one.what, DecisionView)
        ]

    async def close(self) -> None:
        """Write the buffered log lines and close the file."""
        await self.write()
        self.file.close()


def _aged(move: MoveView, at: float, now: float) -> MoveView:
    return replace(move, id=f"{move.id}@{at:.0f}", started_age_s=max(0.0, now - at))
