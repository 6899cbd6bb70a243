"""What a job takes between preflight and its freeze is refused, or named as a loss, like what it had before."""

import contextlib
import fcntl
import mmap
import os

import pytest

from omcore.errors import OmError
from omcore.jobs.runner import frozen_check
from omcore.moves.preflight.steps import look
from omcore.pods.control.pod import Pod
from omcore.requests import Migrate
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


WATCH = "libc.inotify_add_watch(libc.inotify_init(), b'.', 0x100)"
CPU_LIMIT = "resource.setrlimit(resource.RLIMIT_CPU, (999, 999))"
LOSSES = {
    "inotify_unread": (WATCH, "os.mkdir('new')"),
    "dnotify": ("place = os.open('.', 0)", "fcntl.fcntl(place, fcntl.F_NOTIFY, fcntl.DN_RENAME)"),
    "asked": ("import resource", CPU_LIMIT),
}


def once_before_the_dump(monkeypatch, step):
    dump, steps = Pod.dump, [step]

    async def late(pod, *arguments, **named):
        while steps:
            await steps.pop()(pod)
        return await dump(pod, *arguments, **named)

    monkeypatch.setattr(Pod, "dump", late)


async def waiting(ash, work, setup, step):
    """Start a job, and return it with a function that has it take the step.  Its threads and descriptors stay."""
    job = await Job.start(ash, work, f"{LATE}{setup}; signal.signal(10, lambda *_: ({step}, os.mkdir('late')))")

    async def take_step(pod):
        os.kill(pod.root_pid, 10)
        await until((work / "late").exists)

    return job, take_step


@pytest.mark.parametrize("code", LOSSES)
async def test_a_late_loss_is_named(ash, birch, work, monkeypatch, code):
    await pair(ash, birch)
    job, step = await waiting(ash, work, *LOSSES[code])
    once_before_the_dump(monkeypatch, step)
    assert (await ash.client.migrate(job.id, "birch")).loss_codes == (code,)


async def test_a_loss_is_named_once_also_if_another_check_has_seen_it(ash, birch, work, monkeypatch):
    await pair(ash, birch)
    job, step = await waiting(ash, work, *LOSSES["asked"])

    async def and_check(pod):
        await step(pod)
        await ash.node.jobs.preflight._look(job.id)

    once_before_the_dump(monkeypatch, and_check)
    for node in ("birch", "ash"):
        assert (await ash.client.migrate(job.id, node)).loss_codes == ("asked",)


async def test_a_late_loss_rolls_an_automatic_move_back(ash, birch, work, monkeypatch):
    await pair(ash, birch)
    job, step = await waiting(ash, work, *LOSSES["inotify_unread"])
    once_before_the_dump(monkeypatch, step)
    with pytest.raises(OmError, match="inotify"):
        await ash.node.jobs.migrator.migrate(Migrate(job.id, "birch"), "balancer")
    assert await job.do("b'new' in os.read(3, 999)") == "True"


@pytest.mark.parametrize("reason", ["shares memory", "deleted file", "named pipe"])
async def test_a_late_outsider_rolls_a_move_back(ash, birch, work, monkeypatch, reason):
    await pair(ash, birch)
    setup = {
        "shares memory": "open('shared', 'wb').write(bytes(4096)); share('shared')",
        "deleted file": "kept.append(open('gone', 'w')); os.unlink('gone')",
        "named pipe": "os.mkfifo('pipe'); os.open('pipe', os.O_RDWR)",
    }
    job = await Job.start(ash, work, LATE + setup[reason])
    with contextlib.ExitStack() as outside:

        async def join(pod):
            path = work / "shared" if reason == "shares memory" else f"/proc/{pod.root_pid}/fd/3"
            outside.callback(os.close, fd := os.open(path, os.O_RDWR))
            if reason == "shares memory":
                outside.enter_context(mmap.mmap(fd, 4096))

        once_before_the_dump(monkeypatch, join)
        with pytest.raises(OmError, match=reason):
            await ash.client.migrate(job.id, "birch")
    assert await job.do("1 + 1") == "2"


async def test_a_simple_job_that_has_not_changed_is_spared_the_second_check(ash, birch, work, monkeypatch):
    await pair(ash, birch)
    job, looks = await Job.start(ash, work), []
    monkeypatch.setattr(frozen_check, "look", lambda question: looks.append(question) or look(question))
    assert (await ash.client.migrate(job.id, "birch")).ok
    assert looks == []
