"""Runs a move's state machine: feeds it inputs, executes its outputs strictly in order, and fires its timers."""

from __future__ import annotations

import asyncio
import random
from collections import deque
from collections.abc import Callable

from omcore.handoff.inputs import Input
from omcore.handoff.machine import StateMachine
from omcore.handoff.outputs import Output

RETRY_S = 0.5
"""Pause before an output that could not be carried out is tried again."""
JITTER = 0.2
"""Random variation of the resend interval, so that nodes do not resend in lockstep."""


class Driver:
    """Drives one state machine.

    `act` executes one output.  If it returns False (a record does not fit on a full tmpfs), that output and all later
    ones wait for `RETRY_S`.  If it raises, that output is skipped and the rest follow at once, without waiting for the
    next message.  `note` is shown each input and output first.
    """

    def __init__(
        self,
        machine: StateMachine,
        act: Callable[[Output], bool | None],
        now: Callable[[], float],
        patience: Callable[[], float] = lambda: 1.0,
        note: Callable[[Input | Output], None] = lambda step: None,
    ) -> None:
        self._machine = machine
        self._act = act
        self._now = now
        self._patience = patience
        self._note = note
        self._todo: deque[Output] = deque()
        self._working = False
        self._timer: asyncio.Handle | None = None

    def feed(self, item: Input) -> None:
        """Feed an input to the state machine and execute its outputs in order."""
        self._note(item)
        self._machine.patience = self._patience()
        self._todo.extend(self._machine.handle(item, self._now(), _jitter()))
        self._run_outputs()

    def close(self) -> None:
        """Cancel the state machine's timer."""
        if self._timer:
            self._timer.cancel()
            self._timer = None

    def _run_outputs(self) -> None:
        """Execute the queued outputs.  Any outputs that they trigger join the end of the queue."""
        if self._working:
            return
        self._working = True
        pause = 0.0
        try:
            while self._todo:
                first = self._todo.popleft()
                self._note(first)
                if self._act(first) is False:
                    self._todo.appendleft(first)
                    pause = RETRY_S
                    return
        finally:
            self._working = False
            self._arm(pause)

    def _arm(self, pause: float) -> None:
        self.close()
        loop = asyncio.get_running_loop()
        if self._todo:
            self._timer = loop.call_later(pause, self._run_outputs)
        elif self._machine.deadline is not None:
            self._timer = loop.call_at(self._machine.deadline, self._tick)

    def _tick(self) -> None:
        self._timer = None
        self._todo.extend(self._machine.tick(self._now(), _jitter()))
        self._run_outputs()


def _jitter() -> float:
    return random.uniform(-JITTER, JITTER)
