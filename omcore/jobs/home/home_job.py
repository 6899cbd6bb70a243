"""A job at its home: its journal, its terminal, and the state machine that decides where it runs."""

from __future__ import annotations

import asyncio
import logging
import random
import signal
import time
from typing import Any

from omcore.common import faults
from omcore.common.file_server import Stalled
from omcore.errors import MigrationError, Refused
from omcore.handoff import inputs, outputs
from omcore.handoff.home_move import can_cancel
from omcore.handoff.home_state import HomeState
from omcore.handoff.records import Duty, End, Epoch, How, Journal
from omcore.jobs.context import JobContext
from omcore.jobs.handoff_driver import Driver
from omcore.jobs.home.doubts import AWAITED, doubt_view, waits_view
from omcore.jobs.home.exit_messages import ending
from omcore.jobs.home.job_view import job_view
from omcore.jobs.home.lost_runner import RunnerWatch
from omcore.jobs.home.progress import BY_ITSELF, MoveProgress
from omcore.jobs.home.state import HomeJobState
from omcore.jobs.home.streams import HomeStreams
from omcore.jobs.info import About, checked_about
from omcore.jobs.move_terms import MoveTerms
from omcore.jobs.store import Meta
from omcore.protocol import requests
from omcore.protocol.codec import pack
from omcore.protocol.messages import NotOwner, Owner, PieceOut, Progressed, StreamOut
from omcore.types import DoubtView, JobState, JobView, NodeId, Step, replace
from omcore.types.saved import FOR_ROOM

log = logging.getLogger(__name__)

TELL_S = 7 * 24 * 3600.0
"""How long an ended job is kept only because a former home of it has not come back."""
WAIT_S = 15.0
"""Report which node a move waits for after this long without progress, and at least three times its forecast."""


class HomeJob(HomeJobState):
    """One job whose home is here."""

    def __init__(self, jobs: JobContext, meta: Meta, journal: Journal, new: bool) -> None:
        super().__init__(jobs, meta, journal)
        self.streams = HomeStreams(self, self.terminal)
        self.launching = new  # while the runner starts the job, its answers about the job prove nothing
        self.disk_errors = 0
        self._silent: NodeId | None = None  # the node that the open move waits for, once worth reporting
        self._opened = self.context.now()
        self.hearing = RunnerWatch(self, self.streams)
        self._driver = Driver(self.machine, self._act, self.context.now, self._patience)
        self.feed(inputs.Opened(journal, new))
        self.release_files()

    def launched(self) -> None:
        """Note that the job has started on its runner."""
        self.launching, self.streams.started = False, True

    def _patience(self) -> float:
        """Return the factor by which time limits grow for the nodes of the job's move."""
        journal = self.machine.journal
        if journal is None:
            return 1.0
        return self.context.patience(journal.owner, journal.move.dest if journal.move else None)

    def about(self, input_bytes: int | None = None) -> About:
        """Return the description of the job for its runner, or for an image that holds `input_bytes` of its input."""
        meta = self.meta
        about = About(meta.name, meta.command, meta.user, meta.cwd, meta.tty, meta.files, checkpoints=meta.checkpoints)
        about = replace(about, request=meta.request)
        if input_bytes is not None and 0 not in meta.tty:
            about = replace(about, input=self.terminal.mark_at(input_bytes))
        age_s = max(0.0, time.time() - meta.started)
        wishes = tuple(" ".join(meta.wishes.words).split())
        return checked_about(replace(about, locked=meta.locked, wishes=wishes, moves=meta.moves, age_s=age_s))

    # -- the machine

    def feed(self, item: inputs.Input) -> None:
        """Feed an input to the state machine and execute its outputs in order."""
        self._driver.feed(item)

    def _act(self, action: outputs.Output) -> bool:
        match action:
            case outputs.Send():
                faults.sending("home", action.message)
                self.context.post(action.to, action.message)
            case outputs.WriteJournal():
                # Keep all input while a move is open: the user may still return to the source's copy.
                self.terminal.moving = action.journal.move is not None
                return self._write(action)
            case outputs.RunnerIs():
                self.runner_is(action.runner, action.epoch)
            case outputs.Progress():
                self._progress(action.epoch, action.step)
            case outputs.MoveEnded():
                self._move_ended(action)
            case outputs.AwaitOutput():
                self.streams.await_output(action.end)
            case outputs.ReportEnd():
                self._report_end(action.end)
            case outputs.Reopened():
                self._reopened()
            case outputs.Doubt():
                self._doubted(action)
            case outputs.DiskBad():
                self.disk_errors += 1
                self.note = f"writing to the disk failed: {action.error}"
                self.context.cluster.event("error", self.meta.name, self.note)
            case outputs.Dropped():
                log.debug("dropped job=%s kind=%s reason=%s", self.id[:8], action.kind, action.reason)
            case _:
                log.error("home machine asked for %s", type(action).__name__)
        return True

    # -- doubt

    def _doubted(self, doubt: outputs.Doubt) -> None:
        if not doubt.kind:
            self.doubt, self.note = None, ""
            self.context.changed()
            return
        self.doubt = doubt
        view = self.doubt_view()
        assert view is not None
        self.note = view.text
        words = " or ".join(choice.word for choice in view.choices)
        hint = f"You decide: omview resolve {self.meta.name} {words}"
        if (progress := self._current()) is not None:
            progress.ended(
                Step.BACK, self.context.now(), MigrationError(f"{self.meta.name} is in doubt: {view.text}.", hint)
            )
        self.context.cluster.event("doubt", self.meta.name, view.text)
        self.terminal.tell(requests.Notice(self.notice))
        self.context.changed()

    @property
    def notice(self) -> str:
        """One line for the job's terminal while it is in doubt, or suspended."""
        if self.suspended == FOR_ROOM:
            return f"{self.meta.name} is suspended {FOR_ROOM}, and will resume automatically"
        if self.suspended:
            return f"{self.meta.name} is suspended {self.suspended}. To resume it: omview resume {self.meta.name}"
        view = self.doubt_view()
        if view is None or view.waits:
            return self.hearing.notice
        words = " or ".join(choice.word for choice in view.choices)
        return f"{view.text}. It is frozen until you decide: omview resolve {self.meta.name} {words}"

    def doubt_view(self) -> DoubtView | None:
        """Return the decision that the user must make, or the node that the job's move waits for."""
        cluster = self.context.cluster
        age = max(0.0, time.time() - self.meta.cut) if self.meta.cut else None
        if self.doubt is not None:
            return doubt_view(self.doubt, cluster.name, cluster.number, age)
        move = self.machine.book.move if self.machine.journal else None
        if self._silent is None or move is None:
            return self.hearing.view()
        other = move.source if self._silent == move.dest else move.dest
        heard = self.context.is_up(self._silent)
        return waits_view(self._silent, other, cluster.name, cluster.number, age, heard)

    @property
    def settled(self) -> bool:
        """Whether the job has no open doubt, move or journal write."""
        machine = self.machine
        return self.end is not None or (self.doubt is None and machine.syncing is None and machine.book.move is None)

    def _reopened(self) -> None:
        self.end = None
        self.ended.clear()
        self.streams.heard = 0.0
        self.note = "it was given up, and has come back"
        self.write_down(replace(self.meta, ended=0.0))
        where = self.context.cluster.name(self.runner)
        self.context.cluster.event("back", self.meta.name, f"runs on {where} after all")
        self.context.changed()

    # -- journal

    def reopen(self, journal: Journal) -> None:
        """Replace a lost job's journal, either to restart the job or to record its final end."""
        self.end, self.runner, self.epoch, self.note = journal.end, journal.owner, journal.epoch, ""
        self.ended.clear()
        self.streams.heard = 0.0
        self.hearing = RunnerWatch(self, self.streams)
        self.write_down(replace(self.meta, ended=time.time() if journal.end else 0.0))
        self.machine.become(HomeState.OPENING)
        self.feed(inputs.Opened(journal, True))

    def _write(self, action: outputs.WriteJournal) -> bool:
        try:
            if not action.sync:
                faults.noting(action.journal)
            self._file.write(action.journal)
        except Stalled:
            return False  # the driver tries again
        except OSError as error:
            if action.sync:
                asyncio.get_running_loop().call_soon(
                    self.feed, inputs.JournalSynced(action.sequence, False, str(error))
                )
            return True
        if action.sync:
            self.context.spawn(self._sync(action.sequence))
        return True

    async def _sync(self, sequence: int) -> None:
        try:
            faults.syncing(self.machine.syncing, "before")
            await asyncio.to_thread(self._file.sync)
            faults.syncing(self.machine.syncing, "after")
        except OSError as error:
            self.feed(inputs.JournalSynced(sequence, False, str(error)))
        else:
            self.feed(inputs.JournalSynced(sequence, True))

    # -- moves

    async def move(
        self,
        progress: MoveProgress,
        rss_bytes: int,
        forecast_s: float,
        uid: int,
        terms: MoveTerms,
        max_freeze_s: float | None = None,
    ) -> None:
        """Carry out a move that has passed preflight; raises `MigrationError` if it fails."""
        self._tracks[progress.ticket] = progress
        self.feed(
            inputs.MoveRequested(
                progress.dest, progress.by, progress.ticket, rss_bytes, stdio="pty" if self.meta.tty else "pipes",
                uid=uid, forecast_s=forecast_s, max_freeze_s=max_freeze_s, spec=pack(terms),
                ahead_s=terms.ahead.within_s if terms.ahead else 0.0,
            )
        )  # fmt: skip
        try:
            await asyncio.shield(progress.done)
        finally:
            if progress.done.done():
                self._tracks.pop(progress.ticket, None)

    @property
    def needed(self) -> bool:
        """Whether the ended job must be kept: for a terminal, a restart from parked images, a node whose stopped copy
        awaits our message, a runner that may return with a job that the user declared ended, or (for a week) a former
        home that has not been told.
        """
        end = self.machine.book.end
        attested = end is not None and end.attested and self.context.cluster.number(self.runner) > 0
        recent = time.time() - self.meta.ended < TELL_S
        return (
            self.terminal.attached
            or self.terminal.awaited
            or self.lost_and_parked
            or attested
            or self.in_queue
            or (self.checkpoints is not None and self.checkpoints.needed)
            or any(
                left.duty is not Duty.DEPOSE or (recent and self.context.cluster.number(left.node))
                for left in self.machine.book.leftovers
            )
        )

    def cancel_move(self, progress: MoveProgress) -> bool:
        """Roll back the open move.  Return False if it is too late."""
        progress.cancelled = True
        if progress.ticket not in self._tracks:
            # The move is still queued or in preflight.
            text = f"{self.meta.name} stays on {self.context.cluster.name(self.runner)}: cancelled."
            progress.ended(Step.REFUSED, self.context.now(), Refused(text))
            self.context.changed()
            return True
        if self.machine.state is HomeState.UNDOING:
            return True
        if not can_cancel(self.machine):
            return False
        self.feed(inputs.CancelRequested())
        return True

    def signal(self, signum: int) -> bool:
        """Deliver a signal to the job once; SIGKILL cancels a move.  Return False if too many are pending."""
        taken = self.terminal.signal(signum)
        if signum == signal.SIGKILL and can_cancel(self.machine):
            if (progress := self._current()) is not None:
                progress.cancelled = True
            self.feed(inputs.CancelRequested())
        return taken

    def _current(self) -> MoveProgress | None:
        return next((progress for progress in self._tracks.values() if progress.running), None)

    def _progress(self, epoch: Epoch, step: Step) -> None:
        if step is Step.FREEZE:
            self.write_down(replace(self.meta, cut=time.time()))
            return  # the job runs until it gets a freeze slot, which its runner reports
        if (progress := self._current()) is not None:
            progress.step_to(step, self.context.now())
            self.context.changed()

    def _move_ended(self, action: outputs.MoveEnded) -> None:
        self.terminal.moving = self.machine.book.move is not None
        self._silent = None
        if not self.lost_and_parked:
            self.unpark()
        progress = self._tracks.get(action.ticket)
        if progress is None:
            return
        name = self.context.cluster.name(action.dest)
        why = "" if action.ok else action.reason
        source = self.context.cluster.name(progress.source)
        self.context.audit.note(
            "moved", job=self.id, source=source, dest=name, bytes=progress.bytes_sent, ok=action.ok, why=why
        )
        if action.ok:
            self._jobs.events.moved(self.id, progress.by in BY_ITSELF, progress.cpu_s)
            progress.ended(Step.DONE, self.context.now())
            freeze = f"{progress.freeze_s:.2f} s" if progress.freeze_s is not None else "?"
            text = f"{self.context.cluster.name(progress.source)} → {name}  frozen {freeze}"
            self.context.cluster.event("moved", self.meta.name, text)
            self.note = ""
        else:
            text = f"{self.meta.name} stays on {self.context.cluster.name(self.runner)}: {action.reason}."
            refused = progress.failed(text, action.hint, action.code, self.context.now())
            self.context.cluster.event("refused" if refused else "taken back", self.meta.name, action.reason)
            self.note = action.reason
        self.context.changed()

    def _say_waiting(self, now: float) -> None:
        """Report the unresponsive node that the open move waits for."""
        move = self.machine.book.move
        if move is None or self.doubt is not None:
            self._silent = None
            return
        progress = self._current()
        since, patience = self._opened, WAIT_S
        if progress is not None:
            since, patience = max(progress.changed, progress.started), max(WAIT_S, 3 * progress.forecast_s)
        asked_second = self.machine.dest_gone or self.machine.source_gone
        role = AWAITED.get((self.machine.state, asked_second))
        node = None if role is None else move.source if role == "source" else move.dest
        if node is not None and now - since < patience and not self.context.is_lost(node):
            node = None
        if node == self._silent:
            return
        if self._silent is not None:
            self.note = ""
        self._silent = node
        if (view := self.doubt_view()) is not None:
            self.note = view.text
            self.context.cluster.event("error", self.meta.name, self.note)
        self.context.changed()

    # -- streams and messages from the runner

    def received(self, sender: NodeId, message: Any) -> None:
        """Handle a stream message from the job's current or previous runner."""
        match message:
            case StreamOut():
                self.streams.output(sender, message)
            case PieceOut():
                self.streams.piece(sender, message)
            case Owner():
                self.streams.runner_says(sender, message)
            case Progressed():
                self._progressed(sender, message)
            case NotOwner() if sender == self.runner and not self.moving and not self.launching:
                self.feed(inputs.CheckRunner(random.getrandbits(31)))

    def _progressed(self, sender: NodeId, message: Progressed) -> None:
        progress = self._current()
        if progress is None or sender not in (progress.source, progress.dest):
            return
        progress.figures(message, sender == progress.source, self.context.now())
        self.context.changed()

    def tick(self, now: float) -> None:
        """Once a second, resend unacknowledged input and query a silent runner."""
        self._say_waiting(now)
        self.hearing.tick()
        self.terminal.feed_all()
        if self.end is None and not self.moving and not self.launching:
            self.streams.tick(now)
        self.release_files()

    # -- the end

    def _report_end(self, end: End) -> None:
        if self.end is not None and self.ended.is_set() and not self.end.attested:
            return
        self.end, self.doubt, self._silent = end, None, None
        if end.how is How.SUPERSEDED:
            self.runner = self.machine.book.owner
        self.write_down(replace(self.meta, ended=time.time()))
        if not self.lost_and_parked:
            self.unpark()
        why = f"{self.meta.name} is {self.farewell}." if end.how is How.LOST else "The job ended before it could move."
        for progress in tuple(self._tracks.values()):
            progress.ended(Step.BACK, self.context.now(), MigrationError(why))
        if self.suspended:  # its terminal waits
            self.terminal.mark = self.about(self.terminal.taken).input
            self.terminal.tell(requests.Notice(self.notice, routine=True))
            self.context.cluster.event("set", self.meta.name, end.text)
            self.context.changed()
            return
        (self.checkpoints.ended if self.checkpoints else self.ended.set)()
        if not self.hopeful:
            self._jobs.events.ended(self.id)
        if end.how in (How.LOST, How.DROPPED):
            self.context.cluster.event("error", self.meta.name, self.farewell)
        elif end.how is How.SUPERSEDED:
            self.note = self.farewell
            self.context.cluster.event("home", self.meta.name, self.note)
        elif self.launching and end.status == -signal.SIGKILL and not self.meta.part_of:  # its empty pod was removed
            self.context.cluster.event("ended", self.meta.name, "did not start")
        elif not (self.meta.part_of or (self.meta.task_of and not end.status)):  # a list has one event for those
            self.note = end.text
            self.context.cluster.event("ended", self.meta.name, ending(end) + (f": {end.text}" if end.text else ""))
        self.context.changed()

    def state(self) -> JobState:
        """Return the job's state as shown to users."""
        if self.suspended:
            return JobState.STOPPED
        if self.end is not None:
            return JobState.LOST if self.end.how is How.LOST else JobState.ENDED
        if self.doubt is not None:
            return JobState.DOUBT
        if self.moving:
            return JobState.MOVING
        if self.hearing.silent_s is not None:
            return JobState.DOUBT
        if self.streams.stopped:
            return JobState.STOPPED
        return JobState.RUNNING if self.streams.started else JobState.STARTING

    def view(self) -> JobView:
        """Return the job as front ends show it."""
        return job_view(self, self.state(), None if self.end else self.doubt_view())

    def close(self) -> None:
        """Close the job's files and timers when the engine exits.  The job keeps running."""
        self._driver.close()
        self.terminal.close()
        self._file.close()
