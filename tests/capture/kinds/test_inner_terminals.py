"""Jobs that make terminals of their own, as script, tmux and screen do, and what else notices that it was stopped."""

from __future__ import annotations

import asyncio
import os
import platform
import signal
from pathlib import Path

import pytest

from omcore.errors import CheckpointFailed
from tests.support.pods.kit import CRIU, PYTHON, Job, home

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]

ECHO = ["script", "-qc", "stty -echo; echo up; while read x; do echo got $x; done", "/dev/null"]
BLOCKS_CONTINUE = """
import signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGCONT})
print("up", flush=True)
for line in sys.stdin:
    print("got", line, end="", flush=True)
"""
SLEEPS = '$began = time; $| = 1; print "up\\n"; sleep 3; print time - $began >= 3 ? "slept" : "woke early"; <STDIN>'


async def answers(job: Job, word: bytes) -> None:
    job.type(word + b"\n")
    await job.sink.until(lambda: b"got " + word in job.sink.out() or job.sink.ended)
    assert job.sink.ended is None
    assert job.sink.stopped == 0


def watch_sleep(pid: int) -> None:
    """Ask the kernel until a process waits: there is no event for it."""
    while Path(f"/proc/{pid}/syscall").read_text().split()[0] not in ("7", "219"):
        os.sched_yield()


async def test_a_move_that_comes_to_nothing_leaves_script_at_work() -> None:
    """It ends where poll() fails, and stops itself where it is told that its child was stopped."""
    async with home() as here:
        job = await here.start(ECHO)
        await job.sink.until(lambda: b"up" in job.sink.out())
        for word in (b"one", b"two"):
            await job.pod.dump(here.images(), 20)
            await job.pod.undo()
            await answers(job, word)


async def test_script_runs_on_after_its_moves_also_when_it_was_stopped_before() -> None:
    async with home() as here:
        job = await here.start(ECHO)
        await job.sink.until(lambda: b"up" in job.sink.out())
        await job.hop()
        await answers(job, b"one")
        job.kill(signal.SIGSTOP)
        await job.sink.until(lambda: job.sink.stopped)
        job.kill(signal.SIGCONT)
        await job.sink.until(lambda: not job.sink.stopped)
        for word in (b"two", b"three"):
            await job.hop()
            await answers(job, word)


async def test_a_shell_in_a_terminal_of_the_job_keeps_it() -> None:
    async with home() as here:
        job = await here.start(["env", "SHELL=/bin/bash", "HOME=/nowhere", "script", "-q", "/dev/null"])
        for number in range(2):
            job.type(b"tty </dev/tty && sh -c 'echo here; exec sleep 1000'\n")
            await job.sink.until(lambda: job.sink.out().count(b"\nhere\r") == number + 1)  # noqa: B023
            job.type(b"\x03")
            job.type(b"echo rc=$?.\n")
            await job.sink.until(lambda: job.sink.out().count(b"rc=130.") == number + 1)  # noqa: B023
            await job.hop()


@pytest.mark.long
async def test_a_program_that_blocks_sigcont_moves_again_and_again() -> None:
    async with home() as here:
        job = await here.start([PYTHON, "-c", BLOCKS_CONTINUE])
        await job.sink.until(lambda: job.sink.out() == b"up\n")
        for word in (b"one", b"two", b"three"):
            await job.hop()
            await answers(job, word)


@pytest.mark.long
@pytest.mark.parametrize("moves", [True, False])
async def test_a_sleep_that_looks_at_nothing_is_not_cut_short(moves: bool) -> None:
    async with home() as here:
        job = await here.start(["perl", "-e", SLEEPS])
        await job.sink.until(lambda: job.sink.out() == b"up\n")
        if moves:
            await job.hop()
        else:
            await job.pod.dump(here.images(), 20)
            await job.pod.undo()
        job.eof()
        assert await job.sink.status() == 0
        assert job.sink.out() == b"up\nslept"


@pytest.mark.skipif(platform.machine() != "x86_64", reason="numbers of calls of x86-64; elsewhere none is lost")
async def test_a_dump_that_fails_ends_nobody() -> None:
    """CRIU cannot save a pipe for packets, and finds that out when it has been inside the processes."""
    async with home() as here:
        code = "import os; [os.set_inheritable(fd, True) for fd in os.pipe2(os.O_DIRECT)]; "
        code += "os.execlp('script', 'script', '-q', '/dev/null')"
        job = await here.start(["env", "SHELL=/bin/dash", PYTHON, "-c", code])
        for number in range(1, 4):
            job.type(b"echo rc=$?.\n")
            await job.sink.until(lambda: job.sink.out().count(b"rc=0.") == number or job.sink.ended)  # noqa: B023
            assert job.sink.ended is None
            await asyncio.to_thread(watch_sleep, job.pod.root_pid)
            with pytest.raises(CheckpointFailed, match="(?i)packet"):
                await job.pod.dump(here.images(), 20)
