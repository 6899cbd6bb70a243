"""The base of both state machines: ordered outputs, timers, and resending of unanswered messages."""

from __future__ import annotations

from enum import StrEnum

import msgspec

from omcore.handoff.inputs import Input
from omcore.handoff.messages import Ask, Message, Status
from omcore.handoff.outputs import Dropped, Output, Send
from omcore.types import JobId, NodeId


class Timer(StrEnum):
    """What a machine may be waiting for.  None of them may resume, delete or give up a sealed copy."""

    RESEND = "resend"
    PREPARE = "prepare"
    READY = "ready"
    GRANT = "grant"
    INVITE = "invite"
    MAX_FREEZE = "max_freeze"
    SILENT = "silent"
    FORGET = "forget"
    REBUILD = "rebuild"
    CLAIM = "claim"


class Timing(msgspec.Struct, frozen=True):
    """The protocol's timeouts and intervals, in seconds."""

    resend_first_s: float = 0.5
    resend_most_s: float = 5.0
    status_s: float = 1.0  # longest gap between a sealed source's questions; far below `silent_s`
    prepare_s: float = 10.0
    invite_s: float = 30.0
    silent_s: float = 5.0
    grant_s: float = 10.0
    forget_s: float = 3600.0
    park_s: float = 60.0
    reminders: tuple[type[Message], ...] = (Status, Ask)
    """Messages that are sent only when an answer is late; a normal move does not need them."""


class StateMachine:
    """A state machine for one job.  It takes one input at a time and returns actions to perform; not thread-safe."""

    __slots__ = ("_jitter", "_now", "_out", "_spoken", "_step_s", "job", "me", "patience", "timers", "timing")

    def __init__(self, job: JobId, me: NodeId, timing: Timing) -> None:
        self.job = job
        self.me = me
        self.timing = timing
        self.patience = 1.0  # set by the driver: the factor by which timeouts grow for slow nodes
        self.timers: tuple[tuple[Timer, float], ...] = ()
        self._out: list[Output] = []
        self._now = 0.0
        self._jitter = 0.0
        self._spoken: tuple[tuple[NodeId, Message], ...] = ()
        self._step_s = timing.resend_first_s

    @property
    def deadline(self) -> float | None:
        """When `tick` next has work, in the driver's monotonic seconds; None: never."""
        return min((due for _, due in self.timers), default=None)

    def handle(self, event: Input, now: float, jitter: float = 0.0) -> list[Output]:
        """Take one input at `now` (monotonic seconds); `jitter` as in `tick`."""
        raise NotImplementedError

    def tick(self, now: float, jitter: float = 0.0) -> list[Output]:
        """Fire the timers that are due.

        `jitter` in -0.2..0.2 varies the next resend interval, so that nodes do not resend in lockstep.
        """
        self._begin(now, jitter)
        for timer, due in self.timers:
            if due <= now:
                self._stop(timer)
                self._fire(timer)
        return self._finish()

    def _begin(self, now: float, jitter: float) -> None:
        self._now = now
        self._jitter = jitter
        self._out = []

    def _finish(self) -> list[Output]:
        """Send new messages, except reminders, schedule resends of all unanswered ones, and return the outputs."""
        said = tuple(self.voice())
        if said != self._spoken:
            for one in said:
                if one not in self._spoken and not isinstance(one[1], self.timing.reminders):
                    self.send(*one)
            self._spoken = said
            self._step_s = self.timing.resend_first_s
            self._stop(Timer.RESEND)
            if said:
                self._arm_resend()
        out, self._out = self._out, []
        return out

    def _arm_resend(self) -> None:
        self._arm(Timer.RESEND, self._step_s * (1 + self._jitter))
        listens = any(timer is Timer.SILENT for timer, _ in self.timers)
        self._step_s = min(self._step_s * 2, self.timing.status_s if listens else self.timing.resend_most_s)

    def _fire(self, timer: Timer) -> None:
        if timer is Timer.RESEND:
            for one in self._spoken:
                self.send(*one)
            self._arm_resend()
        else:
            self.expired(timer)

    def voice(self) -> list[tuple[NodeId, Message]]:
        """Return the messages that the current state repeats until they are answered."""
        raise NotImplementedError

    def expired(self, timer: Timer) -> None:
        """Handle the expiry of a timer other than RESEND."""
        raise NotImplementedError

    def emit(self, *outputs: Output) -> None:
        """Append outputs, in order."""
        self._out.extend(outputs)

    def send(self, to: NodeId | None, message: Message) -> None:
        """Append a Send, once per receiver and message."""
        if to is not None and (one := Send(to, message)) not in self._out:
            self._out.append(one)

    def drop(self, sender: NodeId, message: Message, reason: str) -> None:
        """Refuse a message: it is counted and changes nothing."""
        self._out.append(Dropped(sender, type(message).__name__.lower(), reason))

    def _await(self, timer: Timer, most_s: float) -> None:
        """Arm a timeout for another node, scaled by `patience` for slow machines."""
        self._arm(timer, most_s * self.patience)

    def _arm(self, timer: Timer, after_s: float) -> None:
        self._stop(timer)
        self.timers = (*self.timers, (timer, self._now + after_s))

    def _stop(self, *timers: Timer) -> None:
        self.timers = tuple(one for one in self.timers if one[0] not in timers)
