"""The home's side of a job's streams: connects the runner's messages with the terminal."""

from __future__ import annotations

import asyncio
import contextlib
import errno
from collections.abc import Callable

from omcore.common import file_server
from omcore.common.text import clean
from omcore.handoff import inputs
from omcore.handoff.records import End, Epoch
from omcore.jobs.home.descriptors import DescriptorRelay
from omcore.jobs.home.home_streams import Terminal
from omcore.jobs.home.interfaces import JobAtHome
from omcore.jobs.store import Meta
from omcore.protocol import requests
from omcore.protocol.frames import ALONE, ONLY_OTHERS, OTHERS, STEPS, STREAMS, WINDOW
from omcore.protocol.messages import (
    AskOwner,
    Owner,
    PieceIn,
    PieceOut,
    StreamAck,
    StreamClose,
    StreamIn,
    StreamOut,
    StreamResize,
    StreamSignal,
    Welcome,
)
from omcore.protocol.messages.terminal import Family
from omcore.types import NodeId, replace

SYNC_S = 0.2
"""Minimum interval between syncs of a log that nobody reads.  Unsynced output is not acknowledged."""
FAILED_S = 1.0
ASK_RUNNER_S = 10.0
"""How often a silent remote runner is asked whether it still has the job."""
ASKS_HERE_PER_S = 2
"""How often this node checks that it still runs its own jobs, summed over all of them."""


def _stream_signal(meta: Meta, seq: int, flagged: int) -> StreamSignal:
    signum = flagged & ~(ALONE | OTHERS | ONLY_OTHERS | STEPS)
    others = signum if flagged & (OTHERS | ONLY_OTHERS) else 0
    to_root, alone = 0 if flagged & ONLY_OTHERS else signum, bool(flagged & ALONE)
    return StreamSignal(meta.id, seq, to_root, alone, others, causes=meta.causes, steps=bool(flagged & STEPS))


class HomeStreams:
    """Connects one job's terminal with the job's current runner."""

    def __init__(self, home: JobAtHome, terminal: Terminal) -> None:
        self._home = home
        self._context = home.context
        self.terminal = terminal
        terminal.on_ack = lambda stream, offset: self.tell_runner(StreamAck(home.id, stream, offset))
        terminal.on_input = lambda offset, data, eof: self.tell_runner(StreamIn(home.id, offset, data, eof))
        terminal.on_signal = lambda seq, signum: self.tell_runner(_stream_signal(home.meta, seq, signum))
        self.descriptors = DescriptorRelay(
            lambda piece: self.tell_runner(PieceIn(home.id, piece)), adopted=bool(home.meta.deputy)
        )
        self.stopped = 0  # signal by which its user stopped it
        self.paused = False  # frozen, because its node is not lent now
        self.started = False  # the runner has confirmed that the job runs
        self.family = Family()  # of a part
        self.unprotected = ""  # which of its changes to files a restart could not undo
        self.on_family: set[Callable[[], None]] = set()
        self.heard = 0.0
        self.waits = ""  # why the disk takes no output
        self.taken = 0  # of the input, by the runner's last report; less than the terminal's during a replay
        self._asked = 0.0
        self._resent_from, self._resend_at = -1, 0.0  # the input's offset at the last resend; when the next is due
        self._urgent = False  # query the runner at the next tick
        self._await: End | None = None
        self.closed: set[str] = set()  # pipes that nobody reads any more
        terminal.on_unsynced = self._unsynced
        self._syncing: asyncio.Task[None] | None = None
        self._synced_at = 0.0
        self._press = asyncio.Event()

    def tell_runner(self, message: object) -> None:
        """Send a message to the job's current runner; it may be lost."""
        if self._home.end is None:
            self._context.post(self._home.runner, message)

    def output(self, sender: NodeId, message: StreamOut) -> None:
        """Accept output that the job wrote."""
        if self._rewinds(message.generation, message.epoch, None):
            return
        move = self._home.machine.book.move
        speakers = {self._home.runner} if move is None else {self._home.runner, move.source, move.dest}
        if sender not in speakers or message.stream not in self.terminal.logs:
            return
        before = self.terminal.received(message.stream)
        try:
            self.terminal.deliver(message.stream, message.offset, message.data)
        except OSError as error:  # disk full: nothing is acknowledged, so the job waits and loses nothing
            self._waits(error)
            return
        if self.terminal.attached and self.terminal.received(message.stream) > before:  # else after the sync
            self._flows()
        if message.stream in self.closed:  # the runner missed the close: lost, or sent during a move
            self.tell_runner(StreamClose(self._home.id, message.stream))
        self._check_output()

    def piece(self, sender: NodeId, message: PieceOut) -> None:
        """Forward the runner's data for a job's descriptors above 2 to `omview run`."""
        if sender == self._home.runner:
            self.descriptors.from_runner(message.data, self._context.now())

    def await_output(self, end: End) -> None:
        """Notify the state machine once all output up to the job's final totals has arrived."""
        self._await = end
        self._check_output()

    def _check_output(self) -> None:
        if self._await is not None and all(
            self.terminal.safe(stream) >= total
            for stream, total in zip(("out", "err", "tty"), self._await.totals, strict=False)
        ):
            self._await = None
            self._home.feed(inputs.AllOutputDelivered())

    def runner_says(self, sender: NodeId, message: Owner) -> None:
        """Handle the runner's report of how much input it has taken and whether the job is stopped."""
        epoch = Epoch(message.generation, message.epoch)
        self._home.runs_at(sender, epoch)
        if sender != self._home.runner or epoch != self._home.epoch:
            return
        if self._rewinds(*epoch, message.began if message.hello else None):
            return
        if not self.heard or message.taken > self.terminal.typed:
            self.terminal.adopt_input(message.taken, message.sig_taken)
        self.heard = self._context.now()
        self._urgent = False
        self.started, self.taken, self.paused = True, message.taken, message.paused
        self.terminal.took_input(message.taken)
        self._home.note_end_of_input(message.taken)
        if self._home.checkpoints:
            self._home.checkpoints.took_input(message.taken, message.hello)
        self.terminal.took_signals(message.sig_taken)
        if (unprotected := clean(message.unprotected, 400)) != self.unprotected:
            self.unprotected = unprotected
            self._context.changed()
        self.terminal.want(*message.wanted)
        self.terminal.closed(message.closed)
        self._home.files_are(clean(message.note, 600), clean(message.notice, 900))
        if message.family and message.family != self.family:
            self.family = message.family
            for tell in self.on_family:
                tell()
        if message.stopped != self.stopped:
            self.stopped = message.stopped
            if message.stopped:
                self.terminal.tell(requests.Stopped(message.stopped))
            self._context.changed()
        if message.hello:
            if self._home.end is None and self._home.machine.book.move is None:
                self._home.unpark()  # a previous engine may have died before doing this
            self._skip_lost(message.acked)
            # Report what is safe, not what was received: the runner must keep unsynced output.
            received = (self.terminal.safe("out"), self.terminal.safe("err"), self.terminal.safe("tty"))
            self._context.post(sender, Welcome(self._home.id, received))
            self._home.tell_wishes()
            self.terminal.acknowledge_all()
            self.terminal.resend_input(message.taken, message.sig_taken)
            if self.terminal.window:
                self.tell_runner(StreamResize(self._home.id, *self.terminal.window))
            for stream in self.closed:
                self.tell_runner(StreamClose(self._home.id, stream))

    # -- the disk, while nobody reads

    def _unsynced(self) -> None:
        if self.terminal.pressing():
            self._press.set()
        if self._syncing is None:
            self._syncing = self._context.spawn(self._sync())

    async def _sync(self) -> None:
        """Sync the logs every `SYNC_S` at most, or sooner if the job would have to wait."""
        try:
            while self.terminal.unsynced():
                if not self.terminal.pressing():
                    self._press.clear()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(max(0.0, self._synced_at + SYNC_S - self._context.now())):
                        await self._press.wait()
                ends = self.terminal.unsynced()
                try:
                    await asyncio.to_thread(self.terminal.sync, ends)
                except OSError as error:
                    self.terminal.not_synced(ends)
                    self._waits(error)
                    await asyncio.sleep(FAILED_S)
                else:
                    self.terminal.synced(ends)
                    self._flows()
                    self._check_output()
                self._synced_at = self._context.now()
        finally:
            self._syncing = None

    def _waits(self, error: OSError) -> None:
        if not self.waits:
            self.waits = (
                f"its output waits: {file_server.EXPIRED if error.errno == errno.EKEYEXPIRED else error.strerror}"
            )
            self._home.note = self._home.note or self.waits
            self._context.cluster.event("error", self._home.meta.name, self.waits)

    def _flows(self) -> None:
        if self.waits and self._home.note == self.waits:
            self._home.note = ""
        self.waits = ""

    # -- after a doubt

    def _rewinds(self, generation: int, number: int, began: tuple[int, int, int] | None) -> bool:
        """Rewind the streams to the freeze, once, after the user resolves a doubt.  Return True to ignore the message:
        it is from an earlier run, or `began` has not yet given the offsets.
        """
        floor, epoch = self._home.machine.book.out_floor, Epoch(generation, number)
        if epoch < floor:
            return True
        if epoch != floor or Epoch(*self._home.meta.floor) == floor:
            return False
        if began is None:
            return True
        again = sum(self.terminal.rewind(stream, offset) for stream, offset in zip(STREAMS, began, strict=True))
        self._home.write_down(replace(self._home.meta, floor=floor))
        where = self._context.cluster.name(self._home.runner)
        text = f"it resumes on {where} from the freeze, and writes the last {again} bytes of its output again"
        self.terminal.tell(requests.Notice(text, routine=True))
        self._home.note = text
        self._context.cluster.event("back", self._home.meta.name, text)
        return False

    def _skip_lost(self, acked: tuple[int, ...]) -> None:
        """Skip output that this node lost in a power failure and the runner has dropped, or it would wait forever."""
        lost = sum(self.terminal.skip(stream, offset) for stream, offset in zip(STREAMS, acked, strict=False))
        if lost:
            self._home.note = f"{lost} bytes of its output were lost when {self._context.info.name} went down"
            self._context.cluster.event("error", self._home.meta.name, self._home.note)

    def resize(self, rows: int, cols: int) -> None:
        """Forward the new size of the caller's terminal to the runner."""
        if 0 < rows < 10_000 and 0 < cols < 10_000:
            self.terminal.window = (rows, cols)
            self.tell_runner(StreamResize(self._home.id, rows, cols))

    def close_output(self, stream: str) -> None:
        """Close an output pipe that nobody reads any more.  A terminal stays open."""
        if stream in ("out", "err"):
            self.closed.add(stream)
            self.tell_runner(StreamClose(self._home.id, stream))

    def ask_soon(self) -> None:
        """Query the job's runner at the next tick: it responds again, but may have lost the job."""
        self._urgent = True

    def tick(self, now: float) -> None:
        """Once a second while the job runs, resend unacknowledged input and query a silent runner."""
        if self.terminal.waiting:
            self._resend(now)
        soon = self._urgent or not self.heard
        if not soon and now - self.heard <= ASK_RUNNER_S:
            return
        own_s = self._context.sample.jobs_here / ASKS_HERE_PER_S if self._home.runner == self._context.me else 0.0
        if now - self._asked > (1.0 if soon else max(ASK_RUNNER_S, own_s)):
            self._asked = now
            self.tell_runner(AskOwner(self._home.id))

    def _resend(self, now: float) -> None:
        """Resend input and signals.  A job that does not read its input costs a `WINDOW` a second at most."""
        terminal = self.terminal
        if terminal.signalled or terminal.taken != self._resent_from or now >= self._resend_at:
            self._resent_from, self._resend_at = terminal.taken, now + (terminal.typed - terminal.taken) // WINDOW
            terminal.resend_input(terminal.taken, 0)
