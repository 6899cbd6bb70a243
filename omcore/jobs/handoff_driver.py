"""The loop around a handoff machine: inputs go in, what it says is carried out strictly in order, timers wake it."""

from __future__ import annotations

import asyncio
import random
from collections import deque
from collections.abc import Callable

from omcore.moves.state_machine.inputs import Input
from omcore.moves.state_machine.machine import Machine
from omcore.moves.state_machine.outputs import Output

RETRY_S = 0.5
"""Pause before an output that could not be carried out is tried again."""
JITTER = 0.2
"""How far the next repetition of a message is stretched or shortened, so that nodes do not march in step."""


class Driver:
    """One machine at work.

    `act` carries out one output.  Where it returns False (a record that a full tmpfs does not take) that output and
    all after it wait for `RETRY_S`; where it raises, that output is over, and the rest follows at once, but never only
    with the next message.
    """

    def __init__(
        self,
        machine: Machine,
        act: Callable[[Output], bool | None],
        now: Callable[[], float],
        patience: Callable[[], float] = lambda: 1.0,
    ) -> None:
        self._machine = machine
        self._act = act
        self._now = now
        self._patience = patience
        self._todo: deque[Output] = deque()
        self._working = False
        self._timer: asyncio.Handle | None = None

    def feed(self, item: Input) -> None:
        """Give the machine an input and carry out what it says."""
        self._machine.patience = self._patience()
        self._todo.extend(self._machine.handle(item, self._now(), _jitter()))
        self._work_off()

    def close(self) -> None:
        """The engine ends: nothing wakes the machine any more."""
        if self._timer:
            self._timer.cancel()
            self._timer = None

    def _work_off(self) -> None:
        """Carry out what waits; an output that makes the machine speak again queues what it says behind the rest."""
        if self._working:
            return
        self._working = True
        pause = 0.0
        try:
            while self._todo:
                first = self._todo.popleft()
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
            self._timer = loop.call_later(pause, self._work_off)
        elif self._machine.deadline is not None:
            self._timer = loop.call_at(self._machine.deadline, self._tick)

    def _tick(self) -> None:
        self._timer = None
        self._todo.extend(self._machine.tick(self._now(), _jitter()))
        self._work_off()


def _jitter() -> float:
    return random.uniform(-JITTER, JITTER)
