"""Tracks the blocks of shared memory that one pod owns or has requested, and releases them for other pods.

While the helper drops a block's pages, new faults on it wait.  Each of them keeps its page locked, so the helper is
only told of pages that the kernel was given.  The kernel may have dropped one of those by itself and now be asking for
it: if the helper takes too long, the faults are served and the eviction is retried.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable

import msgspec

from omcore.forwarding.memory import helper
from omcore.forwarding.memory.directory import BLOCK, GIVE, MOST_AHEAD, WANT, Block, following

_STAYS_S = 0.003  # or it could leave before the thread that wanted it has run
_FIRST_PATIENCE_S, _MOST_TRIES = 0.1, 1000
_USED_FOR_ONE_AHEAD = 4  # so at most a fifth of the blocks is fetched in vain
_RECENT_S, _PERIOD_S, _BAD_PERIODS, _BAD_SHARE = 2.0, 1.0, 10, 0.25


class _State(msgspec.Struct, eq=False):
    """The state of one block of shared memory in this pod."""

    here: bool = False
    changed: bool = False
    since: float = msgspec.field(default_factory=lambda: time.monotonic())
    pages: int = 0  # a bit for each page that the kernel may have
    tries: int = 0
    ahead: int = 0  # how many of the following blocks were requested with it
    faults: list[tuple[int, Callable[[], None]]] = []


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
        self._dropping: list[Block] = []
        self._withheld: dict[Block, _State] = {}  # those of them on which no fault was served, so that this try counts
        self._give_in_at = 0.0

    def __len__(self) -> int:
        return len(self._states)

    def fault(self, region: int, offset: int, serve: Callable[[], None]) -> None:
        """Handle a page fault in shared memory; `serve` is called once this pod has the block."""
        if (block := (region, offset - offset % BLOCK)) not in self._states:
            self._states[block] = _State()
            self._say(WANT, block, False)
        (state := self._states[block]).faults.append((offset, serve))
        if state.here and block not in self._withheld:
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

    def look_ahead(self, block: Block) -> int:
        """Await the blocks after a requested one too, if those before it were all used; return how many."""
        state, used = self._states[block], 0
        while used < MOST_AHEAD * _USED_FOR_ONE_AHEAD:
            if not (before := self._states.get((block[0], block[1] - (used + 1) * BLOCK))) or not before.pages:
                break
            used += 1
        for one in following(block, used // _USED_FOR_ONE_AHEAD):
            if one in self._states:
                break
            self._states[one] = _State()
            state.ahead += 1
        return state.ahead

    def came(self, block: Block, granted: int = 0) -> None:
        """Take ownership of a requested block and serve its waiting faults; raises ValueError.

        `granted`: how many of the blocks from `look_ahead` will come too.
        """
        state, now = self._states[block], time.monotonic()
        if granted > state.ahead:
            raise ValueError("more blocks were granted than requested")
        if state.faults:
            self.contended |= self._contention.came(block, state.since, now)
        state.here, state.since = True, now
        self._serve(state)
        for one in following(block, state.ahead)[granted:]:
            self._forget(one)

    def _forget(self, block: Block) -> None:
        """Forget a block that is not here, and request it again if faults wait for it."""
        for offset, serve in self._states.pop(block).faults:
            self.fault(block[0], offset, serve)

    def recall(self, block: Block) -> None:
        """Start releasing a block of shared memory for another pod, unless it has been released already."""
        if (state := self._states.get(block)) and state.here:
            self._recalled[block] = state

    def recall_all(self) -> None:
        """Start giving up all blocks; call repeatedly until none is left."""
        for block in () if self._recalled else sorted(self._states):
            self.recall(block)

    def advance(self) -> float | None:
        """Make progress on giving up recalled blocks, and return the seconds until the next step, if any."""
        now = time.monotonic()
        if not self._dropping and self._recalled:
            first = next(iter(self._recalled.values()))
            if now < first.since + _STAYS_S:
                return first.since + _STAYS_S - now
            self._give_in_at = now + _FIRST_PATIENCE_S * (1 + first.tries)
            self._begin_dropping(now)
        for block in [block for block, state in self._withheld.items() if state.faults]:
            if now < self._give_in_at:
                return self._give_in_at - now
            self._serve(self._withheld.pop(block))
        return None

    def _begin_dropping(self, now: float) -> None:
        for block, state in self._recalled.items():
            if now < state.since + _STAYS_S or len(self._withheld) == helper.MOST_ORDERS:
                break
            self._withheld[block] = state
        self._dropping = list(self._withheld)
        os.write(self.helper_fd, b"".join(helper.ORDER.pack(*one, self._states[one].pages) for one in self._dropping))

    def hear_helper(self) -> None:
        """Handle the helper's reply to a request to drop pages; raises ValueError if it has exited or keeps failing."""
        answers = os.read(self.helper_fd, helper.MOST_ORDERS)
        if not 0 < len(answers) <= len(self._dropping) or self._states[self._dropping[0]].tries > _MOST_TRIES:
            raise ValueError("pages of shared memory cannot be taken from the kernel")
        for answer in answers:
            state = self._states[block := self._dropping.pop(0)]
            if self._withheld.pop(block, None) and answer == helper.GONE[0]:
                del self._recalled[block]
                self._contention.left(block, time.monotonic())
                self._say(GIVE, block, state.changed)
                self._forget(block)
            else:
                state.tries, state.since = state.tries + 1, time.monotonic()
                self._serve(state)
