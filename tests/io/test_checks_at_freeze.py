"""What a job takes between preflight and its freeze is refused like what it had before."""

import fcntl
import mmap
import os

import pytest

from omcore.errors import OmError
from omcore.pods.control.pod import Pod
from tests.io.enginekit import pair, until
from tests.io.podkit import CRIU
from tests.recovery.kit import Job

pytestmark = [
    pytest.mark.criu,
    pytest.mark.skipif(CRIU is None, reason="no CRIU"),
    pytest.mark.usefixtures("only_when_asked"),
]

LATE = """
import ctypes, fcntl, mmap, signal, threading
libc, kept = ctypes.CDLL(None), []
def lock():
    with open("locked", "w+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        libc.mmap(None, 4096, 1, 1, file.fileno(), 0)
def share(path):
    with open(path, "r+") as file:
        kept.append(mmap.mmap(file.fileno(), 4096))
def thread():
    done = threading.Event()
    threading.Thread(target=lambda: (libc.unshare(0x200), done.set(), signal.pause()), daemon=True).start()
    done.wait()
"""


def before_the_dump(monkeypatch, job, step):
    dump = Pod.dump

    async def late(pod, *arguments, **named):
        await job.do(step)
        return await dump(pod, *arguments, **named)

    monkeypatch.setattr(Pod, "dump", late)


@pytest.mark.parametrize(
    ("step", "reason"), [("lock()", "lock"), ("share('shared')", "shares memory"), ("thread()", "thread")]
)
async def test_a_checkpoint_is_not_taken(ash, work, monkeypatch, step, reason):
    job = await Job.start(ash, work, LATE)
    with (work / "shared").open("w+") as file:
        file.truncate(4096)
        with mmap.mmap(file.fileno(), 4096):
            before_the_dump(monkeypatch, job, step)
            with pytest.raises(OmError, match=reason):
                await job.checkpoint()
    assert await job.do("1 + 1") == "2"
    assert await ash.client.checkpoints() == ()


@pytest.mark.parametrize("step", ["lock()", "kept.append(open('harmless', 'w'))"])
async def test_a_move_is_rolled_back_only_for_a_loss(ash, birch, work, monkeypatch, step):
    await pair(ash, birch)
    late = f"threading.Thread(target=lambda: (signal.sigwait([10]), {step}, os.mkdir('late'))).start()"
    job = await Job.start(ash, work, f"{LATE}signal.pthread_sigmask(0, [10]); {late}")
    dump = Pod.dump

    async def after_the_step(pod, *arguments):
        os.kill(pod.root_pid, 10)
        await until((work / "late").exists)
        return await dump(pod, *arguments)

    monkeypatch.setattr(Pod, "dump", after_the_step)
    if step == "lock()":
        with pytest.raises(OmError, match="lock"):
            await ash.client.migrate(job.id, "birch")
        with (work / "locked").open() as file, pytest.raises(BlockingIOError):
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    else:
        assert (await ash.client.migrate(job.id, "birch")).ok
    assert await job.do("1 + 1") == "2"
