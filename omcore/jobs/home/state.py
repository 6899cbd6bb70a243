"""The state that a home stores for a job: journal, metadata, current runner and parked images."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator
from pathlib import Path
from typing import Protocol

from omcore.common.file_server import bounded, deferred
from omcore.handoff import outputs
from omcore.handoff.home import Home
from omcore.handoff.home_state import HomeState
from omcore.handoff.inputs import Input
from omcore.handoff.records import End, Epoch, How, Journal
from omcore.jobs.context import JobContext
from omcore.jobs.home.exit_messages import farewell, left_behind
from omcore.jobs.home.progress import MoveProgress
from omcore.jobs.home.terminal import Terminal
from omcore.jobs.store import JOURNAL, JournalFile, Meta
from omcore.keys.vault import NEW
from omcore.types import JobId, NodeId, Protection, replace
from omcore.types.input_mark import InputMark

log = logging.getLogger(__name__)

PARKED = "parked-"


class Checkpoints(Protocol):
    """The checkpoints of a job that was started with them; see `omcore/checkpoints/recovery/protected.py`."""

    @property
    def lost(self) -> bool:
        """Whether the job is lost and can resume from a checkpoint."""

    @property
    def needed(self) -> bool:
        """Whether the ended job must not be forgotten yet."""

    @property
    def remark(self) -> str:
        """The remark about checkpoints that is shown beside the job."""

    def view(self) -> Protection:
        """Return how well the checkpoints protect the job."""

    def ended(self) -> None:
        """Set `HomeJobState.ended` if the end in the journal is also final for attached terminals."""

    def took_input(self, taken: int, again: bool) -> None:
        """Replay to a restarted job the input that it read after its checkpoint; `again`: resend it to a new runner."""

    def close(self, end: End) -> None:
        """Record the final exit status of a lost job."""


class HomeJobState(ABC):
    """The state of one job at its home; `HomeJob` acts on it."""

    def __init__(self, jobs: JobContext, meta: Meta, journal: Journal) -> None:
        self._jobs = jobs
        self.context = jobs.context
        self.meta = meta
        directory = jobs.homes_store.directory(meta.id)
        self._file = JournalFile(directory / JOURNAL)
        self.terminal = Terminal(directory, self.context.config.keep_log_bytes, meta.began)
        self.terminal.awaited = bool(meta.part_of)
        self.terminal.mark = meta.input
        self.deputy_signals = 0  # of a part: the number of the last signal that its deputy passed on
        self.waits_for = ""  # names the unresponsive nodes that run parts of the job
        self.runner: NodeId = journal.owner
        self.epoch: Epoch = journal.epoch
        self.end: End | None = journal.end
        self.ended = asyncio.Event()
        if self.end and not self.suspended:
            self.ended.set()
            if not meta.ended:  # the engine died between the two writes; do not treat the job as long ended
                self.write_down(replace(meta, ended=time.time()))
        self.launching = False
        self.in_queue = bool(meta.entry)  # the queue has not written its result yet
        self.cancelled = False  # the user has sent it a signal that ends programs
        self.knows_why_it_stays = False  # its terminal was told why its processes do not spread
        self.saving = False  # to a file
        self.note = journal.end.text if journal.end else ""
        self.files_note = ""  # the last `note` that was about its temporary files
        self._told_of_files = ""
        self.doubt: outputs.Doubt | None = None
        self.parked = self._find_parked()  # the move whose images are on this disk
        self.checkpoints: Checkpoints | None = None
        self._tracks: dict[str, MoveProgress] = {}
        self.machine = Home(meta.id, self.context.me)

    @abstractmethod
    def feed(self, item: Input) -> None:
        """Feed an input to the state machine and execute its outputs in order."""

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
    def farewell(self) -> str:
        """Why no more of the job's output arrives here; "" if it ended normally."""
        return farewell(self.end, self.context.cluster.name(self.runner)) if self.end else ""

    @property
    def status(self) -> int | None:
        """Exit code or minus the signal; None while it runs, when it is lost, or when another node is its home."""
        if self.end is None or self.suspended or self.end.how in (How.LOST, How.SUPERSEDED):
            return None
        return self.end.status

    @property
    def hopeful(self) -> bool:
        """Whether the user declared the job lost, without proof."""
        return self.end is not None and self.end.attested and self.end.how is How.LOST

    @property
    def given_up(self) -> bool:
        """Whether the job was abandoned or has ended for certain."""
        return self.end is not None and not self.hopeful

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
    def migrating(self) -> bool:
        """Whether the job is moving to another node, as opposed to being saved to a file."""
        return self.moving and not self.saving

    def with_remark(self, text: str) -> str:
        """Append the remarks about the job's leftovers and checkpoints to a text."""
        killed = "" if self.meta.part_of else left_behind(self.end)  # a part's job is told instead
        return "; ".join(filter(None, (text, killed, self.checkpoints.remark if self.checkpoints else "")))

    def runner_is(self, runner: NodeId, epoch: Epoch) -> None:
        """Record the job's current runner and epoch."""
        moved = runner != self.runner
        self.runner, self.epoch = runner, epoch
        if moved:
            self.write_down(replace(self.meta, moves=self.meta.moves + 1))
        self.context.changed()

    def runs_at(self, sender: NodeId, epoch: Epoch) -> None:
        """Accept a node's report that it runs the job, if the open move was granted to that node.

        A lazy move can stay open for a long time, and input must not wait for it.  The input is still kept: if that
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
            self._jobs.events.kept_both(self.id, (notice,))

    def tell_wishes(self) -> None:
        """Send the job's settings to its runner."""
        self._jobs.events.tell_settings(self.id)

    def write_down(self, meta: Meta) -> None:
        """Save the job's metadata.  Errors are only logged: a full disk must not block the journal's decision."""
        self.meta = meta
        try:
            deferred(self._jobs.homes_store.save)(meta)
        except OSError as error:
            log.warning("not written down job=%s error=%s", self.id[:8], error)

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
