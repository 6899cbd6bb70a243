"""A stopped copy stays stopped, whoever tells it to go on and whatever of it is killed."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest

from tests.support.pods.kit import CRIU, PYTHON, Job, Sink, home
from tests.support.waiting import until

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]

SESSION = """
import os, signal, sys, time
trace = os.open(sys.argv[1], os.O_WRONLY | os.O_APPEND)
signal.signal(signal.SIGHUP, signal.SIG_IGN)
if os.fork() == 0:
    os.setsid()
    if os.fork() == 0:
        os.setpgid(0, 0)
        os.write(1, b"up")
        while True:
            os.write(trace, b".")
            time.sleep(0.001)
os.wait()
"""
"""A job with a session of its own in it, as of a shell in a terminal program; the last in it leaves a trace."""


def _family(shim: int) -> list[int]:
    """The root, the leader of the inner session, and the one that leaves traces."""
    found: list[int] = []
    while children := Path(f"/proc/{shim}/task/{shim}/children").read_text().split():
        shim = int(children[0])
        found.append(shim)
    return found


def _traced(pid: int) -> bool:
    return "TracerPid:\t0\n" not in Path(f"/proc/{pid}/status").read_text()


@pytest.mark.parametrize("restored", [False, True], ids=["dumped", "restored"])
async def test_a_stopped_copy_of_which_one_process_is_killed_goes_and_nothing_of_it_runs(restored: bool) -> None:
    async with home() as here:
        trace = here.path / "trace"
        trace.touch()
        job = await here.start([PYTHON, "-c", SESSION, str(trace)])
        await job.sink.more("out", 2)
        stopped = await _stop(job, restored)
        _, leader, last = _family(stopped.pod.shim_pid)
        await until(lambda: _traced(last))
        stood = trace.stat().st_size
        os.kill(leader, signal.SIGKILL)  # the kernel has the rest of that session go on
        await stopped.sink.until(lambda: stopped.sink.gone)
        assert trace.stat().st_size == stood


async def test_a_stopped_copy_goes_on_only_when_its_engine_says_so() -> None:
    async with home() as here:
        trace = here.path / "trace"
        trace.touch()
        job = await here.start([PYTHON, "-c", SESSION, str(trace)])
        await job.sink.more("out", 2)
        await job.pod.dump(here.images(), 20)
        family = _family(job.pod.shim_pid)
        await until(lambda: _traced(family[-1]))
        stood = trace.stat().st_size
        for pid in family:
            os.kill(pid, signal.SIGCONT)
        assert all(map(_traced, family))
        assert trace.stat().st_size == stood
        await job.pod.undo()
        await until(lambda: trace.stat().st_size > stood)


async def _stop(job: Job, restored: bool) -> Job:
    """The job's stopped copy: where it was dumped, or restored in another pod."""
    images = job.home.images()
    await job.pod.dump(images, 20)
    if not restored:
        return job
    sink = Sink()
    other = Job(job.home, sink, await job.home.pod(sink))
    await other.pod.restore(images, 20)
    return other
