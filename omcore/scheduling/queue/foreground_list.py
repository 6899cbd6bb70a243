"""A list whose `omview run --each` waits for it.  That command, its *reader*, prints what the tasks write.

The queue runs it like any list, with three differences:

- A task starts only while the reader is connected.
- A run is recorded only after the reader has printed its output, so that a new engine offers what is left of it.
- When the reader's process has ended, the list is cancelled with SIGHUP.  An ended list is deleted.
"""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Iterable

from omcore.errors import OmError, Refused, RemoteProtocolError, UsageError
from omcore.host.linux import procfs
from omcore.jobs.home.home_job import HomeJob
from omcore.protocol import requests
from omcore.protocol.messages import TaskDone
from omcore.runtime.control_socket import Channel
from omcore.scheduling.queue.entry import StoredQueueEntry
from omcore.scheduling.queue.queued import QueueServices
from omcore.scheduling.queue.store import Reader, Settings, Summary
from omcore.types import JobView, NodeId, RunSpec, TaskView, replace
from omcore.types.queue import MOST_AT_ONCE

ABSENT_S = 120.0
"""How long a list waits for a reader whose process this engine cannot see, such as one in a job."""


def reader_of(line: Channel, spec: RunSpec) -> Reader:
    """Return what identifies the process at the other end of a connection."""
    requests_per_task = 2 if any(one.kind in ("in", "out") for one in spec.descriptors) else 1
    start = procfs.start_of(line.pid) if line.pid else 0
    return Reader(pid=line.pid if start else 0, start=start, most=MOST_AT_ONCE // requests_per_task)


class _Offer:
    """A task's job, whose output the reader has to print."""

    def __init__(self, home: HomeJob) -> None:
        self.home = home
        self.read = asyncio.Event()
        self.read_to: list[int] | None = None

    def ends(self) -> list[int]:
        return [log.end for log in self.home.terminal.logs.values()]

    @property
    def is_outdated(self) -> bool:
        """Whether the job was restored after the reader had seen its end."""
        return self.read.is_set() and (not self.home.ended.is_set() or self.read_to != self.ends())


class ForegroundList(StoredQueueEntry):
    """A stored list that has a reader."""

    keeps_output = False

    def __init__(self, shared: QueueServices, settings: Settings, summary: Summary) -> None:
        assert settings.reader is not None
        self._reader = settings.reader
        self._line: Channel | None = None
        self._seen_at = shared.jobs.context.now()
        self._offers: dict[int, _Offer] = {}
        self._printing: dict[int, asyncio.Future[bool]] = {}  # short tasks, whose output came with their result
        self._told: requests.ListState | None = None
        self._abandoned = self._clearing = False
        super().__init__(shared, settings, summary)

    @property
    def at_once(self) -> int:
        wanted = self.settings.at_once or self._shared.dispatcher.cores_for(self)
        return max(1, min(wanted, self._reader.most))

    @property
    def stands(self) -> bool:
        return self._line is None or super().stands

    def view(self) -> JobView:
        view = super().view()
        assert view.queue is not None
        return replace(view, queue=replace(view.queue, in_foreground=True))

    # -- the reader

    async def serve(self, line: Channel, unsettled: Iterable[int]) -> None:
        """Keep the reader informed, until it has seen the list's end.  Raises `OmError`."""
        if self._abandoned:
            raise UsageError(f"{self.name} was cancelled, because this command was away for too long.")
        if self._line is not None and not self._line.closed and self._line.pid != line.pid:
            raise UsageError(f"Another command prints the output of {self.name}.", f"See: omview tasks {self.name}")
        self._hang_up()
        self._line, self._told = line, None
        try:
            for number in unsettled:
                for task in await self._shared.store.tasks(self.id, max(0, number - 1), None, 1):
                    if task.state not in ("waiting", "running"):
                        line.write(requests.TaskEnded(task))
            for number, offer in self._offers.items():
                if not offer.read.is_set():
                    line.write(requests.TaskRuns(number, offer.home.id))
            self._shared.changed(self)
            self._tell_state(first=True)
            while await self._hear(await line.receive()):
                pass
        finally:
            if self._line is line:
                self._hang_up()

    async def _hear(self, message: object) -> bool:
        """Act on a message of the reader.  Return False after its last."""
        match message:
            case requests.SendSignal() if 1 <= message.signum <= 64:
                await self.cancel(message.signum)
            case requests.TaskRead(number=0):
                self._abandoned = True
                await self._clear_away()
                return False
            case requests.TaskRead():
                if printing := self._printing.pop(message.number, None):
                    printing.set_result(True)
                elif offer := self._offers.get(message.number):
                    offer.read_to = offer.ends()
                    offer.read.set()
            case _:
                raise RemoteProtocolError("that does not belong to a list")
        return True

    def _hang_up(self) -> None:
        self._line, self._seen_at = None, self._context.now()
        while self._printing:
            self._printing.popitem()[1].set_result(False)
        self._shared.changed(self)

    def _tell(self, message: object) -> None:
        if self._line is not None:
            self._line.write(message)

    def _tell_state(self, first: bool = False) -> None:
        if self._line is None or not (first or self._told):  # the reader takes an ended list's state for the last word
            return
        view, waits = self.view(), "" if self.counts["running"] else self.why()
        assert view.queue is not None
        state = requests.ListState(view.queue.running, self.ended, view.note if self.ended else waits)
        if state != self._told:
            self._told = state
            self._tell(state)

    def tick(self, now: float) -> None:
        """Look after the reader, and take note of nodes that have come or gone; called once a second."""
        if self._line is not None:
            for number, offer in self._offers.items():
                if offer.is_outdated:
                    self._offer(number, offer)
            self._shared.changed(self)
            self._tell_state()
        elif self._abandoned or not self._reader_may_return(now):
            self._abandoned = True
            self._context.spawn(self._clear_away())

    def _reader_may_return(self, now: float) -> bool:
        if not self._reader.pid:
            return now - self._seen_at < ABSENT_S
        try:
            process = procfs.stat(self._reader.pid)
        except OSError as error:
            return not isinstance(error, FileNotFoundError | ProcessLookupError)
        return process.start == self._reader.start and not process.ended

    async def _clear_away(self) -> None:
        if self._clearing:
            return
        self._clearing = True
        try:
            if self.ended:
                await self._shared.store.delete(self.id)
                self._shared.remove(self.id)
                self._context.changed()
            elif self.settings.cancelled != signal.SIGHUP or self.counts["waiting"]:
                await self.cancel(signal.SIGHUP)
        except Refused:
            pass  # the next tick tries again
        finally:
            self._clearing = False
            for offer in self._offers.values():
                offer.home.terminal.abandon()
                offer.read.set()

    # -- tasks

    def _offer(self, number: int, offer: _Offer) -> None:
        offer.read.clear()
        self._tell(requests.TaskRuns(number, offer.home.id))

    async def see_through(self, task: TaskView, home: HomeJob) -> None:
        offer = self._offers[task.number] = _Offer(home)
        home.terminal.awaited = not self._abandoned
        while not self._abandoned:
            self._offer(task.number, offer)
            await super().see_through(task, home)
            await offer.read.wait()
            if not offer.is_outdated:
                break
        del self._offers[task.number]
        home.terminal.abandon()
        await super().see_through(task, home)

    async def hand_over(self, task: TaskView, done: TaskDone) -> bool:
        if self._line is None:
            return False
        printed: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._printing[task.number] = printed
        self._tell(requests.TaskOutput(task.number, task.job, done.out, done.err))
        return await asyncio.shield(printed)

    def recorded(self, task: TaskView) -> None:
        self._tell(requests.TaskEnded(task))

    def gives_up(self, error: OmError, node: NodeId) -> bool:
        return not (isinstance(error, Refused) or self._shared.dispatcher.has_another(self, node))

    async def conclude(self) -> None:
        await super().conclude()
        if self.ended:
            self._tell_state()
