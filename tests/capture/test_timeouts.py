"""A timeout runs out although the job is frozen more often than that."""

import asyncio
import os

import pytest

from tests.support.pods.kit import CRIU, PYTHON, home

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]

WAITS = """
import ctypes, errno, struct, sys, time
libc = ctypes.CDLL(None, use_errno=True)
limit = (ctypes.c_long * 2)(2, 0)
print("up", flush=True)
began = time.monotonic()
libc.{}
print(errno.errorcode[ctypes.get_errno()], time.monotonic() - began >= 2, list(limit), flush=True)
sys.stdin.read()
"""
CALLS = {
    "sigtimedwait": "sigtimedwait(struct.pack('Q120x', 1 << 9), None, limit)",
    "semtimedop": "semtimedop(libc.semget(0, 1, 0o600), struct.pack('Hhh', 0, -1, 0), 1, limit)",
}
PAUSE_S, FREEZES = 0.2, 40


@pytest.mark.parametrize(("call", "moves"), [("sigtimedwait", True), ("sigtimedwait", False), ("semtimedop", True)])
async def test_a_wait_goes_on_for_the_time_that_was_left(call, moves):
    if call == "semtimedop" and os.geteuid():
        pytest.skip("only root's jobs move with semaphores")
    async with home() as here:
        job = await here.start([PYTHON, "-c", WAITS.format(CALLS[call])])
        await job.sink.until(lambda: job.sink.out().startswith(b"up\n"))
        for _ in range(FREEZES):
            await asyncio.sleep(PAUSE_S)
            if job.sink.out() != b"up\n":
                break
            if moves:
                await job.hop()
            else:
                await job.pod.dump(here.images(), 20)
                await job.pod.undo()
        assert job.sink.out() == b"up\nEAGAIN True [2, 0]\n"
