"""Lazy moves between pods: the job runs on at once, its memory follows over the encrypted stream, never as zeros."""

from __future__ import annotations

import asyncio
import functools
import os
import select
import signal
import socket

import pytest

from omcore.capture import pod_processes
from omcore.host.linux import freezer, procfs
from omcore.types import JobId
from tests.support.engines.kit import until
from tests.support.pods.kit import CRIU, PYTHON, Job, home
from tests.support.pods.lazy import BIG, Cable, move

pytestmark = [
    pytest.mark.io,
    pytest.mark.criu,
    pytest.mark.usefixtures("big_pipes"),
    pytest.mark.skipif(CRIU is None, reason="no CRIU"),
]


def said(job: Job, expected: bytes) -> bool:
    return job.sink.out() == expected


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


def has_unread_bytes(pid):
    sockets = [pod_processes.borrow(pid, fd) for _, fd, link in procfs.descriptors([pid]) if link.startswith("socket:")]
    try:
        return bool(select.select(sockets, [], [], 0)[0])
    finally:
        for fd in sockets:
            os.close(fd)


@pytest.mark.parametrize("has_unread_request", [False, True])
async def test_a_source_that_dies_in_the_tail_is_missed_at_once(has_unread_request) -> None:
    cable = Cable()
    async with home() as here:
        job = await here.start([PYTHON, "-c", BIG, "64"])
        await job.sink.more("out", 3)
        lazily = await move(here, job, cable)
        if has_unread_request:  # its end then resets the stream, and does not close it
            servers = set(procfs.children(lazily.source.shim_pid)) - {lazily.source.root_pid}
            for pid in servers:
                os.kill(pid, signal.SIGSTOP)
            cable.flows.set()
            job.type(b"1\n")
            await until(lambda: any(map(has_unread_bytes, servers)))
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
        # So much memory that it cannot all be under way when the cable stops.
        reads = "m = bytearray(b'm' * 2**26); print('up', flush=True); sys.stdin.buffer.readinto(m); m.count(0)"
        job = await here.start([PYTHON, "-c", f"import sys; {reads}"])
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
