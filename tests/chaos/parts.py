"""Runs with a part: a child leaves its script, then the script moves.  Its parent must see each line and its end."""

from __future__ import annotations

import asyncio
import contextlib
import os
import time

from omcore.errors import OmError
from omcore.types import JobState
from tests.chaos.hosts import IN_MEMORY
from tests.chaos.plan import Fault
from tests.chaos.run import MOVE_S, SETTLE_S, Run

CHILD = """
import os, sys, time
shared, stop, status, out = sys.argv[1:]
number, memory = 0, os.urandom(MIB << 20)
while not os.path.exists(stop):
    with open(shared, "a") as file:
        print(number, os.uname().nodename, file=file)
    os.write(int(out), b"%d\\n" % number)
    number += 1
    time.sleep(0.004)
sys.exit(int(status))
"""
SHARER = """
import mmap, os, sys, time
shared, stop, status, out, pid_file = sys.argv[1:]
number, seen = memoryview(mmap.mmap(-1, 8)).cast("q"), 0
if child := os.fork():
    with open(pid_file, "w") as file:
        print(child, file=file)
    while not (ended := os.waitpid(child, os.WNOHANG))[0]:
        with open(shared) as file:
            assert max(seen, len(file.readlines()) - 1) <= (seen := number[0])
        time.sleep(0.1)
    sys.exit(os.waitstatus_to_exitcode(ended[1]))
while not os.path.exists(stop):
    with open(shared, "a") as file:
        print(number[0], os.uname().nodename, file=file)
    os.write(int(out), b"%d\\n" % number[0])
    number[0] += 1
    time.sleep(0.004)
sys.exit(int(status))
"""
SCRIPT = '{ /usr/bin/python3 -IS -c "$0" "$1" "$2" "$3" OUT & echo $! >"$4"; wait $!; echo "status $?"; } | cat >>"$5"'


class PartRun(Run):
    """The child writes each number into a file, too, and that shows a second copy."""

    armed = False

    async def _begin(self) -> None:
        os.mknod(self.file("shared"))
        files = self.file("shared"), self.file("stop"), str(self.plan.status), self.file("pid"), self.file("out0")
        script = SCRIPT.replace("OUT", "3 3>&1 >/dev/null" if self.plan.worker else "1")
        command = ["--", "sh", "-c", script, CHILD.replace("MIB", str(self.plan.mib))]
        if self.plan.shares:
            command = ["--share-memory", "--", "sh", "-c", script.replace('& echo $! >"$4";', '"$4" &'), SHARER]
        words = ["omview", "run", "--detach", "--name", self.name, "--on", self.plan.source]
        await self.home.do("call", [*words, *command, *files])
        await self._until(lambda: self._counted() > 10, 30, "the job did not start")
        view = await self._view()
        assert view is not None
        self.job = view.id

    async def _talk(self) -> None:
        """Nobody types."""

    async def _hit(self, point: str, node: str) -> str:
        return await super()._hit(point, node) if self.armed else "go"

    async def _do(self, fault: Fault) -> str:
        if fault.action == "departure":
            source = self.host("source")
            await source.do("strike", await source.do("named", "omview-part"))
        if fault.action != "reboot":
            return await super()._do(fault)
        self.result.fired.append(str(fault))
        self.legal.add("killed")
        await self.host("dest").do("reboot", IN_MEMORY)
        self._later(fault.seconds, self._serve(self.host("dest")))
        return "go"

    async def _moves(self) -> None:
        assert self.job is not None
        first, second = (self.plan.dest, self.plan.third)[:: 1 if self.plan.part == "child" else -1]
        self.armed = self.plan.part == "child"
        try:
            async with asyncio.timeout(MOVE_S), await self.home.ready() as client:
                moved = await client.move_part(self.job, int(self._read("pid")), first)
            self.result.moves.append(f"child to {moved.dest}")
        except OmError as error:
            self.result.moves.append(error.text)
        await self._settle()
        self.armed = self.plan.part == "rest"
        await self._migrate(second)
        await self._settle()
        self.armed = True

    async def _settle(self) -> None:
        """All faults are taken back, and new lines or the child's end reach the parent's pipe, or the job is lost."""
        while self.healing:
            await asyncio.wait(self.healing)
        await self._meet()
        before, deadline = len(self._read("shared").splitlines()), time.monotonic() + SETTLE_S
        while (out := self._read("out0")).count(b"\n") < before + 5 and b"status" not in out:
            if time.monotonic() > deadline:
                raise RuntimeError("the parent hangs")
            if await self._is_lost():
                return
            with contextlib.suppress(OmError):
                async with await self.home.ready() as client:
                    for job in (await client.snapshot()).jobs:
                        if job.part_of == self.job and job.state is JobState.DOUBT and "killed" in self.legal:
                            await client.resolve(job.id, "drop")
            await asyncio.sleep(0.1)

    async def _is_lost(self) -> bool:
        with contextlib.suppress(OmError):
            async with await self.home.ready() as client:
                return any(job.id == self.job and job.state is JobState.LOST for job in (await client.snapshot()).jobs)
        return False

    async def _end(self) -> None:
        os.mknod(self.file("stop"))
        deadline = time.monotonic() + SETTLE_S
        while not (lost := await self._is_lost()) and b"status" not in self._read("out0"):
            if time.monotonic() > deadline:
                raise RuntimeError("the parent hangs")
            await asyncio.sleep(0.1)
        *lines, last = self._read("out0").splitlines() + [b"lost"] * lost
        deeds = [line.split()[0] for line in self._read("shared").splitlines()]
        outcome = {b"status %d" % self.plan.status: "ok", b"lost": "killed"}.get(last, repr(last))
        self.result.outcome = outcome
        if outcome not in self.legal:
            self.problem(f"{outcome}, but nothing struck its node")
        if deeds != [b"%d" % number for number in range(len(deeds))]:
            self.problem("deeds were done twice")
        if lines != (deeds if outcome == "ok" else deeds[: len(lines)]):
            self.problem(f"its parent got {len(lines)} lines of {len(deeds)}")
        deadline = time.monotonic() + SETTLE_S
        while (left := await self._left()) or self.healing:
            if time.monotonic() > deadline:
                raise RuntimeError(f"left: {left}")
            await asyncio.sleep(0.1)

    async def _left(self) -> list[str]:
        images = [path for host in self.lab.hosts.values() for path in await host.do("find", "/dev/shm/*/*/*.img")]
        return [*await super()._left(), *images]
