"""Holds a program for an engine of root: in a frozen cgroup (version 2), which lasts even if CRIU dies."""

from __future__ import annotations

import asyncio
import contextlib
import subprocess
from pathlib import Path

from omcore.adoption import image, shared_ports
from omcore.adoption.deputy_registry import Adopted
from omcore.adoption.steps import Save, save
from omcore.capture.tracing import frozen_calls
from omcore.capture.tracing.interrupted_calls import Waits
from omcore.errors import CheckpointFailed
from omcore.handoff.records import FIRST
from omcore.host.criu import Criu
from omcore.host.forking.client import standalone
from omcore.host.linux import freezer
from omcore.jobs.registry import Jobs
from omcore.moves.adopting.hold import REPLACE_S, Look
from omcore.preflight.surroundings import Surroundings
from omcore.protocol.frames import pack, unpack
from omcore.shim.protocol import DeputyProgram
from omcore.types import JobId, replace


class CgroupHold:
    """See `hold.Hold`."""

    tracer: asyncio.subprocess.Process
    is_cheap = True

    def __init__(self, jobs: Jobs, criu: Criu, job: JobId, look: Look) -> None:
        self._jobs, self._criu, self._job, self._look = jobs, criu, job, look
        self._uid = look.account.uid if look.account else 0
        self._images = jobs.records.images(job, FIRST)
        self._place, self._back = Path(), freezer.procs_files(list(look.standing.pids))
        self._shared: shared_ports.Shared = ()
        self._waits: Waits | None = None  # while it is frozen
        self.frozen_at = 0.0

    async def recorded(self, adopted: Adopted) -> Adopted:
        self._place = await asyncio.to_thread(freezer.place_below, adopted.pid, self._job, self._uid)
        return replace(adopted, place=str(self._place), back=self._back)

    async def start(self) -> None:
        words = standalone("adoption.replace_program")
        self.tracer = await asyncio.create_subprocess_exec(
            *words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
        )

    async def freeze(self) -> None:
        self.frozen_at = self._jobs.context.now()
        try:
            await asyncio.to_thread(self._freeze)
        except OSError as error:
            raise CheckpointFailed(f"It cannot be frozen: {error.strerror}.") from error

    def _freeze(self) -> None:
        freezer.gather(self._place, self._look.standing.pid, self._uid)
        if pids := self._members():
            self._waits = frozen_calls.look(pids, self._look.waits)

    def _members(self) -> list[int]:
        return [int(pid) for pid in (self._place / "cgroup.procs").read_text().split()]

    async def thaw(self) -> None:
        await asyncio.to_thread(self._thaw)

    def _thaw(self) -> None:
        waits, self._waits = self._waits, None
        try:
            if waits is not None:
                with contextlib.suppress(OSError):  # it has been killed
                    frozen_calls.restart(self._members(), waits)
        finally:
            freezer.scatter(self._place, self._back)

    async def save(self, now: Surroundings) -> int:
        look, account = self._look, self._look.account
        probes = str(self._jobs.records.user_directory(account) / "adopting") if account else ""
        history = look.looked.needs.processor.history
        question = Save(self._criu, now, str(self._images), str(self._place), probes, look.waits, history)
        saved = await self._jobs.permissions.as_user(account).do(save, question)
        self._shared = saved.shared
        return saved.image_bytes

    async def replace(self, now: Surroundings, deputy: DeputyProgram) -> str:
        task = {
            "root": now.pid,
            "uid": now.uids[0],
            "pids": list(now.pids),
            "freeze": str(self._place / "cgroup.freeze"),
            "path": deputy["name"],
            "argv": deputy["words"],
            "env": deputy["environment"],
            "code": deputy["code"],
            "keeps": deputy["keeps"],
            "signals": image.signals(self._images, now.pid),
            "cgroups": [path for pid, path in self._back if pid == now.pid],
        }
        with contextlib.suppress(TimeoutError, ConnectionError, ValueError, KeyError, TypeError):
            async with asyncio.timeout(REPLACE_S):
                said, _ = await self.tracer.communicate(pack(task))
            return str(unpack(said)["problem"])
        return ""

    async def end(self, replaced: bool) -> None:
        if replaced:
            freezer.remove(self._place)
            return
        try:
            if self._shared:
                await self._jobs.permissions.as_user(self._look.account).do(shared_ports.keep, self._shared)
        finally:
            await self.thaw()
            assert self.tracer.stdin is not None
            self.tracer.stdin.close()  # it exits if it has no task
            await self.tracer.wait()
