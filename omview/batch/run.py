"""Starts or resumes the job, saves it in time, and has Slurm requeue it."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shlex
import signal
import time
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from omcore.client import Client, connect
from omcore.common.text import clean, mib
from omcore.engine.allocation_engine import AllocationEngine, allocation_engine
from omcore.errors import OmError, Refused
from omcore.protocol.requests import ResumeFile, Save
from omcore.requests import JobEnded
from omcore.types import SAVED_STATUS, JobState, JobView, SavedView, replace
from omview.batch import node_steps
from omview.batch.directory import BatchDirectory
from omview.batch.schedule import Schedule
from omview.batch.script_hold import HELD, ScriptHold
from omview.batch.slurm import Allocation
from omview.batch.temporary import Temporary
from omview.batch.transcript import ERR, OUT, Transcript
from omview.terminal.attach import Attachment
from omview.terminal.resumed import attach_request, input_of, skip_input

LOOK_S = 2.0
ASK_SLURM_S = 30.0  # a preemption with GraceTime only shortens the limit, often to a minute or two
OUTPUT_S = 60.0
SIGTERM_S = 20.0  # that Slurm's SIGTERM may take after a requeue
ROUND_S = 0.3  # Slurm signals one process after the other
KILLED = 128  # a shell adds this to the signal that has killed its command


class Options(NamedTuple):
    """The options of `omview batch`."""

    every_s: float
    libraries: bool
    as_is: bool
    put_back: bool


class _Terminal(Attachment):
    """An attachment that withholds Slurm's termination signals from the job, and suppresses notices of saves."""

    on_signal: Callable[[int], None]

    def _signalled(self, number: int) -> None:
        (self.on_signal if number in HELD else super()._signalled)(number)

    def _say(self, text: str, routine: bool = False) -> None:
        if not routine:
            super()._say(text)

    def _say_end(self, end: JobEnded) -> None:
        if not end.saved:
            super()._say_end(end)


class BatchRun:
    """Runs a batch job for the duration of one allocation."""

    def __init__(self, slurm: Allocation, directory: BatchDirectory, temporary: Temporary, options: Options) -> None:
        self._slurm = slurm
        self._directory = directory
        self._temporary = temporary
        self._options = options
        self._output = Transcript(directory.output)
        self._signalled = asyncio.Event()  # the allocation ends, or will soon
        self._terminated = asyncio.Event()
        self._ended_by_us = False
        self._progress = False  # this allocation has saved the job
        self._trouble = ""  # why the last save failed
        self._noted = ""  # the last warning of a save
        self._records = False  # a job whose processes may spread over nodes cannot have an undo log
        self._again = f"omview batch --dir {shlex.quote(str(directory.path))}"

    async def run(self) -> int:
        """Return the job's exit code or minus its signal, or `SAVED_STATUS` if it has not ended."""
        loop, status = asyncio.get_running_loop(), None
        for number in HELD:
            loop.add_signal_handler(number, self._on_signal, number)
        script = ScriptHold(lambda number: loop.call_soon_threadsafe(self._on_signal, number))
        others = await self._slurm.other_nodes()
        self._records = not others
        try:
            async with (
                allocation_engine(self._slurm.node, balance=bool(others)) as engine,
                await connect(engine.paths.socket) as client,
            ):
                saved = await self._prepare(client, script)
                async with node_steps.joined(client, others, self._directory.path, self._warn):
                    if (status := await self._run_job(engine, client, saved)) is None:
                        await self._requeue()
        finally:
            self._temporary.close(ended=status is not None)
        if status is not None and not 0 <= status <= KILLED and self._directory.saved.exists():
            self._warn(f"the job was killed. To resume it from its last save, submit: {self._again}")
        elif status is not None:
            self._output.close()
            self._directory.remove(failed=status != 0)
        if status is None or self._terminated.is_set():
            script.end_script()
        return SAVED_STATUS if status is None else status

    def _on_signal(self, number: int) -> None:
        self._signalled.set()
        if number == signal.SIGTERM:
            self._terminated.set()

    def _warn(self, text: str) -> None:
        self._directory.log(text)
        self._output.say(os.fsencode(f"omview: {clean(text, 2000)}\n"))

    async def _prepare(self, client: Client, script: ScriptHold) -> SavedView | None:
        """Restore output and input to their positions at the last save, and return that save."""
        directory = self._directory
        saved = await client.inspect_saved(str(directory.saved)) if directory.saved.exists() else None
        ran_before, cut = directory.output.exists(), saved.output_bytes if saved else (0, 0)
        if not await asyncio.to_thread(self._output.restore, cut):
            self._warn(
                "others have written to this file too, so what the job printed since its last save appears twice"
            )
        if saved:
            if not self._has_output(saved):
                self._output.written[:2] = cut[:2]
                self._warn(f"the job's earlier output is missing from {directory.output}")
            hint = f"Submit it with the same input: {self._again} <INPUT"
            await skip_input(saved.name, input_of(saved), hint, self._warn)
            return saved
        if ran_before or self._slurm.requeued:
            self._warn("there is no save of this job, so it starts again from the beginning")
        if script.unsure:
            self._warn("this node lets a preempted job be saved only if the script says: exec omview batch")
        if not await self._slurm.may_requeue():
            self._warn("Slurm will not requeue this job at its time limit; submit it with: sbatch --requeue")
        if self._temporary.unsaved:
            self._warn(f"the job's closed files in {self._temporary.unsaved} are not saved with it")
        return None

    async def _run_job(self, engine: AllocationEngine, client: Client, saved: SavedView | None) -> int | None:
        """Start or resume the job, and return its exit status; None if the Slurm allocation ends first."""
        if self._terminated.is_set():
            return None
        dial = partial(connect, engine.paths.socket)
        terminal = _Terminal(dial, own=True, escape=False, deliveries=self._output)
        terminal.on_signal = self._on_signal
        if saved:
            as_is, put_back = self._options.as_is, self._options.put_back
            request = ResumeFile(
                str(self._directory.saved), again=True, as_is=as_is, put_back=put_back, command=self._again
            )
            saved = await client.resume_file(replace(request, records=self._records))
            attached = asyncio.create_task(terminal.attach(await dial(), attach_request(saved), input_of(saved)))
        else:
            attached = asyncio.create_task(terminal.run(await dial(), self._temporary.spec))
        self._directory.log(
            f"resumed on {self._slurm.node}. {saved.note}" if saved else f"started on {self._slurm.node}"
        )
        try:
            await self._supervise(
                engine, client, attached, Schedule(time.monotonic(), self._options.every_s, bool(saved))
            )
            if self._ended_by_us or not attached.done():
                return None
            await asyncio.sleep(ROUND_S)
            # A program may answer SIGTERM with any status, and may fail over what Slurm has deleted.
            disturbed = engine.jobs_terminated or (self._terminated.is_set() and attached.result())
            return None if disturbed else attached.result()
        finally:
            attached.cancel()
            await asyncio.wait({attached})

    async def _supervise(
        self, engine: AllocationEngine, client: Client, attached: asyncio.Task[int], schedule: Schedule
    ) -> None:
        """Save the job when that is due, until it ends or the allocation does."""
        ask_at, hopeless_at = 0.0, float("inf")
        while not (attached.done() or self._ended_by_us) and (now := time.monotonic()) < hopeless_at:
            if self._terminated.is_set():
                hopeless_at = min(hopeless_at, now + 4 * LOOK_S)
                await asyncio.sleep(ROUND_S)
            elif now >= ask_at:
                left_s = await self._slurm.left_s()
                ask_at = now + (10 * LOOK_S if left_s is None else ASK_SLURM_S)
                schedule.end = schedule.end if left_s is None else now + left_s
            if engine.jobs_terminated:
                self._directory.log("not saved: Slurm has sent SIGTERM to the program itself")
                return
            jobs = [job for job in (await client.snapshot()).jobs if job.state is not JobState.ENDED]
            if job := next((job for job in jobs if not job.part_of), None):
                schedule.parts = len(jobs) - 1
                await self._save_if_due(engine, client, job, sum(one.rss_bytes or 0 for one in jobs), schedule)
            if not self._ended_by_us:
                signalled = asyncio.create_task(self._signalled.wait())
                awaited = {attached} if self._signalled.is_set() else {attached, signalled}
                await asyncio.wait(awaited, timeout=LOOK_S, return_when=asyncio.FIRST_COMPLETED)
                signalled.cancel()

    async def _save_if_due(
        self, engine: AllocationEngine, client: Client, job: JobView, size: int, schedule: Schedule
    ) -> None:
        now = time.monotonic()
        last = self._signalled.is_set() or now >= schedule.last_at(size)
        try:
            if last or schedule.is_due(now, size):
                saved = await self._save(engine, client, job, last)
                schedule.saved(time.monotonic(), took_s := time.monotonic() - now, saved.size_bytes)
                self._directory.log(f"saved {mib(saved.size_bytes)} in {took_s:.1f} s" + ", and ended" * last)
                self._progress, self._trouble = True, ""
                if saved.note not in ("", self._noted):
                    self._noted = saved.note
                    self._warn(saved.note)
        except (OmError, OSError) as error:
            schedule.failed(time.monotonic())
            text = error.text if isinstance(error, OmError) else f"{job.name} was not saved: {error}."
            runs = any(one.id == job.id and one.status is None for one in (await client.snapshot()).jobs)
            if not self._trouble and (runs or self._ended_by_us):
                self._warn(text)
            self._trouble = text

    async def _save(self, engine: AllocationEngine, client: Client, job: JobView, last: bool) -> SavedView:
        request = Save(job.id, str(self._directory.next), not last, self._options.libraries, "close", trial=False)
        logs = str(await asyncio.to_thread(self._directory.path.resolve)) if self._records else ""
        saved = await client.save(replace(request, undo_logs=logs))
        self._ended_by_us = last
        if engine.jobs_terminated:  # it may have been saved on its way out
            raise Refused(f"{job.name} was not saved: Slurm has sent it SIGTERM.")
        if self._temporary.emptied and not saved.own_tmp:
            raise Refused(f"{job.name} was not saved: Slurm has emptied its /tmp already.")
        deadline = time.monotonic() + OUTPUT_S
        while not self._has_output(saved):
            if time.monotonic() > deadline:
                raise Refused(f"{job.name} was not saved: its output cannot be written.")
            await asyncio.sleep(0.02)
        await asyncio.to_thread(self._output.sync)
        await asyncio.to_thread(self._directory.commit)
        return saved

    def _has_output(self, saved: SavedView) -> bool:
        return all(self._output.written[stream] >= saved.output_bytes[stream] for stream in (OUT, ERR))

    async def _requeue(self) -> None:
        """Requeue the job, except after a preemption, when Slurm does it, or after scancel."""
        resume = f" To resume it from its last save, submit: {self._again}" if self._directory.saved.exists() else ""
        if (self._terminated.is_set() or not self._ended_by_us) and not await self._slurm.timed_out():
            self._directory.log(f"Slurm has ended the allocation.{resume}")
        elif not self._progress:
            self._warn(f"the job is not requeued, because it could not be saved and so would never end.{resume}")
        elif why := await self._slurm.requeue():
            self._warn(f"the job is saved, but was not requeued: {why}.{resume}")
        else:
            self._directory.log("requeued")
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(SIGTERM_S):
                    await self._terminated.wait()
