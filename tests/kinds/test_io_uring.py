"""libuv's io_uring goes along with its job, and stays as it is when a move is taken back."""

from __future__ import annotations

import os
import signal
import sys

import pytest

from omcore.errors import CheckpointFailed
from omcore.host.linux import io_uring, procfs
from omcore.preflight.preflight import check_needs, examine, judge, needs_of
from omcore.types import replace
from tests.support.pods.kit import CRIU, home
from tests.support.python_builds import WITH_CALLS
from tests.support.waiting import until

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
        if not any("SqMask" in procfs.fdinfo(pid, fd) for pid, fd, _ in procfs.descriptors([job.pod.root_pid])):
            (reason,) = {check.text for check in judge(examine(job.pod.root_pid))[1] if check.fatal}
            assert "on a kernel that does not show its state" in reason
            pytest.skip("refused, because this kernel does not show the state of a ring")
        for _ in range(3):
            before = rings(job.pod.root_pid)
            assert len(before) == 4
            await job.pod.dump(here.images(), 20)
            await job.pod.undo()
            assert rings(job.pod.root_pid) == before
            await job.hop()
            assert rings(job.pod.root_pid) == before
            await job.sink.more("out", 3)
        # Reading a busy epoll can make the kernel start a worker for the ring, which is an obstacle before Linux 7.0.
        os.kill(job.pod.root_pid, signal.SIGSTOP)
        await until(lambda: procfs.state(job.pod.root_pid) == "T")
        needs = needs_of(examine(job.pod.root_pid))
        os.kill(job.pod.root_pid, signal.SIGCONT)
        assert needs.rings
        assert "io_uring_kernel" not in {check.code for check in check_needs(needs)}
        assert "io_uring_kernel" in {check.code for check in check_needs(replace(needs, rings=(1, 2)))}
        job.eof()
        assert await job.sink.status() == 0


@pytest.mark.parametrize(
    ("obstacle", "said"),
    [
        ("import ctypes; ctypes.CDLL(None).syscall(425, 4, ctypes.create_string_buffer(120))", "a way of its own"),
        ("import resource; resource.setrlimit(resource.RLIMIT_AS, (1 << 33, resource.RLIM_INFINITY))", "ulimit -v"),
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


WRITES_LIKE_MARIADB = (
    WITH_CALLS
    + """
import ctypes, mmap, os, socket, struct, sys
libc, params = ctypes.CDLL(None), ctypes.create_string_buffer(120)
libc.prctl(15, b"mariadbd")
ring, file, data = libc.syscall(425, 1, params), os.memfd_create("table"), ctypes.create_string_buffer(b"x")
libc.mmap.restype = ctypes.c_void_p
counters, requests = ((ctypes.c_char * 4096).from_address(libc.mmap(None, 4096, 3, 1, ring, at)) for at in (0, 1 << 28))
libc.madvise(counters, 4096, 10)
listener = socket.socket(socket.AF_UNIX)
listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
fields, vector = struct.unpack("30I", params), (ctypes.c_long * 2)(ctypes.addressof(data), 1)
for count, _ in enumerate(sys.stdin, 1):
    struct.pack_into("BBHiQQI", requests, 0, 2, 0, 0, file, count - 1, ctypes.addressof(vector), 1)
    struct.pack_into("I", counters, fields[11], count)
    assert libc.syscall(426, ring, 1, 1, 1, None, None) == 1
    while struct.unpack_from("I", counters, fields[21]) != (count,):
        libc.syscall(426, ring, 0, 1, 1, None, None)
    struct.pack_into("I", counters, fields[20], count)
    os.write(1, b"%d" % os.fstat(file).st_size)
"""
)


async def test_the_kernels_workers_end_for_a_move() -> None:
    async with home() as here:
        job = await here.start([sys.executable, "-c", WRITES_LIKE_MARIADB])
        for undo in (False, True, False):
            job.type(b"write\n")
            await job.sink.more("out", 1)
            if not io_uring.workers(job.pod.root_pid) or not io_uring._WORKERS_END:
                pytest.skip("this kernel needs no worker for that, or never ends one")
            if undo:
                await job.pod.dump(here.images(), 20)
                await job.pod.undo()
            else:
                await job.hop()
        ring = next(one for one in procfs.smaps(job.pod.root_pid) if one.path == io_uring.LINK and one.offset == 0)
        assert "dc" in ring.flags.split()
        job.type(b"write\n")
        job.eof()
        assert (await job.sink.status(), job.sink.out()) == (0, b"1234")
