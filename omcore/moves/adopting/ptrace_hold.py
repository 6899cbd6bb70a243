"""Holds a program for the engine of an ordinary user: `holder.py` traces it, and lets go if the engine dies."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import subprocess
import sys
from pathlib import Path

from omcore.adoption import image
from omcore.adoption.deputy_registry import Adopted
from omcore.adoption.rules import parent_to_hold
from omcore.capture import processes
from omcore.errors import TRANSIENT, CheckpointFailed, OmError, PodError
from omcore.handoff.records import FIRST
from omcore.host.criu import Criu
from omcore.host.forking.client import OPTIONS, STANDALONE
from omcore.host.linux import procfs
from omcore.jobs.registry import Jobs
from omcore.moves.adopting.hold import REPLACE_S, Look
from omcore.pods.control.part import HolderLine
from omcore.preflight.surroundings import Surroundings
from omcore.shim.protocol import DeputyProgram, ReplaceProgramCall, SaveProgramCall
from omcore.types import JobId
from omcore.users.run_as import DUMP_S

HOLDER = (*OPTIONS, str(STANDALONE), "adoption.holder")
_TRIES = 5


class PtraceHold:
    """See `hold.Hold`.  `ancestor`: the connection by which Yama allows the tracing, or -1."""

    tracer: asyncio.subprocess.Process
    _line: HolderLine
    is_cheap = False  # only CRIU stops the program, and saves it then

    def __init__(self, jobs: Jobs, criu: Criu, job: JobId, look: Look, ancestor: int) -> None:
        self._context, self._criu, self._look, self._ancestor = jobs.context, criu, look, ancestor
        self._images = jobs.records.images(job, FIRST)
        self._size = 0
        self.frozen_at = 0.0

    async def recorded(self, adopted: Adopted) -> Adopted:
        return adopted

    async def start(self) -> None:
        numbers = self._look.standing.pid, self._look.standing.start, self._ancestor
        ours, theirs = socket.socketpair()
        with ours, theirs:
            self.tracer = await asyncio.create_subprocess_exec(
                *(sys.executable, *HOLDER, *map(str, numbers)),
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                pass_fds=[self._ancestor] if self._ancestor >= 0 else [],
                start_new_session=True,
            )
            self._line = HolderLine(*await asyncio.open_unix_connection(sock=ours.dup()), self._images)

    async def freeze(self) -> None:
        for left in reversed(range(_TRIES)):
            before = self._tasks()
            try:
                await self._dump()
                break
            except CheckpointFailed as error:
                # Yama protects a child that was born after the ancestor's last answer.
                has_new_child = self._ancestor >= 0 and self._look.standing.has_children
                if not left or not (error.code == TRANSIENT or has_new_child):
                    text = f"It cannot be saved: {error.text}."
                    raise CheckpointFailed(text, error.hint, error.log_tail, code=error.code) from error
                await self.thaw()
            except PodError as error:
                await self.end(replaced=False)
                self._continue_all_but(processes.stopped_by_user(before))
                raise CheckpointFailed(
                    "It cannot be saved: the process that held it has ended.", "Try again."
                ) from error

    def _tasks(self) -> list[procfs.Stat]:
        found = procfs.stats(procfs.family(self._look.standing.pid))
        return found if found and found[0].start == self._look.standing.start else []

    def _continue_all_but(self, asleep: list[int]) -> None:
        """Resume what CRIU has left stopped for a holder that was killed."""
        processes.resume([pid for pid in reversed(processes.stopped_by_user(self._tasks())) if pid not in asleep])

    async def _dump(self) -> None:
        standing, patience = self._look.standing, round(self._context.patience())
        call = SaveProgramCall(
            op="save",
            images=str(self._images),
            argv=image.dump_argv(self._criu, standing, self._images, None),
            timeout=round(DUMP_S) * patience,
            tree=image.describe(standing, self._look.looked.needs.processor.history),
            parent=parent_to_hold(standing),
            patience=patience,
            probes=str(self._context.paths.runtime / "adopting"),
        )
        done = await self._line.ask((DUMP_S + REPLACE_S) * patience, call)
        self._size, self.frozen_at = done["bytes"], self._context.now() - done["frozen"] / 1e6

    async def thaw(self) -> None:
        await self.end(replaced=False)
        await asyncio.to_thread(_empty, self._images)
        await self.start()

    async def save(self, now: Surroundings) -> int:
        return self._size

    async def replace(self, now: Surroundings, deputy: DeputyProgram) -> str:
        problem = ""
        try:
            await self._line.ask(REPLACE_S, ReplaceProgramCall(op="replace", **deputy))
        except OmError as error:
            problem = error.text
        await self.end(replaced=not problem)
        return problem

    async def end(self, replaced: bool) -> None:
        await self._line.close()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(REPLACE_S):
                await self.tracer.wait()


def _empty(images: Path) -> None:
    for path in images.iterdir():
        path.unlink()
