"""What a job changes just before it is frozen is carried or refused, never lost."""

import asyncio
import os
import signal

import pytest

from omcore.errors import CheckpointFailed
from omcore.host.forking.client import OPTIONS, STANDALONE
from omcore.host.linux import procfs
from omcore.protocol.frames import ALONE
from omcore.types import replace
from tests.support.pods.kit import CRIU, HERE, PYTHON, home, traced_history
from tests.support.waiting import until

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]

THROTTLE = """
import mmap, os, select, signal, sys, threading, time
steps = memoryview(mmap.mmap(-1, 8)).cast("q")
if not (child := os.fork()):
    threading.Thread(target=signal.pause).start()
    while True:
        steps[0] += 1
        time.sleep(0.0002)
def news(flags):
    return os.waitid(os.P_PID, child, flags)
print("up", flush=True)
while not select.select([0], [], [], 0)[0]:
    os.kill(child, signal.SIGSTOP)
    news(os.WSTOPPED)
    before = steps[0]
    time.sleep(0.001)
    assert steps[0] == before, "a stopped child ran"
    assert not news(os.WSTOPPED | os.WCONTINUED | os.WNOHANG), "news of a stopped child"
    os.kill(child, signal.SIGCONT)
    time.sleep(0.001)
    assert news(os.WCONTINUED | os.WNOHANG), "no news of a continued child"
    while steps[0] == before:
        time.sleep(0.0002)
    assert not news(os.WSTOPPED | os.WCONTINUED | os.WNOHANG), "news of a running child"
os.kill(child, signal.SIGKILL)
"""

LATE = """
import ctypes, os, signal, sys
libc = ctypes.CDLL(None)
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1, signal.SIGCONT})
def compute():
    while signal.SIGUSR1 not in signal.sigpending():
        sum(range(9999))
    signal.sigwait({signal.SIGUSR1})
def stop_of_child():
    child, status = os.waitpid(-1, os.WUNTRACED)
    os.kill(child, signal.SIGKILL), os.waitpid(child, 0)  # a job lasts as long as what it leaves behind
    return status >> 8
print("up", flush=True)
compute()
exec(sys.argv[1])
libc.prctl(15, b"changed")
compute()
print(eval(sys.argv[2]))
"""

ALWAYS_COMPUTES = f"""
import runpy, sys
def hook(event, _):
    if event == "os.listdir" and (processes := sys.modules.get("omcore.capture.pod_processes")):
        processes.mostly_waits = lambda pid: False
sys.addaudithook(hook)
runpy.run_path({str(STANDALONE)!r}, run_name="__main__")
"""
"""A shim that takes the job for one that computes, although a busy machine gives it less than half of a core."""


@pytest.mark.parametrize("traced", [False, pytest.param(True, marks=pytest.mark.skipif(not HERE, reason="not x86-64"))])
async def test_a_child_that_stops_and_continues_all_the_time(traced):
    async with home() as here:
        here.history = traced_history() if traced else ""
        job = await here.start([PYTHON, "-S", "-c", THROTTLE])
        await job.sink.until(job.sink.out)
        for _ in range(6):
            await job.pod.dump(here.images(), 20)
            await job.pod.undo()
            await job.pod.pause(60)
            await job.hop()
        job.eof()
        assert (await job.sink.status(), job.sink.out("err")) == (0, b"")


@pytest.mark.parametrize(
    ("change", "question", "answer"),
    [
        ("gate = libc.semget(0, 1, 0o600); libc.semctl(gate, 0, 16, 7)", "libc.semctl(gate, 0, 12)", b"7"),
        ("os.kill(os.getpid(), signal.SIGCONT)", "signal.SIGCONT in signal.sigpending()", b"True"),
        ("os.sched_setaffinity(0, {cpu := max(os.sched_getaffinity(0))})", "os.sched_getaffinity(0) == {cpu}", b"True"),
        ("os.fork() or (os.kill(os.getpid(), 19), os._exit(0))", "stop_of_child()", b"19"),
    ],
    ids=["semaphore", "signal", "processors", "stopped_child"],
)
async def test_a_change_while_criu_starts(monkeypatch, change, question, answer):
    """CRIU itself stops a job that computes, so the job runs on after the shim has looked at it."""
    async with home() as here:
        gate = here.path / "gate"
        os.mkfifo(gate)
        waiting = (
            "/bin/sh",
            "-c",
            f'[ -p {gate} ] && : >{gate}.reached && read go <{gate}; exec "$@"',
            "-",
            *CRIU.command,
        )
        monkeypatch.setattr("tests.support.pods.kit.CRIU", replace(CRIU, command=waiting))
        monkeypatch.setattr("omcore.pods.control.spawn.SHIM", (*OPTIONS, "-c", ALWAYS_COMPUTES, "shim.main"))
        job = await here.start([PYTHON, "-S", "-c", LATE, change, question])
        await job.sink.until(job.sink.out)
        root, images = job.pod.root_pid, here.images()
        dump = asyncio.create_task(job.pod.dump(images, 20))
        await until(gate.with_suffix(".reached").exists)
        os.kill(root, signal.SIGUSR1)
        await until(lambda: procfs.stat(root).name == "changed")
        gate.write_text("go\n")
        gate.unlink()
        try:
            await dump
        except CheckpointFailed as error:
            refusal = error
        else:
            refusal, other = None, await here.pod(job.sink)
            await other.restore(images, 20)
            await job.pod.retire()
            await job.go_on(other)
        if refusal and not (job.pod.state.userns and "System V" in refusal.text):
            assert refusal.transient, refusal.text
            await job.hop()
        job.kill(signal.SIGUSR1 | ALONE)
        assert (await job.sink.status(), job.sink.out().split()[-1]) == (0, answer)
