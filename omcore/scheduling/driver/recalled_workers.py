"""Moves a worker to its job's node when a call cannot be forwarded: see `omcore/forwarding/recall.py`.

The worker's runner asks the home for the move.  On the job's node the worker repeats the call, and then gets access to
the job's /tmp.  This happens even if balancing is off.
"""

from __future__ import annotations

import asyncio
import contextlib
from weakref import WeakKeyDictionary

import msgspec

from omcore.common.text import clean
from omcore.errors import OmError, PeerUnreachable, Refused
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.registry import Jobs
from omcore.moves.driver.migrate import Migrator
from omcore.moves.parts.call_lines import Ends
from omcore.moves.parts.runner import PartRunner
from omcore.pods.control.pod import Pod
from omcore.protocol import requests
from omcore.protocol.messages import Recall, Recalled
from omcore.types import BY_SHARING, JobId, NodeId, replace

MOVE_S, LONGEST_PAUSE_S = 600.0, 30.0
FIRST_REST_S, LONGEST_REST_S = 15.0, 3600.0
"""How long a recalled worker stays on its job's node; the time is quadrupled with each further recall."""
TRIES = 3


class Stay(msgspec.Struct):
    """Why and until when a worker that was recalled to its job's node must stay there."""

    why: str = ""
    until: float = 0.0
    rest_s: float = 0.0
    failures: int = 0


class RecalledWorkers:
    """Handles the recall of workers to their job's node, both as a worker's runner and as its home."""

    def __init__(self, jobs: Jobs, runner: PartRunner, migrator: Migrator) -> None:
        self._jobs, self._context, self._runner, self._migrator = jobs, jobs.context, runner, migrator
        self._serving: set[JobId] = set()
        self._stays: dict[JobId, Stay] = {}
        self._pauses: WeakKeyDictionary[Pod, float] = WeakKeyDictionary()

    # -- the worker's runner

    def why_stays(self, worker: JobId) -> str:
        """Return why the balancer must not move a recalled worker away again yet, or ""."""
        stay = self._stays.get(worker)
        return stay.why if stay and self._context.now() < stay.until else ""

    def tick(self, now: float) -> None:
        """Check whether any local worker needs its job's node; called once a second."""
        self._stays = {job: stay for job, stay in self._stays.items() if now < stay.until + LONGEST_REST_S}
        for ends in self._runner.listeners.calls.workers.values():
            if ends.worker not in self._serving:
                self._serving.add(ends.worker)
                self._context.spawn(self._serve(ends))

    async def _serve(self, ends: Ends) -> None:
        try:
            with contextlib.suppress(OmError):  # it has just begun to move, or has ended
                await self._meet_need(ends)
        finally:
            self._serving.discard(ends.worker)

    async def _meet_need(self, ends: Ends) -> None:
        pod = self._jobs.running_pod(ends.worker)
        if pod is None or pod.lender or (home := self._jobs.copies[ends.worker].home()) is None:
            return
        path, vital, memory = await pod.need()
        if not path:
            self._pauses.pop(pod, None)
            return
        question = Recall(ends.worker, path, vital, memory=memory)
        if ends.other == self._context.me:
            question = replace(question, obstacle=await self._lend(ends, path))
            if not question.obstacle:
                return
        try:
            waits = (await self._context.ask(home, question, Recalled, MOVE_S)).waits
        except OmError:
            waits = vital
        if self._jobs.running_pod(ends.worker) is pod:
            pause_s = self._pauses[pod] = min(LONGEST_PAUSE_S, 2 * self._pauses.get(pod, 0.5))
            await (asyncio.sleep(pause_s) if waits or memory else pod.waive(vital))

    async def _lend(self, ends: Ends, path: str) -> str:
        """Give a worker access to its job's /tmp.  Return the error after `TRIES` failures, otherwise ""."""
        stay = self._stays.setdefault(ends.worker, Stay(until=self._context.now()))
        try:
            await self._runner.lend_places(ends.job, ends.worker)
        except Refused:
            return ""  # one of the two is moving
        except OmError as error:
            stay.failures += 1
            return error.text if stay.failures >= TRIES else ""
        stay.failures, stay.rest_s = 0, min(LONGEST_REST_S, 4 * stay.rest_s or FIRST_REST_S)
        stay.why, stay.until = f"it has needed its job's node for {path}", self._context.now() + stay.rest_s
        return ""

    # -- the home

    async def answer(self, sender: NodeId, question: Recall) -> Recalled:
        """Move a worker to its job's node at its runner's request, or say whether it must wait; raises OmError."""
        worker, path = self._jobs.home_of(question.worker), clean(question.path, 200)
        if worker.runner != sender or not worker.meta.part_of:
            raise Refused("That worker does not run there.")
        job, obstacle, passing = self._jobs.home_of(worker.meta.part_of), clean(question.obstacle, 300), False
        if not obstacle:
            if worker.moving or job.moving or job.runner == sender:
                return Recalled(waits=True)
            try:
                await self._migrator.migrate(requests.Migrate(worker.id, job.runner), BY_SHARING)
            except OmError as error:
                # An obstacle that the worker itself holds will not go away while it waits.
                passing = isinstance(error, Refused | PeerUnreachable) and not error.transient
                obstacle = f"{error.text} {error.hint}" if passing else error.text
            else:
                self._note(worker, f"it went to its job's node for {path}")
                return Recalled(waits=True)
        waits = passing and question.vital
        if question.memory:
            self._note(
                worker, f"it is slow or waits, because it needs its job's node for {path}. {obstacle}", aloud=True
            )
        elif waits:
            self._note(worker, f"it waits, because it needs its job's node for {path}. {obstacle}", aloud=True)
        else:
            risk = f"its use of {path} may fail" if question.vital else "it cannot map files in /tmp for writing"
            self._note(worker, f"{risk}, because it cannot join its job. {obstacle}", aloud=True)
        return Recalled(waits)

    def _note(self, worker: HomeJob, note: str, aloud: bool = False) -> None:
        if worker.end is None and worker.note != note:
            worker.note = note
            self._context.changed()
            if aloud:
                self._jobs.ancestry(worker)[-1].terminal.tell(requests.Notice(f"{worker.meta.name}: {note}"))
