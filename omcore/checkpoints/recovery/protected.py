"""The home's state for a job with checkpoints: which are valid, who stores them, and who must still be notified."""

from __future__ import annotations

import asyncio
import logging
import time
from pathlib import Path

import msgspec

from omcore.checkpoints.recovery.input_log import InputLog
from omcore.checkpoints.recovery.slow_requests import ASK_S
from omcore.checkpoints.recovery.store import write_synced
from omcore.common.file_server import bounded
from omcore.common.text import clean
from omcore.errors import OmError, PeerUnreachable
from omcore.handoff.records import End, Epoch, How
from omcore.jobs.home.doubts import lasting
from omcore.jobs.home.home_job import TELL_S, HomeJob
from omcore.jobs.registry import Jobs
from omcore.jobs.store import RunTime
from omcore.protocol import requests
from omcore.protocol.codec import pack, unpack
from omcore.protocol.messages import Authority, CheckpointNews, Serial, Standing, Standings, StreamIn
from omcore.types import CheckpointPolicy, NodeId, Protection, replace
from omcore.types.input_mark import InputMark

log = logging.getLogger(__name__)

LEDGER = "checkpoints"
FIRST_S = 10.0
"""The delay before the first checkpoint; short, so that problems appear while the user is still watching."""
QUIET_S = 30.0
"""The pause before retrying a node that is up but did not reply, so that each checkpoint need not wait for it."""
KEPT_S = 7 * 86400.0
"""The least for which a job that was cut short keeps its record and its checkpoints: longer than a weekend."""


class Counted(msgspec.Struct, frozen=True):
    """A checkpoint from which the job may resume."""

    serial: Serial
    at: float  # seconds since 1970
    keepers: tuple[NodeId, ...]
    input: InputMark | None = None  # exact, while the one in its description was taken before the freeze
    ran_s: float | None = None  # of the job's time limit


class Ledger(msgspec.Struct, frozen=True):
    """The home's on-disk record of a job's checkpoints; each change is written before it takes effect."""

    last: int = 0  # the last number handed out
    counted: tuple[Counted, ...] = ()  # newest first
    keepers: frozenset[NodeId] = frozenset()  # all that may have one, and so could take the job over
    suspects: frozenset[NodeId] = frozenset()  # a person said that they are off: an old copy may run there
    restarts: int = 0  # since the last checkpoint
    shown: bool = False  # one has been restored in a rehearsal


@bounded
def _read(path: Path) -> Ledger:
    return unpack(path.read_bytes(), Ledger) if path.exists() else Ledger()


class Protected:
    """A job with checkpoints, at its home; `taking.py` and `restart.py` act on it, one at a time."""

    def __init__(self, jobs: Jobs, home: HomeJob, policy: CheckpointPolicy) -> None:
        """Load the home's record of the job's checkpoints; raises OSError or OmError if it cannot be read."""
        self.home, self.policy = home, policy
        self._context = jobs.context
        self._shared = jobs.permissions.system
        self._path = jobs.homes_store.directory(home.id) / LEDGER
        self.ledger = _read(self._path)
        self.taking: asyncio.Task[str] | None = None
        self.restarting = False
        self.alone = False  # the user was warned that no second node could restore the job
        self.trouble = ""  # why the last checkpoint or restart failed
        self.confirmed: set[NodeId] = set()  # nodes that told this engine that they know of no newer home
        self.lost_at = self.retry_at = self._context.now()
        self._ended_at = self.lost_at  # unlike that, also after a restart that failed
        age_s = self.view().age_s
        self.due = self._context.now() + (min(FIRST_S, policy.every_s) if age_s is None else policy.every_s - age_s)
        self.input = InputLog()
        self._taken = 0
        self._told: dict[NodeId, CheckpointNews] = {}
        self._telling: dict[NodeId, asyncio.Task[None]] = {}
        self._quiet: dict[NodeId, float] = {}
        home.checkpoints = self
        home.terminal.on_forget = self.input.add
        self.attempts = 0  # at a checkpoint, that are over
        self._last_attempt: int | None = None  # the one that comes before its time limit
        if self.lost and home.meta.task_of:
            home.ended.clear()  # its list waits for the restart

    def follow(self, policy: CheckpointPolicy | None) -> None:
        """Take over a policy that the user has changed."""
        if policy is not None and policy != self.policy:
            self.policy, self.due = policy, min(self.due, self._context.now() + policy.every_s)

    @property
    def by(self) -> Authority:
        book = self.home.machine.book
        return Authority(book.job, book.generation, book.token)

    def about(self, to: NodeId | None = None) -> bytes:
        """Return the job's serialized description for its keepers, or for the node `to` that is to restart it."""
        about = self.home.about(self.home.terminal.typed if self.home.meta.input else None, to)
        return pack(replace(about, uid=self.home.meta.uid))

    def mark_at(self, offset: int) -> InputMark | None:
        """Return the mark for a new checkpoint that holds the input up to `offset`."""
        if not self.home.meta.input:
            return None
        mark = self.home.terminal.mark_at(offset)
        return mark if mark.crc is not None else replace(mark, crc=self.input.crc_at(mark.offset))

    @property
    def restorable(self) -> bool:
        """Whether the job was cut short, and has a checkpoint to resume from."""
        outcome = self.home.outcome
        return outcome is not None and outcome.restorable and bool(self.ledger.counted)

    @property
    def lost(self) -> bool:
        """Whether it is restorable, and waits for that.  A job that was killed or ran out of time has ended instead."""
        return self.restorable and self.home.outcome is not None and self.home.outcome.kind == "interrupted"

    @property
    def stays(self) -> bool:
        """Whether the journal has an end, and the checkpoints stay all the same."""
        return self.restorable or bool(self.home.suspended and self.ledger.counted)

    @property
    def expired(self) -> bool:
        """Whether the job has ended so long ago that its record and its checkpoints are to go."""
        kept_s = max(KEPT_S, self._context.config.keep_log_hours * 3600)
        return self.restorable and not self.lost and time.time() - self.home.meta.ended > kept_s

    @property
    def lost_s(self) -> float:
        """For how long the job has certainly not run; 0 if only the user says that its node is off."""
        proven = self.restorable and not (self.home.hopeful or self.ledger.suspects)
        return self._context.now() - self._ended_at if proven else 0.0

    @property
    def over(self) -> bool:
        """Whether the job has ended permanently, as far as this home is concerned."""
        return self.home.given_up and not self.stays

    def write(self, ledger: Ledger) -> None:
        """Write and sync the home's record of the job's checkpoints, if it has changed; raises OSError."""
        if ledger != self.ledger:
            write_synced(self._path, pack(ledger))
            self.ledger = ledger

    def say(self, kind: str, text: str) -> None:
        """Report a message on the job's terminal and as a cluster event."""
        self.home.terminal.tell(requests.Notice(text, routine=True))
        if self._shared and kind == "error":  # all users read events, and the reason names files
            text = "trouble with its checkpoints; its owner sees why in omview jobs, or omview checkpoints"
        self._context.cluster.event(kind, self.home.meta.name, text)
        self._context.changed()

    def fail(self, what: str, error: OmError) -> None:
        """Record why a checkpoint or restart failed, and notify the user only of the first failure in a row."""
        before, self.trouble = self.trouble, clean(f"{what}: {error.text.rstrip('.')}", 400)
        if not before:
            self.say("error", f"{self.trouble}. {clean(error.hint, 200)}".rstrip())

    # -- what `HomeJob` asks

    def view(self) -> Protection:
        newest = None if self.over else next(iter(self.ledger.counted), None)
        age_s = max(0.0, time.time() - newest.at) if newest else None
        return Protection(self.policy, age_s, failed=bool(self.trouble), always=self.home.meta.restarts)

    @property
    def remark(self) -> str:
        age_s = self.view().age_s
        if age_s is None or not (self.restorable or self.home.hearing.silent_s is not None):
            return "" if self.over else self.trouble
        offer = f"it has a checkpoint of {lasting(age_s)} ago: omview restore {self.home.meta.name}"
        return f"{self.trouble}; {offer}" if self.restorable and self.trouble else offer

    @property
    def needed(self) -> bool:
        recent, end = time.time() - self.home.meta.ended < TELL_S, self.home.end
        # Keepers that are away ask this node's keeper later, so that one must know.
        untold = self._context.me in self.ledger.keepers and not (end and end.how is How.SUPERSEDED)
        return self.restorable or untold or (recent and bool(self.ledger.suspects))

    def wind_up(self) -> bool:
        """Have a last checkpoint taken before the job's time is up; return whether that attempt is over."""
        if self._last_attempt is None:
            self._last_attempt, self.due = self.attempts + 1, self._context.now()
        return self.attempts >= self._last_attempt

    def rewind_clock(self, serial: Serial) -> None:
        """Put the job's clock back to a checkpoint.  If its time was used up, it gets all of it again."""
        meta, self._last_attempt = self.home.meta, None
        if meta.clock is None:
            return
        if meta.timed_out:
            self.write(replace(self.ledger, counted=tuple(replace(one, ran_s=0.0) for one in self.ledger.counted)))
        (one,) = (one for one in self.ledger.counted if one.serial == serial)
        ran_s, limit = one.ran_s, meta.clock.limit
        if ran_s is None:
            ran_s = min(meta.clock.ran_s, max(0.0, one.at - meta.started))
        warned = meta.clock.warned and ran_s >= limit.seconds - limit.before_s
        self.home.write_down(replace(meta, clock=RunTime(limit, ran_s, warned=warned), ending=None))

    def discard(self) -> None:
        """Give up the checkpoints of a job that does not run, so that it never resumes; raises OSError."""
        waited = self.lost
        self.write(replace(self.ledger, counted=()))
        if waited:
            self.ended()
        self._context.changed()

    def ended(self) -> None:
        self._ended_at = self._context.now()
        if self.taking is not None:
            self.taking.cancel()
        if not self.restarting:
            self.trouble = ""
            self.lost_at = self.retry_at = self._context.now()
        if not self.lost:
            self._quiet.clear()
            self._context.spawn(self._show_end())

    async def _show_end(self) -> None:
        """Report the job's end to keepers before users, so that no keeper offers to restore a finished job."""
        try:
            await self.tell()
        finally:
            if self.home.end is not None:
                self.home.ended.set()

    def took_input(self, taken: int | None = None, again: bool = True) -> None:
        """Replay to a restarted job the next chunk of input that its terminal no longer buffers."""
        self._taken = self._taken if taken is None else taken
        for offset, data in self.input.after(self._taken, again):
            self.home.streams.tell_runner(StreamIn(self.home.id, offset, data, False))

    # -- keepers

    def _news(self) -> CheckpointNews:
        end, ledger = self.home.end, self.ledger
        last = self.by.generation, max(0, ledger.last - (self.taking is not None))
        status = end.status if end is not None and self.over else None
        return CheckpointNews(self.by, tuple(one.serial for one in ledger.counted), last, status, self._knows_end)

    @property
    def _knows_end(self) -> bool:
        return self.stays and self.home.end is not None and self.home.end.how is not How.LOST

    def tell_soon(self) -> None:
        """Start sending checkpoint updates to the responding nodes that have not acknowledged them."""
        context, end = self._context, self.home.end
        if (end is not None and end.how is How.SUPERSEDED) or not self.home.durable:
            return
        news = self._news()
        for node in (self.ledger.keepers | self.ledger.suspects) - self._telling.keys():
            if context.is_lost(node):
                self._quiet.pop(node, None)
            elif self._told.get(node) != news and context.now() >= self._quiet.get(node, 0.0):
                self._telling[node] = context.spawn(self._tell(node, news))

    async def tell(self) -> None:
        """Send checkpoint updates to the keepers now, and wait briefly for their replies."""
        for _ in range(2):  # older news may be on their way
            self.tell_soon()
            if self._telling:
                await asyncio.wait(self._telling.values(), timeout=ASK_S / 2)

    async def _tell(self, node: NodeId, news: CheckpointNews) -> None:
        try:
            told = next(iter((await self._context.ask(node, news, Standings, ASK_S)).jobs), None)
            if told is not None and told.generation > self.by.generation:
                self.give_way(told)
                return
            if node == self.home.runner or not (told and told.holds):  # else it may be taking the job over just now
                self.confirmed.add(node)
            if news == self._news():
                empty = {node} if not (self.taking or self.restarting or (told and told.kept)) else set()
                suspects = self.ledger.suspects - (set() if self.restarting else {node})
                self.write(replace(self.ledger, keepers=self.ledger.keepers - empty, suspects=suspects))
                if not (self.taking or self.restarting):
                    self._told[node] = news
        except PeerUnreachable:
            self._quiet[node] = self._context.now() + QUIET_S
        except (OmError, OSError) as error:
            log.info("keeper not told job=%s error=%s", self.home.id[:8], error)
        finally:
            del self._telling[node]

    def give_way(self, later: Standing) -> None:
        """If the job is not running here, record that another node has since become its home."""
        if self.stays and not self.home.launching and self.home.durable:
            book, epoch = self.home.machine.book, Epoch(later.generation, 0)
            self.home.reopen(replace(book, owner=later.home, epoch=epoch, end=End(How.SUPERSEDED)))

    def close(self, end: End) -> None:
        """Record the final exit status of a lost job."""
        if self.restorable and self.home.durable:
            self.home.reopen(replace(self.home.machine.book, end=end))
