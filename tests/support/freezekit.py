"""Lets a job take a step between preflight and its dump."""

import os

from omcore.pods.control.pod import Pod
from tests.support.recoverykit import Job
from tests.support.waiting import until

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
