"""Writes the steps of a move to the engine's log: all of them if it fails, and each at once at level debug.

A step is an input or an output of the state machine.  Only its name is logged, because its fields hold keys and tokens.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable

from omcore.handoff import inputs, outputs
from omcore.types import JobId

log = logging.getLogger(__name__)

_MOST_CHARS = 400  # of a reason


class MoveLog:
    """The steps of one job's open move, as its home or one of its two ends sees them."""

    def __init__(self, job: JobId, now: Callable[[], float]) -> None:
        self._job, self._now = job, now
        self._about = ""  # empty while no move is open
        self._began = 0.0
        self._first: dict[str, float] = {}  # when each step was first taken; messages repeat until they are answered
        self._times = Counter[str]()
        self._reason = ""

    def begin(self, role: str, source: str, dest: str, checks_began: float | None = None) -> None:
        """Start keeping the steps of a move."""
        self._about = f"job={self._job[:8]} as={role} from={source} to={dest}"
        self._began = self._now() if checks_began is None else checks_began
        self._first = {} if checks_began is None else {"checks": 0.0}
        self._times, self._reason = Counter(), ""

    def note(self, step: inputs.Input | outputs.Output) -> None:
        """Keep a step that is about to be taken."""
        if isinstance(step, outputs.Progress | outputs.Dropped):
            return
        name = _name(step)
        log.debug("step job=%s %s", self._job[:8], name)
        if self._about:
            self._first.setdefault(name, self._now() - self._began)
            self._times[name] += 1
            self._reason = self._reason or _reason(step)

    def end(self, done: bool, reason: str = "") -> None:
        """Log the result of the open move, if there is one."""
        about, self._about = self._about, ""
        took_s = self._now() - self._began
        if about and done:
            log.info("move done %s took_s=%.3f", about, took_s)
        elif about:
            why = (reason or self._reason)[:_MOST_CHARS]
            steps = ", ".join(f"{at:.3f} {name}{_repeats(self._times[name])}" for name, at in self._first.items())
            log.warning("move failed %s took_s=%.3f why=%r steps=[%s]", about, took_s, why, steps)
        self._first, self._times = {}, Counter()


def _name(step: object) -> str:
    match step:
        case inputs.Received():
            return f"got {type(step.message).__name__}"
        case outputs.Send():
            return f"sent {type(step.message).__name__}"
        case outputs.WriteRecord():
            return f"now {step.record.state.value}"
    return type(step).__name__


def _reason(step: object) -> str:
    told = getattr(step, "message", None) or getattr(step, "record", None) or step
    return next(filter(None, (getattr(told, field, "") for field in ("reason", "problem", "why"))), "")


def _repeats(times: int) -> str:
    return f" ({times} times)" if times > 1 else ""
