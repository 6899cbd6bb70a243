"""CRIU that is killed at work: of a restore nothing may run, of a dump everything must."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from contextlib import suppress
from pathlib import Path

import pytest

from omcore.errors import CheckpointFailed
from omcore.pods.control.pod import Pod
from tests.support.pods.kit import CRIU, PYTHON, home

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]

COUNTERS = """
import mmap, os, sys
shared = mmap.mmap(os.open(sys.argv[1], os.O_RDWR), 4096)
for place in range(int(sys.argv[2])):
    if os.fork() == 0:
        os.write(1, b".")
        while True:
            shared[place] = (shared[place] + 1) % 256
os.wait()
"""
"""A program whose every instruction leaves a trace outside; many processes, so that CRIU lets go of them slowly."""

CHILDREN = 16
STEP_S = 0.0005


def _children(pid: int) -> list[int]:
    try:
        return [int(word) for word in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
    except FileNotFoundError, ProcessLookupError:  # one that ended since it was seen: CRIU has helpers
        return []


def _tracer(pid: int) -> int:
    try:
        return int(Path(f"/proc/{pid}/status").read_text().partition("TracerPid:")[2].split()[0])
    except FileNotFoundError, ProcessLookupError:
        return 0


def _waits_for_death(pid: int) -> bool:
    """Whether it has not yet taken note of its SIGKILL."""
    pending = Path(f"/proc/{pid}/status").read_text().partition("SigPnd:")[2].split()[0]
    return bool(int(pending, 16) >> (signal.SIGKILL - 1) & 1)


def _kill_criu(pod: Pod, after_s: float) -> None:
    """Wait until CRIU holds the last of the job's processes, and `after_s` more; then kill it, if it still works."""
    end = time.monotonic() + 20
    while time.monotonic() < end:
        for root in _children(pod.shim_pid):
            if len(tasks := _children(root)) == CHILDREN and (criu := _tracer(tasks[-1])):
                if criu == pod.shim_pid:  # CRIU is done, and the shim holds the copy
                    return
                until = time.monotonic() + after_s
                while time.monotonic() < until:
                    pass
                with suppress(ProcessLookupError):
                    os.kill(criu, signal.SIGKILL)
                return
    raise AssertionError("CRIU never held the job")


@pytest.mark.long
async def test_criu_killed_at_any_moment_of_a_restore_leaves_nothing_running() -> None:
    killed = 0
    async with home() as here:
        counters = here.path / "counters"
        counters.write_bytes(bytes(4096))
        job = await here.start([PYTHON, "-c", COUNTERS, str(counters), str(CHILDREN)])
        await job.sink.more("out", CHILDREN)
        images = here.images()
        await job.pod.dump(images, 20)
        stood = counters.read_bytes()
        for attempt in range(100):
            pod = await here.pod(job.sink)
            restoring = asyncio.create_task(pod.restore(images, 20))
            await asyncio.to_thread(_kill_criu, pod, attempt * STEP_S)
            try:
                await restoring  # it was done before that moment
                if killed > 2:
                    break
            except CheckpointFailed:
                killed += 1
            finally:
                await pod.retire()
                assert counters.read_bytes() == stood
    assert killed > 2


@pytest.mark.long
async def test_criu_killed_while_a_signal_stops_it_leaves_nothing_running(monkeypatch: pytest.MonkeyPatch) -> None:
    """The shim, about to let it on from there, must not let it out of the door at which it stops when it dies."""
    async with home() as here:
        counters = here.path / "counters"
        counters.write_bytes(bytes(4096))
        job = await here.start([PYTHON, "-c", COUNTERS, str(counters), str(CHILDREN)])
        await job.sink.more("out", CHILDREN)
        images = here.images()
        await job.pod.dump(images, 20)
        stood = counters.read_bytes()
        seen = wanted = 0
        pod = job.pod

        async def strike(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            nonlocal seen
            if (await reader.readline()).startswith(b"dest.restore.signalled"):
                seen += 1
                if seen == wanted:
                    (criu,) = [pid for pid in _children(pod.shim_pid) if _tracer(pid) == pod.shim_pid]
                    os.kill(criu, signal.SIGKILL)
                    while _waits_for_death(criu):
                        pass
            writer.write(b"go")
            writer.close()

        monkeypatch.setenv("OMVIEW_FAULTS", str(here.path / "faults"))
        async with await asyncio.start_unix_server(strike, here.path / "faults"):
            while seen == wanted:  # until it was done before there was another signal
                seen, wanted = 0, wanted + 1
                pod = await here.pod(job.sink)
                try:
                    await pod.restore(images, 20)
                    assert seen < wanted
                except CheckpointFailed:
                    assert seen == wanted
                await pod.retire()
                assert counters.read_bytes() == stood
        assert wanted > 1


async def test_criu_restores_nothing_until_a_slow_shim_traces_it(monkeypatch):
    """Else its death would go unnoticed, and so would the birth of the root, which must take in the daemon."""
    async with home() as here:
        job = await here.start(["bash", "-c", "setsid -w sh -c 'sleep 1001 &' &>/dev/null; echo up; read x; exit 7"])
        await job.sink.until(job.sink.out)
        waited = []

        async def hold_up(reader, writer):
            if (await reader.readline()).startswith(b"dest.restore.spawned"):
                criu = Path(f"/proc/{_children(pod.shim_pid)[0]}")
                while not (waited or ") Z" in (criu / "stat").read_text()):
                    if (criu / "syscall").read_text().split()[0] in ("0", "63"):  # read() on x86-64 and aarch64
                        waited.append(_children(int(criu.name)))
            writer.write(b"go")
            writer.close()

        monkeypatch.setenv("OMVIEW_FAULTS", str(here.path / "faults"))
        async with await asyncio.start_unix_server(hold_up, here.path / "faults"):
            pod = await here.pod(job.sink)
            await job.move_to(pod)
        assert waited == [[]]
        job.eof()
        assert await job.sink.status() == 7


def _kill_letting_go(root: int, shim: int) -> None:
    """Kill CRIU when it has stopped the root for good and let go of it; the others come after it.

    The shim may hold the root the very next moment, so what counts is that CRIU is no longer its tracer.
    """
    end = time.monotonic() + 20
    while time.monotonic() < end:
        if (criu := _tracer(root)) not in (0, shim):
            while _tracer(root) == criu and time.monotonic() < end:
                pass
            with suppress(ProcessLookupError):
                os.kill(criu, signal.SIGKILL)
            return
    raise AssertionError("CRIU never held the job")


def _state(pid: int) -> str:
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]


async def test_criu_killed_while_it_leaves_a_dumped_job_stopped_stops_nothing_for_good() -> None:
    async with home() as here:
        counters = here.path / "counters"
        counters.write_bytes(bytes(4096))
        job = await here.start([PYTHON, "-c", COUNTERS, str(counters), str(CHILDREN)])
        await job.sink.more("out", CHILDREN)
        (root,) = _children(job.pod.shim_pid)
        for _ in range(50):
            dumping = asyncio.create_task(job.pod.dump(here.images(), 20))
            await asyncio.to_thread(_kill_letting_go, root, job.pod.shim_pid)
            try:
                await dumping
            except CheckpointFailed:
                break
            await job.pod.undo()  # it was done before that moment
        else:
            pytest.fail("CRIU was always faster")
        assert not [pid for pid in (root, *_children(root)) if _state(pid) in "tT"]
