"""Tracks a move's steps, bytes and freeze time, and holds the future that its caller awaits."""

from __future__ import annotations

import asyncio

import msgspec

from omcore.common.text import clean
from omcore.errors import AFTER_ROUNDS, MigrationError, Refused
from omcore.protocol.messages import Progressed
from omcore.types import Check, CopiedAhead, JobId, MoveView, NodeId, Step, replace

FROZEN_STEPS = (Step.FREEZE, Step.SHIP, Step.RESTORE, Step.COMMIT)
ORDER = tuple(Step)


def _future() -> asyncio.Future[None]:
    return asyncio.get_running_loop().create_future()


BY_QUEUE, BY_OWNER, BY_SUSPENSION = "queue", "owner", "suspension"
NEED_CORES = ("balancer", "alert", BY_QUEUE, BY_OWNER)
"""These move a job only to where its cores are free.  For the user or a drain, a crowded node is better than none."""
BY_ITSELF = (*NEED_CORES, BY_SUSPENSION)
"""The initiators of automatic moves, which count against a job's hourly limit."""
_MOST_LOSSES = 100


class MoveProgress(msgspec.Struct):
    """The progress of one move, as recorded by the job's home.

    The freeze is what the job itself sees: what it spent stopped at the source until the seal left, plus what it
    spent at the dest from the seal's arrival until it ran; each node measures its part by its own clock.
    """

    ticket: str
    job: JobId
    name: str
    user: str
    source: NodeId
    dest: NodeId
    by: str
    started: float
    forecast_s: float = 0.0  # of the freeze; 0: not known yet
    forecast_total_s: float = 0.0
    step: Step = Step.CHECK
    changed: float = 0.0  # time of the last progress report
    done: asyncio.Future[None] = msgspec.field(default_factory=_future)
    bytes_done: int = 0
    bytes_total: int = 0
    frozen_since: float | None = None
    freeze_source_s: float | None = None
    freeze_dest_s: float | None = None
    freeze_home_s: float | None = None
    cpu_s: float = 0.0  # CPU time that the job had used at preflight
    ended_at: float | None = None
    error: str = ""
    hint: str = ""
    ahead: CopiedAhead | None = None
    cancelled: bool = False
    losses: tuple[Check, ...] = ()  # of the frozen job

    @property
    def bytes_sent(self) -> int:
        """The bytes sent so far: the images, and the memory that was copied ahead of the freeze."""
        return self.bytes_total + (self.ahead.bytes_done if self.ahead else 0)

    @property
    def running(self) -> bool:
        """True until the move has ended."""
        return self.ended_at is None

    @property
    def freeze_s(self) -> float | None:
        """Seconds for which the job was frozen; None while unknown."""
        if self.freeze_source_s is not None and self.freeze_dest_s is not None:
            return self.freeze_source_s + self.freeze_dest_s
        return self.freeze_home_s

    def step_to(self, step: Step, now: float) -> None:
        """Advance the move to a later step.  Reports from source and destination may arrive out of order."""
        if not self.running or ORDER.index(step) <= ORDER.index(self.step):
            return
        self.step, self.changed = step, now
        if step in FROZEN_STEPS and self.frozen_since is None:
            self.frozen_since = now

    def figures(self, message: Progressed, from_source: bool, now: float) -> None:
        """Record the byte counts and times reported by the source or the destination."""
        self.changed = now
        if message.ahead is not None and from_source:
            self.ahead = replace(message.ahead, given_up=clean(message.ahead.given_up, 200))
        if message.losses and from_source:
            self.losses = tuple(
                Check.warning(clean(one.code, 40), clean(one.text, 400), loss=True)
                for one in message.losses[:_MOST_LOSSES]
            )
        if message.total > 0:
            self.bytes_done, self.bytes_total = min(max(0, message.done), message.total), message.total
        if message.frozen_s > 0:
            if from_source:
                self.freeze_source_s = message.frozen_s
            else:
                self.freeze_dest_s = message.frozen_s
        if message.step in FROZEN_STEPS:
            self.step_to(Step(message.step), now)

    def failed(self, text: str, hint: str, code: str, now: float) -> bool:
        """Mark the move as failed.  Return True if the job was never frozen."""
        refused = self.step in (Step.CHECK, Step.PREPARE)
        error = (Refused if refused else MigrationError)(text, hint)
        if not self.cancelled:
            error.code = code or (AFTER_ROUNDS if self.ahead and self.ahead.rounds and not refused else "")
        self.ended(Step.REFUSED if refused else Step.BACK, now, error)
        return refused

    def ended(self, step: Step, now: float, error: MigrationError | None = None) -> None:
        """Mark the move as finished and wake its caller."""
        if not self.running:
            return
        self.step, self.ended_at = step, now
        if self.frozen_since is not None:
            self.freeze_home_s = now - self.frozen_since
        if error is not None:
            self.error, self.hint = error.text, error.hint
        if not self.done.done():
            if error is None:
                self.done.set_result(None)
            else:
                self.done.set_exception(error)
                self.done.exception()  # mark as retrieved: the caller may be gone

    def view(self, source: int, dest: int, now: float) -> MoveView:
        """Return the move as front ends show it."""
        frozen = None if self.frozen_since is None or not self.running else now - self.frozen_since
        done, total = self.bytes_done, self.bytes_total
        if self.ahead is not None:
            done += self.ahead.bytes_done
            total += max(done, self.ahead.bytes_total) if self.frozen_since is None else self.ahead.bytes_done
        return MoveView(
            id=f"{self.job}.{self.ticket}",
            job=self.job,
            name=self.name,
            user=self.user,
            source=source,
            dest=dest,
            step=self.step,
            started_age_s=now - self.started,
            bytes_done=done,
            bytes_total=total,
            freeze_s=None if self.running else self.freeze_s,
            frozen_for_s=frozen,
            total_s=None if self.ended_at is None else self.ended_at - self.started,
            by=self.by,
            error=self.error,
            hint=self.hint,
            forecast_freeze_s=self.forecast_s or None,
            forecast_total_s=self.forecast_total_s or None,
            ahead=self.ahead,
        )
