"""A job whose program checks its own results, and says which of its processes did the work."""

import asyncio
import os
import shutil
import subprocess
import sys
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

import omcore
from omcore.errors import OmError
from omcore.forwarding import fuse
from omcore.host.forking.client import OPTIONS
from omcore.protocol import requests
from omcore.types import BY_SHARING, SHARE_MEMORY, Step, replace
from tests.support.engines.kit import attached, spec
from tests.support.waiting import until

PROGRAMS = Path(__file__).with_name("programs")
needs_forwarding = pytest.mark.skipif(
    not fuse.may_mount() or os.uname().machine != "x86_64", reason="it takes /dev/fuse and x86-64"
)
MARKS = [pytest.mark.criu, pytest.mark.slow, needs_forwarding]


class Job:
    """Its program prints "worker PID" once for each, and "away PID" or "here PID" for each checked result."""

    def __init__(self, engine, place, command):
        self.engine, self.place = engine, place
        self._stream = engine.client.run(replace(spec(*command), cwd=str(place)))
        self.said, self.notices, self.status = "", [], None

    async def begin(self):
        self.id = await attached(self._stream)
        self.listening = asyncio.create_task(self._listen())

    async def _listen(self):
        async for item in self._stream:
            if isinstance(item, requests.Output):
                self.said += item.data.decode()
                self._stream.send(requests.Consumed(item.stream, item.offset + len(item.data)))
            if isinstance(item, requests.Notice):
                self.notices.append(item.text)
            if isinstance(item, requests.JobEnded):
                self.status = item.status
                return

    def _numbers(self, word):
        return [int(line.split()[1]) for line in self.said.split("\n")[:-1] if line.startswith(f"{word} ")]

    async def _until(self, true):
        await until(lambda: true() or self.listening.done())
        assert true(), self.rest

    @property
    def rest(self):
        """All other lines."""
        return [line for line in self.said.splitlines() if not line.startswith(("worker ", "away ", "here "))]

    async def workers(self, count=1):
        await self._until(lambda: len(self._numbers("worker")) >= count)
        return self._numbers("worker")[:count]

    async def works_away(self, pid):
        """Wait for new results of this worker from another node."""
        before = self._numbers("away").count(pid)
        await self._until(lambda: self._numbers("away").count(pid) >= before + 3)

    async def send(self, pid, to):
        """Move a worker, which is between two tasks now and then; returns the part."""
        moved = await again_in_a_moment(lambda: self.engine.client.move_part(self.id, pid, to))
        return moved.job

    def returns(self):
        """How often a worker has had to go to its job's node."""
        moves = self.engine.node.jobs.migrator.moves(self.engine.node.context.now())
        return sum(move.by == BY_SHARING and move.step is Step.DONE for move in moves)

    async def end(self, seconds=60):
        (self.place / "stop").touch()
        async with asyncio.timeout(seconds):
            await self.listening
        return self.status, self.rest


def lines(engine):
    calls = engine.node.jobs.part_runner.listeners.calls
    return [*calls.workers, *calls._deputies]


async def break_a_line(engine, chance):
    """Close a relay that has passed a call.  One whose other end was broken may close by itself meanwhile."""
    while not (used := [line for line in lines(engine) if line.passed]):
        await until(lambda: any(line.passed for line in lines(engine)))
    chance.choice(used).close()


def pod_of(engine, job):
    return engine.node.jobs.copies[job].pod


def build_in(root, monkeypatch, name, right, wrong):
    """Let new pods run a copy of omcore with a fault in one file."""
    if not (source := root / "faulty" / "omcore").exists():
        shutil.copytree(Path(omcore.__file__).parent, source)
    assert right in (text := (source / name).read_text())
    (source / name).write_text(text.replace(right, wrong))
    monkeypatch.setattr("omcore.host.forking.client.STANDALONE", source / "standalone.py")
    monkeypatch.setattr("omcore.pods.control.spawn.SHIM", (*OPTIONS, str(source / "standalone.py"), "shim.main"))


def plainly(scenes):
    """What scenes.py prints on one machine."""
    command = [sys.executable, PROGRAMS / "scenes.py", "--plain", *scenes]
    return subprocess.run(command, capture_output=True, text=True, check=True, timeout=100).stdout.splitlines()[1:]


def sharing_job(engine, place, program, *words):
    """The same as `job`, with what `omview run --share-memory` adds."""
    command = (sys.executable, "-u", str(PROGRAMS / program)) if program.endswith(".py") else (program,)
    return job(engine, place, "env", f"{SHARE_MEMORY}=1", *command, *words)


async def again_in_a_moment(move):
    """Do what the hint says."""
    async with asyncio.timeout(60):
        while True:
            try:
                return await move()
            except OmError as error:
                if not error.transient:
                    raise
                print("tried again:", error.text)


@asynccontextmanager
async def job(engine, place, program, *words):
    """Run a file of `programs`, or another command."""
    command = (sys.executable, "-u", str(PROGRAMS / program)) if program.endswith(".py") else (program,)
    (place := place / "work").mkdir(exist_ok=True)
    made = Job(engine, place, (*command, *words))
    await made.begin()
    try:
        yield made
    finally:
        made.listening.cancel()
        print(
            made.status,
            *made.rest,
            *made.notices,
            *(log.read_text() for log in engine.places.state.parents[1].rglob("shim.log")),
            sep="\n",
        )


def parts_leave_as(kind, monkeypatch):
    """Make manual moves give "plain" parts, as where a node lacks FUSE, or "live" ones also if they have children."""
    if kind == "plain":
        monkeypatch.setattr("omcore.moves.parts.home.Parts._live_everywhere", lambda *_: False)
    elif kind == "live":
        monkeypatch.setattr("omcore.preflight.live_tmp.why_not_by_default", lambda *_: "")
