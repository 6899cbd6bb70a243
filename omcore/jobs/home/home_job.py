"""A job at its home: its journal, its terminal, and the state machine that decides where it runs."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
import signal
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from omcore.common import faults
from omcore.common.file_server import Stalled, bounded, deferred
from omcore.errors import MigrationError, Refused
from omcore.handoff import inputs, outputs
from omcore.handoff.home import Home
from omcore.handoff.home_move import can_cancel
from omcore.handoff.home_state import HomeState
from omcore.handoff.outcome import OUT_OF_TIME, Outcome, outcome_of
from omcore.handoff.records import Duty, End, Epoch, How, Journal
from omcore.jobs.context import JobContext
from omcore.jobs.handoff_driver import Driver
from omcore.jobs.home.doubts import AWAITED, doubt_view, waits_view
from omcore.jobs.home.exit_messages import farewell, left_behind
from omcore.jobs.home.home_streams import Terminal
from omcore.jobs.home.interfaces import Checkpoints
from omcore.jobs.home.job_view import job_view
from omcore.jobs.home.lost_runner import RunnerWatch
from omcore.jobs.home.progress import BY_ITSELF, MoveProgress
from omcore.jobs.home.streams import HomeStreams
from omcore.jobs.home.use_record import UseRecord
from omcore.jobs.info import About, checked_about
from omcore.jobs.move_log import MoveLog
from omcore.jobs.move_terms import PREFETCH_S, MoveTerms
from omcore.jobs.store import JOURNAL, JournalFile, Meta
from omcore.keys.vault import NEW
from omcore.protocol import requests
from omcore.protocol.codec import pack
from omcore.protocol.frames import OUTLIVED_S
from omcore.protocol.messages import NotOwner, Owner, PieceOut, Progressed, StreamOut
from omcore.runtime.tasks import logging_errors, origin
from omcore.types import DoubtView, JobId, JobState, JobView, NodeId, Step, replace
from omcore.types.input_mark import InputMark
from omcore.types.leases import Lease
from omcore.types.queue import STALLED
from omcore.types.saved import FOR_ROOM

log = logging.getLogger(__name__)

TELL_S = 7 * 24 * 3600.0
"""How long an ended job is kept only because a former home of it has not come back."""
WAIT_S = 15.0
"""Report which node a move waits for after this long without progress, and at least three times its forecast."""
FINAL = (signal.SIGTERM, signal.SIGKILL)
"""The signals of `omview kill` that cancel a job however long it outlives them."""
PARKED = "parked-"
CHECK_HOME = "Try again when the disks of its home answer."
_FROZEN = (Step.FREEZE, Step.SHIP, Step.RESTORE, Step.COMMIT)


class HomeJob:
    """One job whose home is here."""

    def __init__(self, jobs: JobContext, meta: Meta, journal: Journal, new: bool) -> None:
        self._jobs = jobs
        self.context = jobs.context
        self.meta = meta
        self._closed = False  # its directory may be gone, and a late write would bring it back
        directory = jobs.homes_store.directory(meta.id)
        self._file = JournalFile(directory / JOURNAL)
        is_result = meta.detached and not meta.part_of
        self.terminal = Terminal(directory, self.context.config.keep_log_bytes, meta.began, is_result)
        self.terminal.awaited = bool(meta.part_of)
        self.terminal.mark = meta.input
        self.deputy_signals = 0  # of a part: the number of the last signal that its deputy passed on
        self.waits_for = ""  # names the unresponsive nodes that run parts of the job
        self.runner: NodeId = journal.owner
        self.epoch: Epoch = journal.epoch
        self.end: End | None = journal.end
        self.use = UseRecord(self, directory, new)
        self.ended = asyncio.Event()
        if self.end and not self.suspended:
            self.ended.set()
            if not meta.ended:  # the engine died between the two writes; do not treat the job as long ended
                self.write_down(replace(meta, ended=time.time()))
        self.in_queue = bool(meta.entry)  # the queue has not written its result yet
        self.restart_note = ""  # what happens if its runner stays silent
        self.knows_why_it_stays = False  # its terminal was told why its processes do not spread
        self.files_wait = ""  # says that its runner waits for this home's files
        self.files_stall = False  # the job itself does
        self.saving = False  # to a file
        self.note = journal.end.text if journal.end else ""
        self.held_call = ""  # why it waits in front of a call that works only here
        self.files_note = ""  # the last `note` that was about its temporary files
        self._told_of_files = ""
        self.doubt: outputs.Doubt | None = None
        self.parked = self._find_parked()  # the move whose images are on this disk
        self.checkpoints: Checkpoints | None = None
        self._tracks: dict[str, MoveProgress] = {}
        self.machine = Home(meta.id, self.context.me)
        self.streams = HomeStreams(self, self.terminal)
        self.launching = new  # while the runner starts the job, its answers about the job prove nothing
        self.disk_errors = 0
        self._silent: NodeId | None = None  # the node that the open move waits for, once worth reporting
        self._opened = self.context.now()
        self.hearing = RunnerWatch(self, self.streams)
        self._log = MoveLog(meta.id, self.context.now)
        self._driver = Driver(self.machine, self._act, self.context.now, self._patience, self._log.note)
        self.feed(inputs.Opened(journal, new))
        self.release_files()

    @contextlib.contextmanager
    def relaunching(self) -> Iterator[None]:
        """Mark the job as `launching` while it is started again from an image."""
        self.launching = True
        try:
            yield
        finally:
            self.launching = False

    def continue_input(self, mark: InputMark | None, forget: bool = False) -> None:
        """Prepare the terminal for an image with this mark.  `forget`: the input since then cannot be replayed."""
        self.terminal.begin_again(forget, mark)
        if mark != self.meta.input:
            self.write_down(replace(self.meta, input=mark))

    def note_end_of_input(self, taken: int) -> None:
        """Record that the job has all of its input, so that the next engine does not ask for more."""
        if self.meta.input and not self.meta.input.ended and taken == self.terminal.eof_at:
            self.write_down(replace(self.meta, input=InputMark(taken, None, taken, closed=True)))

    def release_files(self) -> None:
        """Close the journal and the logs of an ended job that nobody reads; they open again when they are needed."""
        if self.ended.is_set() and not self.terminal.attached:
            for one in (self._file.file, *(stream.file for stream in self.terminal.logs.values())):
                one.release()

    @property
    def id(self) -> JobId:
        """The job's id."""
        return self.meta.id

    @property
    def listed(self) -> bool:
        """Whether the job is shown to users.  A part is listed only while it runs; its job handles its end."""
        return not self.meta.part_of or (self.meta.deputy > 0 and self.terminal.awaited and self.end is None)

    @property
    def suspended(self) -> str:
        """Why the job is suspended, or ""; see `omcore.checkpoints.saved.suspension`."""
        return self.end.suspended if self.end is not None and self.end.cause == "suspended" else ""

    @property
    def outcome(self) -> Outcome | None:
        """What the job's end means; None while it runs or is suspended."""
        if self.end is None or self.suspended:
            return None
        return outcome_of(self.meta.end_record(self.end, self.context.cluster.name(self.runner)))

    @property
    def farewell(self) -> str:
        """Why no more of the job's output arrives here; "" if it ended normally."""
        if self.end is None:
            return ""
        return farewell(self.end, outcome) if (outcome := self.outcome) else self.end.text

    @property
    def status(self) -> int | None:
        """Exit code or minus the signal; None while it runs, when it is lost, or when another node is its home."""
        return outcome.status if (outcome := self.outcome) else None

    @property
    def hopeful(self) -> bool:
        """Whether the user declared the job lost, without proof."""
        return self.end is not None and self.end.attested and self.end.how is How.LOST

    @property
    def given_up(self) -> bool:
        """Whether the job was abandoned or has ended for certain."""
        return self.end is not None and not self.hopeful

    @property
    def disk_note(self) -> str:
        """What of the job waits for this home's disk, or ""."""
        return self.streams.waits or self.files_wait * self.files_stall if self.end is None else ""

    @property
    def durable(self) -> bool:
        """Whether the journal is on the disk as it is in memory."""
        return self.machine.syncing is None and self.machine.state is not HomeState.OPENING

    @property
    def moving(self) -> bool:
        """Whether a move is open, or the job is being saved: nothing else may freeze it then."""
        open_move = self.machine.journal is not None and self.machine.journal.move is not None
        return open_move or self.saving or any(progress.running for progress in self._tracks.values())

    @property
    def is_frozen(self) -> bool:
        """Whether the job is frozen for a move."""
        progress = self._current()
        return self._silent is not None or (progress is not None and progress.step in _FROZEN)

    @property
    def migrating(self) -> bool:
        """Whether the job is moving to another node, as opposed to being saved to a file."""
        return self.moving and not self.saving

    def with_remark(self, text: str) -> str:
        """Append the remarks about the job's time limit, leftovers and checkpoints to a text."""
        rest = "" if self.meta.part_of else left_behind(self.end)  # a part's job is told instead
        unprotected = "" if self.end else self.streams.unprotected
        late = "" if self.outcome else OUT_OF_TIME * self.meta.timed_out
        of_checkpoints = self.checkpoints.remark if self.checkpoints else ""
        if self.end is None and self.streams.family.root_end:
            rest = "it waits for what it has left in the background"
        return "; ".join(filter(None, (text, late, rest, unprotected, self.meta.late_writes, of_checkpoints)))

    def runner_is(self, runner: NodeId, epoch: Epoch) -> None:
        """Record the job's current runner and epoch."""
        moved = runner != self.runner
        self.runner = runner
        self.epoch = epoch
        if moved:
            self.restart_note = ""
            self.write_down(replace(self.meta, moves=self.meta.moves + 1))
            self.use.moved(self.context.cluster.name(runner))
        self.context.changed()

    def runs_at(self, sender: NodeId, epoch: Epoch) -> None:
        """Accept a node's report that it runs the job, if the open move was granted to that node.

        Input must not wait for the end of the move, whose last message may be late.  The input is still kept: if that
        node fails, the user may return to the source's copy, which has read none of it.
        """
        book = self.machine.book
        if sender != self.runner and (sender, epoch) == (book.owner, book.epoch):
            self.runner_is(sender, epoch)

    def files_are(self, note: str, notice: str) -> None:
        """Show the runner's report on an ended job's temporary files: `note` in listings, `notice` as a message."""
        if note and note != self.note and self.end is None:
            self.note = self.files_note = note
            self.context.changed()
        if notice and notice != self._told_of_files:
            self._told_of_files = notice
            self._jobs.components.scratch_home.tell(self.id, (notice,))

    def tell_wishes(self) -> None:
        """Send the job's settings to its runner."""
        self._jobs.components.job_settings.tell_runner(self.id)

    def write_down(self, meta: Meta) -> None:
        """Save the job's metadata.  Errors are only logged: a full disk must not block the journal's decision."""
        self.meta = meta
        if self._closed:
            return
        try:
            deferred(self._jobs.homes_store.save)(meta)
        except OSError as error:
            log.warning("not written down job=%s error=%s", self.id[:8], error)
        self._secure_if_away()

    def _secure_if_away(self) -> None:
        """A job on another node outlives a power cut here, and so must its record."""
        if self.runner != self.context.me and not (self.meta.lasting or self.meta.ended):
            self.context.spawn(asyncio.to_thread(self._jobs.homes_store.secure, self.id))

    # -- parked images

    def parking_place(self, epoch: Epoch) -> Path:
        """Return the path at which the home keeps ("parks") a move's images on disk, in case the job is lost."""
        return self._jobs.homes_store.root / self.id / f"{PARKED}{epoch.generation}.{epoch.number}"

    @bounded
    def _find_parked(self) -> Epoch | None:
        places = self._jobs.homes_store.directory(self.id).glob(f"{PARKED}*")
        numbers = (path.name.removeprefix(PARKED).split(".") for path in places if path.suffix != NEW)
        return max((Epoch(int(generation), int(number)) for generation, number in numbers), default=None)

    def unpark(self) -> None:
        """Delete the parked images of a job that is running, has ended or was abandoned."""
        if self.parked is not None:
            deferred(self.parking_place(self.parked).unlink)(missing_ok=True)
            self.parked = None

    @property
    def lost_and_parked(self) -> bool:
        """Whether the job is lost but can be restarted from images parked here."""
        return self.parked is not None and self.end is not None and self.end.how is How.LOST

    def launched(self) -> None:
        """Note that the job has started on its runner."""
        self.launching = False
        self.streams.started = True
        self._secure_if_away()

    def _patience(self) -> float:
        """Return the factor by which time limits grow for the nodes of the job's move."""
        journal = self.machine.journal
        if journal is None:
            return 1.0
        return self.context.patience(journal.owner, journal.move.dest if journal.move else None)

    def leases_on(self, node: NodeId | None) -> tuple[Lease, ...]:
        """Return the terms under which the job may run on a node, oldest first."""
        return tuple(one for one in self.meta.leases if one.runner == node)

    def about(self, input_bytes: int | None = None, to: NodeId | None = None) -> About:
        """Describe the job for the node `to`, which is to run it, or for an image with `input_bytes` of its input."""
        meta = self.meta
        about = About(meta.name, meta.command, meta.user, meta.cwd, meta.tty, meta.files, checkpoints=meta.checkpoints)
        about = replace(about, request=meta.request, task_of=meta.task_of, detached=meta.detached)
        about = replace(about, restarts=meta.restarts, lease=self.leases_on(to)[-1] if self.leases_on(to) else None)
        if to is not None and self.end is None:
            about = replace(about, causes=meta.causes)
        if input_bytes is not None and 0 not in meta.tty:
            about = replace(about, input=self.terminal.mark_at(input_bytes))
        age_s = max(0.0, time.time() - meta.started)
        wishes = tuple(" ".join(meta.wishes.words).split())
        return checked_about(replace(about, locked=meta.locked, wishes=wishes, moves=meta.moves, age_s=age_s))

    # -- the machine

    def feed(self, item: inputs.Input) -> None:
        """Feed an input to the state machine and execute its outputs in order."""
        if not self._closed:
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
            self.doubt = None
            self.note = ""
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
        if heard and self.files_wait:
            return DoubtView(self.files_wait, (), age, cluster.number(other), self.context.info.number, waits=True)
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
        self.end = journal.end
        self.runner = journal.owner
        self.epoch = journal.epoch
        self.note = self.restart_note = ""
        self.ended.clear()
        self.streams.heard = 0.0
        self.hearing = RunnerWatch(self, self.streams)
        self.write_down(replace(self.meta, ended=time.time() if journal.end else 0.0))
        if journal.end is None:
            self.use.resumed(self.context.cluster.name(self.runner))
        self.machine.become(HomeState.OPENING)
        self.feed(inputs.Opened(journal, True))

    def _write(self, action: outputs.WriteJournal) -> bool:
        try:
            if action.sync and not self._jobs.components.file_grants.is_fenced(self.id, action.journal):
                return False
            if not action.sync:
                faults.noting(action.journal)
            self._file.write(action.journal)
        except Stalled:
            return False  # the driver tries again
        except Exception as error:
            failed = self._not_synced(action.sequence, error)
            if action.sync:
                asyncio.get_running_loop().call_soon(self.feed, failed)
            return True
        if action.sync:
            self.context.spawn(self._sync(action.sequence))
        return True

    async def _sync(self, sequence: int) -> None:
        try:
            faults.syncing(self.machine.syncing, "before")
            await asyncio.to_thread(self._file.sync)
            faults.syncing(self.machine.syncing, "after")
        except Exception as error:
            self.feed(self._not_synced(sequence, error))
        else:
            self.feed(inputs.JournalSynced(sequence, True))

    def _not_synced(self, sequence: int, error: Exception) -> inputs.JournalSynced:
        if isinstance(error, OSError):
            return inputs.JournalSynced(sequence, False, str(error))
        log.error("journal not written job=%s", self.id[:8], exc_info=error)
        return inputs.JournalSynced(sequence, False, f"omview has a bug ({origin(error)})")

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
        request = inputs.MoveRequested(
            progress.dest, progress.by, progress.ticket, rss_bytes, stdio="pty" if self.meta.tty else "pipes",
            uid=uid, forecast_s=forecast_s, max_freeze_s=max_freeze_s, spec=pack(terms),
            ahead_s=terms.ahead.within_s if terms.ahead else 0.0, prefetch_s=PREFETCH_S if terms.home else 0.0,
        )  # fmt: skip
        self._tracks[progress.ticket] = progress
        progress.done.add_done_callback(lambda _: self._tracks.pop(progress.ticket))
        progress.done.add_done_callback(lambda _: self._log.end(progress.step is Step.DONE, progress.error))
        name = self.context.cluster.name
        self._log.begin("home", name(progress.source), name(progress.dest), checks_began=progress.started)
        self.feed(request)
        await asyncio.shield(progress.done)  # others wait for it too

    def carries_out(self, progress: MoveProgress) -> bool:
        """Return whether the state machine has begun this move, and will end it whatever its caller does."""
        begun = self.machine.book.move is not None or self.machine.waiting is not None
        return begun and progress.ticket in self._tracks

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
            or (recent and bool(self.meta.untold or (self.meta.task_of and self.meta.restarted)))  # for its old copy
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

    def note_cancel(self, signum: int) -> None:
        """Record that the user tells the job to end, before the signal is sent.  A part's parent judges its end."""
        is_final = self.meta.cancelled is not None and self.meta.cancelled[0] in FINAL
        if not (self.meta.part_of or is_final):
            self.write_down(replace(self.meta, cancelled=(signum, time.time())))

    def _outlive_cancel(self) -> None:
        """Withdraw the cancel of a job that has another use for the signal, such as to reopen its log."""
        if (cancel := self.meta.cancelled) and cancel[0] not in FINAL and time.time() - cancel[1] > OUTLIVED_S:
            runs = self.streams.heard and self.state() is JobState.RUNNING and not self.streams.paused
            if runs and not self.terminal.signalled:
                self.write_down(replace(self.meta, cancelled=None))
                self.tell_wishes()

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
            with logging_errors("the note of a move"):
                self._jobs.events.moved(self.id, progress.by in BY_ITSELF, progress.cpu_s)
            progress.ended(Step.DONE, self.context.now())
            freeze = f"{progress.freeze_s:.2f} s" if progress.freeze_s is not None else "?"
            text = f"{self.context.cluster.name(progress.source)} → {name}  frozen {freeze}"
            self.context.cluster.event("moved", self.meta.name, text)
            self.note = ""
        else:
            if self.files_wait and not progress.cancelled:
                action = replace(action, reason=self.files_wait, hint=CHECK_HOME)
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
        since = self._opened
        patience = WAIT_S
        if progress is not None:
            since = max(progress.changed, progress.started)
            patience = max(WAIT_S, 3 * progress.forecast_s)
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
        self._outlive_cancel()
        self.terminal.feed_all()
        if self.end is None and not self.moving and not self.launching:
            self.streams.tick(now)
        self.release_files()

    # -- the end

    def _report_end(self, end: End) -> None:
        if self.end is not None and self.ended.is_set() and not self.end.attested:
            return
        self.end = end
        if self.note and self.note == self.files_note:  # the end says what has become of the files
            self.note = end.text
        self.doubt = None
        self._silent = None
        if end.how is How.SUPERSEDED:
            self.runner = self.machine.book.owner
        self.write_down(replace(self.meta, ended=time.time()))
        self.use.ended(end.use)
        if not self.lost_and_parked:
            self.unpark()
        why = f"{self.meta.name} is {self.farewell}." if end.how is How.LOST else "The job ended before it could move."
        for progress in tuple(self._tracks.values()):
            progress.ended(Step.BACK, self.context.now(), MigrationError(why))
        if (outcome := self.outcome) is None:  # it is suspended, and its terminal waits
            self.terminal.mark = self.about(self.terminal.taken).input
            self.terminal.tell(requests.Notice(self.notice, routine=True))
            self.context.cluster.event("set", self.meta.name, end.text)
            self.context.changed()
            return
        (self.checkpoints.ended if self.checkpoints else self.ended.set)()
        if not self.hopeful:
            self._jobs.events.ended(self.id)
        if outcome.lost or end.how is How.DROPPED:
            self.context.cluster.event("error", self.meta.name, self.farewell)
        elif end.how is How.SUPERSEDED:
            self.note = self.farewell
            self.context.cluster.event("home", self.meta.name, self.note)
        elif not (self.meta.part_of or (self.meta.task_of and outcome.kind == "done")):  # its list has one event
            self.note = end.text
            failed = outcome.kind in ("failed", "out of time", "interrupted")
            if not (end.task and outcome.kind == "failed"):  # only its list knows whether that result is news
                self.context.cluster.event("failed" if failed else "ended", self.meta.name, outcome.words)
        self.context.changed()

    def state(self) -> JobState:
        """Return the job's state as shown to users."""
        if self.suspended:
            return JobState.STOPPED
        if (outcome := self.outcome) is not None:
            resumes = self.checkpoints is not None and self.checkpoints.lost
            return JobState.LOST if outcome.lost or resumes else JobState.ENDED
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
        view = job_view(self, self.state(), None if self.end else self.doubt_view(), self.use)
        if self.streams.closed:
            view = replace(view, reader_left=True)
        if self.disk_note and view.doubt is None:
            return replace(view, stalled=True, note=self.disk_note, note_about=STALLED)
        return view

    def close(self) -> None:
        """Close the job's files and timers when the engine exits.  The job keeps running."""
        self._closed = True
        self.use.write()
        self._driver.close()
        self.terminal.close()
        self._file.close()
