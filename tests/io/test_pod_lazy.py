"""Lazy moves between pods: the job runs on at once, its memory follows over the encrypted stream, never as zeros."""

from __future__ import annotations

import asyncio
import functools
import os
import socket

import pytest

from omcore.host.linux import freezer
from omcore.pods.control.pod import Pod
from omcore.transfer.stream import ImageReceiver, ImageSender, new_ticket
from omcore.types import JobId
from tests.io.podkit import CRIU, PYTHON, Home, Job, home

pytestmark = [
    pytest.mark.criu,
    pytest.mark.usefixtures("big_pipes"),
    pytest.mark.skipif(CRIU is None, reason="no CRIU"),
]


BIG = """
import mmap, os, sys
pages = int(sys.argv[1]) * 256
memory = mmap.mmap(-1, pages * 4096, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
for number in range(pages):
    memory[number * 4096 : number * 4096 + 4] = number.to_bytes(4, "big")
    memory[number * 4096 + 4092 : number * 4096 + 4096] = number.to_bytes(4, "big")
print("up", flush=True)
for line in sys.stdin:
    wrong = 0
    for number in range(0, pages, int(line)):
        wrong += memory[number * 4096 + 4092 : number * 4096 + 4096] != number.to_bytes(4, "big")
    print("wrong", wrong, flush=True)
"""


class Lazily:
    """A job that was restored, and goes on, while its memory is at the pod it came from."""

    def __init__(self, here: Home, job: Job, source: Pod, dest: Pod) -> None:
        self.here, self.job, self.source, self.dest = here, job, source, dest


async def move(here: Home, job: Job, cable: Cable | None = None) -> Lazily:
    """Move it; over a cable nothing flows any more from the moment of its resume."""
    source, dest = job.pod, await here.pod(job.sink)
    images, there = here.images(), here.images()
    name = JobId(os.urandom(16).hex())
    ticket = new_ticket()
    receiver = ImageReceiver(there, ticket, 1 << 30, pages=dest.directory)
    port = await receiver.start()
    if cable:
        port = await cable.open(port)
    sender = ImageSender(images, f"127.0.0.1:{port}", ticket, pages=source.directory)
    await sender.start()
    cgroup = await asyncio.to_thread(freezer.freeze, source.shim_pid, source.root_pid, name)
    report = await source.dump(images, 30, freezer=str(cgroup))
    await asyncio.to_thread(freezer.hold, cgroup)
    assert report.image_bytes < 16 << 20
    await receiver.connected()
    await sender.go(sorted(path.name for path in images.iterdir() if path.name.endswith(".img")))
    await sender.seal()
    await receiver.sealed()
    await sender.delivered()
    await dest.restore(there, 30)
    assert dest.fetching or not cable  # without one, a small job's memory may be here already
    here.cgroups.append(cgroup)
    if cable:
        cable.flows.clear()
    await job.go_on(dest)
    for end in (sender, receiver):
        await end.close()
    return Lazily(here, job, source, dest)


def said(job: Job, expected: bytes) -> bool:
    return job.sink.out() == expected


class Cable:
    """A way between source and dest that can be cut."""

    def __init__(self) -> None:
        self._writers: list[asyncio.StreamWriter] = []
        self._tasks: list[asyncio.Task[None]] = []
        self.flows = asyncio.Event()
        self.flows.set()

    async def open(self, port: int) -> int:
        async def between(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            there, out = await asyncio.open_connection("127.0.0.1", port)
            self._writers += [writer, out]
            self._tasks += [
                asyncio.create_task(self._pump(reader, out)),
                asyncio.create_task(self._pump(there, writer)),
            ]

        self._server = await asyncio.start_server(between, "127.0.0.1", 0)
        return int(self._server.sockets[0].getsockname()[1])

    async def _pump(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(1 << 16):
            await self.flows.wait()
            writer.write(data)
            await writer.drain()

    def cut(self) -> None:
        for task in self._tasks:
            task.cancel()
        for writer in self._writers:
            writer.transport.abort()
        self._server.close()


async def test_memory_follows_and_is_what_it_was() -> None:
    async with home() as here:
        job = await here.start([PYTHON, "-c", BIG, "64"])
        await job.sink.more("out", 3)
        lazily = await move(here, job)
        job.type(b"1\n")
        await job.sink.more("out", 8)
        assert job.sink.out() == b"up\nwrong 0\n"
        await job.sink.until(lambda: not lazily.dest.fetching)
        await lazily.source.retire()
        job.type(b"1\n")
        job.eof()
        assert await job.sink.status() == 0
        assert job.sink.out() == b"up\nwrong 0\nwrong 0\n"


async def test_a_cable_that_is_cut_kills_the_job_and_shows_it_no_zeros() -> None:
    cable = Cable()
    async with home() as here:
        job = await here.start([PYTHON, "-c", BIG, "64"])
        await job.sink.more("out", 3)
        lazily = await move(here, job, cable)
        job.type(b"1\n")
        cable.cut()
        assert await job.sink.status() == -9
        assert job.sink.ended is not None
        assert job.sink.ended.lost
        assert job.sink.out() == b"up\n"
        os.kill(lazily.source.root_pid, 0)  # its first self holds still


async def test_a_job_that_its_user_kills_in_the_tail_is_not_lost() -> None:
    cable = Cable()
    async with home() as here:
        job = await here.start([PYTHON, "-c", BIG, "64"])
        await job.sink.more("out", 3)
        await move(here, job, cable)
        job.kill(9)
        assert await job.sink.status() == -9
        cable.cut()
        assert job.sink.ended is not None
        assert not job.sink.ended.lost


async def test_a_source_that_dies_in_the_tail_is_missed_at_once() -> None:
    cable = Cable()
    async with home() as here:
        job = await here.start([PYTHON, "-c", BIG, "64"])
        await job.sink.more("out", 3)
        lazily = await move(here, job, cable)
        await lazily.source.retire()
        cable.flows.set()
        job.type(b"1\n")
        async with asyncio.timeout(20):  # not only when the stream has stood still for a minute
            assert await job.sink.status() == -9
        assert job.sink.ended is not None
        assert job.sink.ended.lost
        assert job.sink.out() == b"up\n"


async def test_a_job_that_waits_for_a_page_inside_a_pipe_dies_like_any_other() -> None:
    cable = Cable()
    async with home() as here:
        job = await here.start([PYTHON, "-c", "import sys; print('up', flush=True); sys.stdin.read()"])
        await job.sink.more("out", 3)
        await move(here, job, cable)
        job.type(b"x" * 100_000)  # it is woken in read(), with the pipe's lock in its hands
        await asyncio.sleep(0.3)
        job.eof()
        cable.cut()
        assert await job.sink.status() == -9
        assert job.sink.ended is not None
        assert job.sink.ended.lost


@pytest.mark.long
async def test_children_born_meanwhile_see_their_memory_too() -> None:
    script = BIG.replace("for line in sys.stdin:", "for line in sys.stdin:\n    if os.fork(): os.wait(); continue")
    async with home() as here:
        job = await here.start([PYTHON, "-c", script, "64"])
        await job.sink.more("out", 3)
        lazily = await move(here, job)
        job.type(b"16\n" * 3)
        await job.sink.more("out", 24)
        await job.sink.until(lambda: not lazily.dest.fetching)
        job.eof()
        assert await job.sink.status() == 0
        assert set(job.sink.out().splitlines()) == {b"up", b"wrong 0"}


async def test_a_lazy_dump_that_is_undone_lets_the_job_go_on() -> None:
    async with home() as here:
        job = await here.start([PYTHON, "-c", BIG, "32"])
        await job.sink.more("out", 3)
        for number in range(2):
            name = JobId(os.urandom(16).hex())
            door = socket.socket(socket.AF_UNIX)
            door.connect(str(job.pod.directory / "pages.sock"))
            cgroup = await asyncio.to_thread(freezer.freeze, job.pod.shim_pid, job.pod.root_pid, name)
            await job.pod.dump(here.images(), 30, freezer=str(cgroup))
            await asyncio.to_thread(freezer.hold, cgroup)
            job.type(b"1\n")
            await job.pod.undo()
            await asyncio.to_thread(freezer.thaw, job.pod.shim_pid, name)
            door.close()
            expected = b"up\n" + b"wrong 0\n" * (number + 1)
            await job.sink.until(functools.partial(said, job, expected))
            assert not cgroup.exists()
        job.eof()
        assert await job.sink.status() == 0
