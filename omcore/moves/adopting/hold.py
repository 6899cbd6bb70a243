"""Holds the program of an adoption: `adoption/holder.py` traces it as its owner, and lets go if the engine dies."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

import msgspec

from omcore.adoption import holder, image
from omcore.adoption.adoption_rules import is_below_su, parent_to_hold
from omcore.capture import pod_processes
from omcore.errors import TRANSIENT, CheckpointFailed, OmError, PodError
from omcore.handoff.records import FIRST
from omcore.host.criu import Criu
from omcore.host.forking.client import OPTIONS, STANDALONE
from omcore.host.linux import procfs
from omcore.jobs.registry import Jobs
from omcore.moves.driver.preflight import PreflightResult
from omcore.pods.control.part import HolderLine, Relocked
from omcore.preflight.obstacles import first_obstacle
from omcore.preflight.surroundings import Surroundings
from omcore.shim import answers
from omcore.shim.protocol import CompleteProgramCall, DeputyProgram, ReplaceProgramCall, SaveProgramCall
from omcore.types import Account, Check, JobId
from omcore.users import helper
from omcore.users.run_as import DUMP_S

HOLDER = (*OPTIONS, str(STANDALONE), "adoption.holder")
REPLACE_S, SETTLE_S = 60.0, 0.5
TRIES = 5
RELOCKED_S, UNASKED_RELOCKED_S = 60.0, 5.0
"""How long to keep trying with a program that has a short lock again by the time CRIU stops it."""
_HOLDER_ENDED = "It cannot be saved: the process that held it has ended."


class Look(msgspec.Struct, frozen=True):
    """The result of inspecting a process before its adoption."""

    account: Account | None  # its owner, unless that is the engine's own user
    standing: Surroundings
    looked: PreflightResult
    checks: tuple[Check, ...]

    @property
    def fatal(self) -> Check | None:
        """The first check that forbids the adoption, if any."""
        return first_obstacle(self.checks)


class Hold:
    """Holds one program.  The methods raise OmError or OSError.

    `ancestor`: the connection by which Yama allows the tracing, or -1.
    """

    _line: HolderLine
    _ended: asyncio.Future[object]  # with the holder

    def __init__(self, jobs: Jobs, criu: Criu, job: JobId, look: Look, ancestor: int) -> None:
        self._jobs, self._context, self._criu, self._look, self._ancestor = jobs, jobs.context, criu, look, ancestor
        self._images = jobs.records.images(job, FIRST)
        self._holder = (0, 0)  # its PID and start time, once it holds the program
        self.image_bytes = 0
        self.frozen_at = 0.0

    async def start(self) -> None:
        """Start the holder, early enough to keep that out of the freeze."""
        standing, account = self._look.standing, self._look.account
        program = holder.Program(standing.pid, standing.start, is_below_su(standing))
        ours, theirs = socket.socketpair()
        with ours, theirs:
            if account is None:
                words = sys.executable, *HOLDER, *map(str, (program.pid, program.start, self._ancestor))
                self._ended = start_apart(words, theirs.fileno(), [self._ancestor] if self._ancestor >= 0 else [])
            else:
                as_owner = self._jobs.permissions.as_user(account)
                self._ended = asyncio.ensure_future(as_owner.do(holder.as_owner, program, os.dup(theirs.fileno())))
            self._line = HolderLine(*await asyncio.open_unix_connection(sock=ours.dup()), self._images)

    async def freeze(self, unasked: bool) -> None:
        """Freeze the program with all its processes, and save it.  Only CRIU stops it, so the two are one step."""
        now, left = self._context.now, TRIES
        until = now() + (UNASKED_RELOCKED_S if unasked else RELOCKED_S) * self._context.patience()
        while True:
            before = self._tasks()
            try:
                await self._dump()
                return
            except Relocked as error:
                # A program that mostly holds its lock wins most of these races, so a few tries are not enough.
                if now() > until:
                    raise _not_saved(error) from error
                await self.thaw()
            except CheckpointFailed as error:
                # Yama protects a child that was born after the ancestor's last answer.
                has_new_child = self._ancestor >= 0 and self._look.standing.has_children
                if not (left := left - 1) or not (error.code == TRANSIENT or has_new_child):
                    raise _not_saved(error) from error
                await self.thaw()
            except PodError as error:
                await self.end()
                self._continue_all_but(pod_processes.stopped_by_user(before))
                if self._ended.done() and isinstance(refusal := self._ended.exception(), OmError):
                    raise refusal from error
                raise CheckpointFailed(_HOLDER_ENDED, "Try again.") from error

    def _tasks(self) -> list[procfs.Stat]:
        found = procfs.stats(procfs.family(self._look.standing.pid))
        return found if found and found[0].start == self._look.standing.start else []

    def _continue_all_but(self, asleep: list[int]) -> None:
        """Resume what CRIU has left stopped for a holder that was killed."""
        for task in reversed(tasks := self._tasks()):
            if task.pid in pod_processes.stopped_by_user(tasks) and task.pid not in asleep:
                self._signal(task.pid, task.start, signal.SIGCONT)

    def _signal(self, pid: int, start: int, number: int) -> None:
        helper.signal(self._jobs.permissions.helper, self._look.account, pid, start, number)

    async def _dump(self) -> None:
        standing, patience = self._look.standing, round(self._context.patience())
        account = self._look.account
        own = self._jobs.records.user_directory(account) if account else self._context.paths.runtime
        call = SaveProgramCall(
            op="save",
            images=str(self._images),
            argv=image.dump_argv(self._criu, standing, self._images, rootless=bool(account or os.geteuid())),
            timeout=round(DUMP_S) * patience,
            parent=parent_to_hold(standing),
            patience=patience,
            probes=str(own / "adopting"),
        )
        done = await self._line.ask((DUMP_S + REPLACE_S) * patience, call, answers.ProgramSaved)
        self.frozen_at = self._context.now() - done.frozen / 1e6
        self._holder = done.holder, done.start

    async def complete(self, now: Surroundings) -> None:
        """Complete the image.  A running program may change its streams at any time, so only `now` describes them."""
        call = CompleteProgramCall(op="complete", tree=image.describe(now, self._look.looked.needs.processor.history))
        try:
            done = await self._line.ask(DUMP_S * self._context.patience(), call, answers.ProgramCompleted)
        except CheckpointFailed as error:
            raise _not_saved(error) from error
        except PodError as error:
            raise CheckpointFailed(_HOLDER_ENDED, "Try again.") from error
        self.image_bytes = done.bytes

    async def thaw(self) -> None:
        """Let it run until the next `freeze`."""
        await self.end()
        await asyncio.to_thread(_empty, self._images)
        await self.start()

    async def replace_with(self, deputy: DeputyProgram) -> str:
        """Try to make it execute its deputy; return the reason for a failure, if one is known."""
        problem = ""
        try:
            await self._line.ask(REPLACE_S, ReplaceProgramCall(op="replace", deputy=deputy), answers.Answer)
        except OmError as error:
            problem = error.text
        await self.end()
        return problem

    def kill(self) -> None:
        """Kill the holder unless it has ended, so that it replaces nothing later.  Blocking."""
        if not self._ended.done():
            self._signal(*self._holder, signal.SIGKILL)  # the kernel lets go of what it held
            time.sleep(SETTLE_S)

    async def end(self) -> None:
        """Let the holder end.  A program that was not replaced resumes."""
        await self._line.close()
        await asyncio.wait([self._ended], timeout=REPLACE_S)


def _not_saved(error: CheckpointFailed) -> CheckpointFailed:
    return CheckpointFailed(f"It cannot be saved: {error.text}.", error.hint, error.log_tail, code=error.code)


def _empty(images: Path) -> None:
    for path in images.iterdir():
        path.unlink()


def start_apart(words: Sequence[str], stdin: int, more_fds: Sequence[int]) -> asyncio.Future[object]:
    """Start a program that outlives this one, and return the future of its status.

    asyncio kills its own subprocesses at exit, and a holder must then still let its program go on.
    """
    quiet = subprocess.DEVNULL
    process = subprocess.Popen(
        words, stdin=stdin, stdout=quiet, stderr=quiet, pass_fds=more_fds, start_new_session=True
    )
    loop, pidfd = asyncio.get_running_loop(), os.pidfd_open(process.pid)
    ended: asyncio.Future[object] = loop.create_future()

    def reap() -> None:
        loop.remove_reader(pidfd)
        os.close(pidfd)
        ended.set_result(process.wait())

    loop.add_reader(pidfd, reap)
    return ended
