"""A program that has some of everything, looked at before and after moves that fail: run by test_failed_moves.py.

As root in its process, and as an ordinary user with the system's Python: no pytest in here.
"""

from __future__ import annotations

import asyncio
import os
import re
import signal
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

from omcore.capture.kinds.process import settings
from omcore.errors import CheckpointFailed
from omcore.host.linux import procfs
from omcore.host.linux.proc import task_ids, tree
from tests.support.pods.kit import LIMIT_S, Job, Sink, home

PROGRAM = """
import ctypes, fcntl, mmap, multiprocessing, os, pty, select, signal, struct, sys, tempfile, threading, time
libc = ctypes.CDLL(None)
memory = mmap.mmap(-1, 8192)
file = tempfile.TemporaryFile(dir="/dev/shm")
file.truncate(8192)
mapped = mmap.mmap(file.fileno(), 8192)
file.seek(17)
lock = multiprocessing.Lock()
signal.signal(signal.SIGUSR1, lambda *_: None)
signal.signal(signal.SIGHUP, signal.SIG_IGN)
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR2, signal.SIGALRM, signal.SIGCHLD})
os.kill(os.getpid(), signal.SIGUSR2)
signal.pthread_kill(threading.get_ident(), signal.SIGALRM)
signal.setitimer(signal.ITIMER_REAL, 9000, 60)
timer = ctypes.c_void_p()
libc.timer_create(1, None, ctypes.byref(timer))
libc.timer_settime(timer, 0, struct.pack("4q", 5, 0, 9000, 0), None)
clock = libc.timerfd_create(1, 0)
libc.timerfd_settime(clock, 0, struct.pack("4q", 60, 0, 9000, 0), None)
event = libc.eventfd(3, 0)
waits = select.epoll()
waits.register(event, select.EPOLLPRI)
for call in (lambda: libc.nanosleep(struct.pack("qq", 9000, 0), None), lambda: libc.poll(None, 0, -1), waits.poll):
    threading.Thread(target=call, daemon=True).start()
if not os.fork():
    os.kill(os.getpid(), signal.SIGSTOP)
    os._exit(0)
os.waitid(os.P_ALL, 0, os.WSTOPPED)
child, terminal = pty.fork()
if not child:
    os.execvp("cat", ["cat"])
os.write(terminal, b"!\\n")
heard = b""
while heard.count(b"\\n") < 2:  # the terminal's echo, then cat's
    heard += os.read(terminal, 9)
print("up", flush=True)
for line in sys.stdin:
    if line == "packets\\n":  # of which CRIU finds out late that it cannot save them
        ends = os.pipe2(os.O_DIRECT)
    print("yes", flush=True)
"""
"""Memory, files, signals that are blocked and wait, timers, threads that sleep, a stopped child, a terminal."""

_SIGNALS = "SigPnd", "ShdPnd", "SigBlk", "SigIgn", "SigCgt"
_FLAGS = os.O_ACCMODE | os.O_APPEND | os.O_NONBLOCK | os.O_CLOEXEC  # the others say how it was made
_STOP = 1 << signal.SIGSTOP - 1  # one that waits for who is stopped says nothing: what lets him go on takes it away
_FUTEX = {"x86_64": "202", "aarch64": "98"}.get(os.uname().machine)
_OF_STAT = (0, 1, 2, 3, 4, 5, 17, 37, 38)  # state, parent, group, session, terminal and who is in its foreground, ...


class Portrait:
    """All that /proc tells of a job's processes."""

    def __init__(self, root: int) -> None:
        self._files: dict[str, int] = {}
        self.said = {pid: self._process(pid) for pid in tree(root)}

    def _process(self, pid: int) -> dict[str, object]:
        place = Path(f"/proc/{pid}")
        told: dict[str, object] = {"memory": [self._mapping(line) for line in _lines(place / "maps")]}
        for fd in sorted(os.listdir(place / "fd"), key=int):
            told[f"descriptor {fd}"] = self._descriptor(place, fd)
        for thread in sorted(os.listdir(place / "task"), key=int):
            status = dict(line.split(":", 1) for line in _lines(place / "task" / thread / "status") if ":" in line)
            fields = (place / "task" / thread / "stat").read_text().rpartition(")")[2].split()
            told[f"thread {thread}"] = (
                [int(status[name], 16) & ~_STOP for name in _SIGNALS],
                [fields[at] for at in _OF_STAT],
                settings.look(int(thread)),
            )
        told["timers"] = _lines(place / "timers")
        return told

    def _same(self, file: str) -> int:
        """A number for a file without a name: which one it is does not count, but who shares it."""
        return self._files.setdefault(file, len(self._files))

    def _mapping(self, line: str) -> tuple[object, ...]:
        span, permissions, offset, device, inode, *path = line.split(None, 5)
        shared = permissions.endswith("s")
        return span, permissions, offset, self._same(f"{device} {inode}") if shared else path

    def _descriptor(self, place: Path, fd: str) -> tuple[object, ...]:
        target = os.readlink(place / "fd" / fd)
        info = [line for line in _lines(place / "fdinfo" / fd) if not line.startswith(("mnt_id", "ino", "it_value"))]
        if target.endswith("(deleted)"):
            fields = dict(line.split(":\t", 1) for line in info)
            return self._same(str((place / "fd" / fd).stat().st_ino)), fields["pos"], int(fields["flags"], 8) & _FLAGS
        return target, [re.sub(r"(pos|ino|sdev):\S+", "", line) for line in info]


def _lines(path: Path) -> list[str]:
    return path.read_text(encoding="utf-8", errors="replace").splitlines()


def difference(one: Portrait, other: Portrait) -> str:
    """What is not the same, in a few lines; "": nothing."""
    found = [f"processes {one.said.keys() ^ other.said.keys()}"] if one.said.keys() != other.said.keys() else []
    for pid in one.said.keys() & other.said.keys():
        before, after = one.said[pid], other.said[pid]
        for name in before.keys() | after.keys():
            if before.get(name) != after.get(name):
                found.append(f"{name} of {pid}: {_apart(before.get(name), after.get(name))}")
    return "\n".join(found)


def _apart(before: object, after: object) -> str:
    if isinstance(before, list) and isinstance(after, list):
        return f"{[one for one in before if one not in after]} became {[one for one in after if one not in before]}"
    return f"{before} became {after}"


async def at_rest(job: Job) -> Portrait:
    """Portray the job once every thread has reached the call in which it stays: output comes before that."""
    until = time.monotonic() + LIMIT_S
    while not all(_rests(thread) for pid in tree(job.pod.root_pid) for thread in task_ids(pid)):
        assert time.monotonic() < until, "the program does not come to rest"
        await asyncio.sleep(0)
    return Portrait(job.pod.root_pid)


def _rests(thread: int) -> bool:
    """A thread in futex() only waits for Python's lock."""
    call = Path(f"/proc/{thread}/syscall").read_text().split()[0]
    return call not in ("running", _FUTEX) and procfs.state(thread) in ("STt" if os.environ.get("TRACED") else "ST")


async def refused_late(job: Job) -> None:
    """CRIU has been in all processes when it finds that it cannot save one thing."""
    job.type(b"packets\n")
    await job.sink.until(lambda: job.sink.out().endswith(b"yes\n") or job.sink.ended)
    before = await at_rest(job)
    await failing(job, job.home.images())
    await unchanged(job, before, "refused late")


async def no_room(job: Job) -> None:
    """The images are whole, and what belongs to them cannot be written."""
    images = job.home.images()
    (images / "relay.img").mkdir()
    await failing(job, images)


async def taken_back(job: Job) -> None:
    """It has been saved, and nothing comes of that."""
    await job.pod.dump(job.home.images(), 20)
    await job.pod.undo()


async def not_restored(job: Job) -> None:
    """The next node cannot restore it."""
    images = job.home.images()
    await job.pod.dump(images, 20)
    core = next(images.glob("core-*.img"))
    core.write_bytes(core.read_bytes()[:100])
    other = await job.home.pod(Sink())
    try:
        await other.restore(images, 20)
    except CheckpointFailed:
        await job.pod.undo()


async def not_wanted(job: Job) -> None:
    """It stands restored at the next node, and that goes down before its word comes."""
    images = job.home.images()
    await job.pod.dump(images, 20)
    other = await job.home.pod(Sink())
    await other.restore(images, 20)
    await other.retire()
    await job.pod.undo()


async def failing(job: Job, images: Path) -> None:
    """A dump that must fail."""
    try:
        await job.pod.dump(images, 20)
    except CheckpointFailed:
        return
    raise AssertionError("it was saved")


async def unchanged(job: Job, before: Portrait, how: str) -> None:
    """Wait until it looks as it did; its threads need a moment to go to sleep again."""
    until = time.monotonic() + LIMIT_S / 4
    while found := difference(before, Portrait(job.pod.root_pid)):
        assert time.monotonic() < until, f"{how}:\n{found}"
        await asyncio.sleep(0)


WAYS: tuple[Callable[[Job], Awaitable[None]], ...] = (no_room, taken_back, not_restored, not_wanted, refused_late)


async def every_way() -> None:
    async with home() as here:
        job = await here.start([sys.executable, "-c", PROGRAM])
        await job.sink.until(lambda: job.sink.out() == b"up\n" or job.sink.ended)
        before = await at_rest(job)
        for way in WAYS:
            await way(job)
            if way is not refused_late:
                await unchanged(job, before, way.__name__)
        job.type(b"\n")
        await job.sink.until(lambda: job.sink.out().count(b"yes") == 2 or job.sink.ended)
        assert job.sink.ended is None


if __name__ == "__main__":
    asyncio.run(globals()[sys.argv[1]]())
