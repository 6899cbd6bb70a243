"""Each round of copy ahead holds a running job, which must neither notice that nor block its shim."""

import asyncio
import contextlib
import os
import socket
from pathlib import Path

import pytest

from omcore.host.linux import written_pages
from omcore.shim.ahead import protocol
from tests.support.pods.kit import PYTHON, home

pytestmark = [
    pytest.mark.io,
    pytest.mark.skipif(not written_pages.available(), reason="this kernel cannot watch writes"),
]

SIGNALS = """
import os, select, signal
data, got, sent = bytearray(b"x") * (16 << 20), [0], 0
signal.signal(signal.SIGUSR1, lambda *_: got.append(got.pop() + 1))
os.write(1, b"up")
while got == [sent] and (sent % 1000 or not select.select([0], [], [], 0)[0]):
    signal.raise_signal(signal.SIGUSR1)
    sent += 1
raise SystemExit(got != [sent])
"""
EXECS = """
import _thread, os, select, sys, time
os.write(1, b"up")
if not select.select([0], [], [], 0)[0]:
    for _ in range(8):
        _thread.start_new_thread(time.sleep, (600,))
    _thread.start_new_thread(os.execv, (sys.executable, sys.orig_argv))
    time.sleep(600)
"""


def some_rounds(images: Path) -> int:
    """Ask as a worker does, until the shim gives up; returns how many rounds began."""
    count = 0
    with socket.socket(socket.AF_UNIX) as door, contextlib.suppress(ConnectionError):
        door.connect(str(images / protocol.ROUNDS_SOCKET))
        for _ in range(10):
            protocol.tell(door.fileno(), {"op": "round"})
            answer, files = protocol.hear(door.fileno())
            for fd in files:
                os.close(fd)
            count += "runs" in answer
    return count


@pytest.mark.parametrize("program", [SIGNALS, EXECS], ids=["signals", "exec in a thread"])
async def test_a_job_comes_through_many_rounds(program: str) -> None:
    async with home() as here, asyncio.timeout(60):
        job = await here.start([PYTHON, "-S", "-c", program])
        await job.sink.more("out", 2)
        count = 0
        while count < 150:
            await job.pod.ahead(images := here.images())
            count += await asyncio.to_thread(some_rounds, images)
        job.eof()
        assert await job.sink.status() == 0
