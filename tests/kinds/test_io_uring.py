"""libuv's io_uring goes along with its job, and stays as it is when a move is taken back."""

from __future__ import annotations

import sys

import pytest

from omcore.checkpoint.preflight import check_needs, examine, needs_of
from omcore.errors import CheckpointFailed
from omcore.linux import io_uring
from omcore.types import replace
from tests.io.podkit import CRIU, home

pytestmark = [pytest.mark.criu, pytest.mark.skipif(not CRIU or not io_uring.layout(), reason="no CRIU or no io_uring")]

BUSY_LOOP = """
import asyncio, os, socket, uvloop
async def main():
    loop, ended, (near, far) = asyncio.get_running_loop(), asyncio.Event(), socket.socketpair()
    near.setblocking(False)
    loop.add_reader(0, ended.set)
    count = 0
    while not ended.is_set():  # each turn puts a request into the ring
        loop.call_soon(far.send, b"x")
        count += len(await loop.sock_recv(near, 1))
        if count % 1000 == 0:
            os.write(1, b".")
unused = uvloop.new_event_loop()
uvloop.run(main())
unused.run_until_complete(asyncio.sleep(0.001))
"""


def rings(pid: int) -> list[str]:
    with open(f"/proc/{pid}/maps") as file:
        return [" ".join(line.split()[:3]) for line in file if io_uring.LINK in line]


async def test_a_busy_event_loop_goes_on_after_moves_and_undone_dumps() -> None:
    async with home() as here:
        job = await here.start([sys.executable, "-c", BUSY_LOOP])
        await job.sink.more("out", 1)
        for _ in range(3):
            before = rings(job.pod.root_pid)
            assert len(before) == 4
            await job.pod.dump(here.images(), 20)
            await job.pod.undo()
            assert rings(job.pod.root_pid) == before
            await job.hop()
            assert rings(job.pod.root_pid) == before
            await job.sink.more("out", 3)
        needs = needs_of(examine(job.pod.root_pid))
        assert needs.rings
        assert "io_uring_kernel" not in {check.code for check in check_needs(needs)}
        assert "io_uring_kernel" in {check.code for check in check_needs(replace(needs, rings=(1, 2)))}
        job.eof()
        assert await job.sink.status() == 0


@pytest.mark.parametrize(
    ("obstacle", "said"),
    [
        ("import ctypes; ctypes.CDLL(None).syscall(425, 4, ctypes.create_string_buffer(120))", "a way of its own"),
        ("import resource; resource.setrlimit(resource.RLIMIT_AS, (1 << 33, -1))", "ulimit -v"),
        (
            "import socket; s = socket.create_server(('127.0.0.1', 0)); c = socket.create_connection(s.getsockname())",
            "TCP",
        ),
    ],
)
async def test_a_dump_that_fails_leaves_the_rings(obstacle: str, said: str) -> None:
    async with home() as here:
        job = await here.start([sys.executable, "-c", obstacle + BUSY_LOOP])
        await job.sink.more("out", 1)
        before = rings(job.pod.root_pid)
        with pytest.raises(CheckpointFailed, match=said):
            await job.pod.dump(here.images(), 20)
        assert rings(job.pod.root_pid) == before
        await job.sink.more("out", 3)
        job.eof()
        assert await job.sink.status() == 0
