"""Tracks the blocks of shared memory that one pod owns or has requested, and releases them for other pods.

While the helper drops a block's pages, new faults on it wait.  Each of them keeps its page locked, so the helper is
only told of pages that the kernel was given.  The kernel may have dropped one of those by itself and now be asking for
it: if the helper takes too long, the faults are served and the eviction is retried.
"""

from __future__ import annotations

import os
import time

from omcore.pods.shim.forwarding.memory import helper
from omcore.pods.shim.forwarding.memory.directory import BLOCK, GIVE, WANT

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from omcore.pods.shim.forwarding.memory.directory import Block

_STAYS_S = 0.003  # or it could leave before the thread that wanted it has run
_FIRST_PATIENCE_S, _MOST_TRIES = 0.1, 1000
_RECENT_S, _PERIOD_S, _BAD_PERIODS, _BAD_SHARE = 2.0, 1.0, 10, 0.25


class _State:
    """The state of one block of shared memory in this pod."""

    __slots__ = ("changed", "faults", "here", "pages", "since", "tries")

    def __init__(self) -> None:
        self.here = self.changed = False
        self.since = time.monotonic()
        self.pages = self.tries = 0  # a bit for each page that the kernel may have
        self.faults: list[tuple[int, Callable[[], None]]] = []


class Contention:
    """Detects thrashing: a pod keeps waiting for blocks of shared memory that it has just given up.  Pure."""

    def __init__(self) -> None:
        self._left: dict[Block, float] = {}
        self._began = self._waited_s = 0.0
        self._bad = 0

    def left(self, block: Block, now: float) -> None:
        """Record that this pod gave up a block."""
        self._left[block] = now

    def came(self, block: Block, asked: float, now: float) -> bool:
        """Record a block's arrival; return True if waiting for recently held blocks has cost too much for too long."""
        if block in self._left and asked - self._left[block] < _RECENT_S:
            self._waited_s += now - asked
        if now - self._began >= _PERIOD_S:
            self._bad = self._bad + 1 if self._waited_s > _BAD_SHARE * (now - self._began) else 0
            self._began, self._waited_s = now, 0.0
            self._left = {one: at for one, at in self._left.items() if now - at < _RECENT_S}
        return self._bad >= _BAD_PERIODS


class Blocks:
    """The blocks of shared memory that one pod owns or has requested.

    `helper_fd`: a socket to the process that evicts pages from the kernel.  `say(WANT or GIVE, block, dirty)` is called
    to request a block or to give it back.
    """

    def __init__(self, helper_fd: int, say: Callable[[int, Block, bool], None]) -> None:
        self.helper_fd, self._say = helper_fd, say
        self.contended = False
        self._states: dict[Block, _State] = {}
        self._recalled: dict[Block, _State] = {}
        self._contention = Contention()
        self._dropping: Block | None = None
        self._give_in_at = 0.0  # 0: faults on that block have been served, so this try does not count

    def __len__(self) -> int:
        return len(self._states)

    def fault(self, region: int, offset: int, serve: Callable[[], None]) -> None:
        """Handle a page fault in shared memory; `serve` is called once this pod has the block."""
        if (block := (region, offset - offset % BLOCK)) not in self._states:
            self._states[block] = _State()
            self._say(WANT, block, False)
        (state := self._states[block]).faults.append((offset, serve))
        if state.here and not (block == self._dropping and self._give_in_at):
            self._serve(state)

    def _serve(self, state: _State) -> None:
        for offset, serve in state.faults:
            state.pages |= 1 << offset % BLOCK // helper.PAGE
            serve()
        state.faults.clear()

    def written(self, region: int, offset: int, size: int) -> None:
        """Mark blocks dirty after a writeback; raises ValueError if this pod does not own them."""
        for start in range(offset - offset % BLOCK, offset + size, BLOCK):
            if (state := self._states.get((region, start))) is None or not state.here:
                raise ValueError("a page was changed that another pod has")
            state.changed = True

    def awaits(self, block: Block) -> bool:
        """Return whether a block was requested and has not arrived."""
        return block in self._states and not self._states[block].here

    def came(self, block: Block) -> None:
        """Take ownership of a requested block and serve its waiting faults."""
        state, now = self._states[block], time.monotonic()
        self.contended |= self._contention.came(block, state.since, now)
        state.here, state.since = True, now
        self._serve(state)

    def recall(self, block: Block) -> None:
        """Start releasing a block of shared memory for another pod, unless it has been released already."""
        if (state := self._states.get(block)) and state.here:
            self._recalled[block] = state

    def recall_all(self) -> None:
        """Start giving up all blocks; call repeatedly until none is left."""
        for block in () if self._recalled else self._states:
            self.recall(block)

    def advance(self) -> float | None:
        """Make progress on giving up recalled blocks, and return the seconds until the next step, if any."""
        now = time.monotonic()
        if self._dropping is None and self._recalled:
            block, state = next(iter(self._recalled.items()))
            if now < state.since + _STAYS_S:
                return state.since + _STAYS_S - now
            self._dropping, self._give_in_at = block, now + _FIRST_PATIENCE_S * (1 + state.tries)
            os.write(self.helper_fd, helper.ORDER.pack(*block, state.pages))
        if self._dropping is None or not self._give_in_at or not self._states[self._dropping].faults:
            return None
        if now < self._give_in_at:
            return self._give_in_at - now
        self._give_in_at = 0.0
        self._serve(self._states[self._dropping])
        return None

    def hear_helper(self) -> None:
        """Handle the helper's reply to a request to drop pages; raises ValueError if it has exited or keeps failing."""
        block, answer = self._dropping, os.read(self.helper_fd, 1)
        if block is None or not answer or self._states[block].tries > _MOST_TRIES:
            raise ValueError("pages of shared memory cannot be taken from the kernel")
        state, self._dropping = self._states[block], None
        if answer != helper.GONE or not self._give_in_at:
            state.tries, state.since = state.tries + 1, time.monotonic()
            self._serve(state)
            return
        del self._states[block], self._recalled[block]
        self._contention.left(block, time.monotonic())
        self._say(GIVE, block, state.changed)
        for offset, serve in state.faults:
            self.fault(block[0], offset, serve)
