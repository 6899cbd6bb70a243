"""A job's first checkpoint is rehearsed while the job runs, and nothing of the job is touched."""

import ctypes
import os
import socket

import pytest

from omcore.checkpoints.recovery import trial
from omcore.errors import CheckpointFailed, CopyDiffers
from omcore.protocol.requests import ListCheckpoints
from tests.checkpoints.in_memory import refusal, scene_in
from tests.support.recoverykit import Job

HOLDER = """
import fcntl, mmap, socket, sqlite3
log, locked = open("log", "a"), open("locked", "w+b")
locked.write(bytes(8192)), locked.flush(), fcntl.lockf(locked, fcntl.LOCK_EX)
shared = mmap.mmap(locked.fileno(), 0)
deleted = open("deleted", "w+")
os.unlink("deleted"), os.mkfifo("pipe")
named = os.open("pipe", os.O_RDWR)
os.write(named, b"unread")
doors = socket.socket(socket.AF_UNIX), socket.socket(socket.AF_UNIX)
for door, name in zip(doors, ("door", os.path.abspath("gate"))):
    door.bind(name), door.listen()
port = socket.create_server(("127.0.0.1", 0))
base = sqlite3.connect("base")
base.execute("create table rows (n)"), base.execute("insert into rows values (1)")
"""
ANY_EVENT_OF_A_FILE, OF_A_DIRECTORY = 0xFFF, 1 << 30


@pytest.fixture
async def scene(root):
    async with scene_in(root) as made:
        yield made


def events_of(watch):
    """Return the names of the files that an inotify descriptor has events for."""
    try:
        data, names = os.read(watch, 1 << 16), []
    except BlockingIOError:
        return []
    while data:
        mask, size = (int.from_bytes(data[at : at + 4], "little") for at in (4, 12))
        names += [] if mask & OF_A_DIRECTORY else [data[16 : 16 + size].rstrip(b"\0")]
        data = data[16 + size :]
    return names


@pytest.mark.slow
@pytest.mark.criu
async def test_the_rehearsal_passes_beside_the_running_job_and_opens_none_of_its_files(ash, work, monkeypatch):
    job, rehearse, seen, libc = await Job.start(ash, work, HOLDER), trial._rehearse, [], ctypes.CDLL(None)

    async def watched(*arguments):
        assert await job.do("'runs'") == "runs"
        watch = libc.inotify_init1(os.O_NONBLOCK)
        assert libc.inotify_add_watch(watch, bytes(work), ANY_EVENT_OF_A_FILE) >= 0
        await rehearse(*arguments)
        seen.append(events_of(watch))
        os.close(watch)

    monkeypatch.setattr(trial, "_rehearse", watched)
    assert "not shown" not in await job.checkpoint()
    await job.checkpoint()
    assert seen == [[]]
    assert await job.do("os.read(named, 99)") == "b'unread'"
    with socket.socket(socket.AF_UNIX) as caller:
        caller.connect(str(work / "gate"))


@pytest.mark.slow
@pytest.mark.criu
async def test_the_rehearsal_finds_an_image_that_criu_cannot_restore(ash, work, monkeypatch):
    monkeypatch.setattr("omcore.preflight.mappings._has_unmapped_vdso", lambda pid: False)
    setup = """
import ctypes
(line,) = (line for line in open("/proc/self/maps") if "[vdso]" in line)
first, last = (int(word, 16) for word in line.split()[0].split("-"))
libc = ctypes.CDLL(None)
libc.munmap(ctypes.c_void_p(first), ctypes.c_size_t(last - first))
os.write(1, b"ready\\n"), libc.pause()"""
    job = await Job.start(ash, work, setup)
    with pytest.raises(CheckpointFailed, match="trial restore has failed.*vDSO"):
        await job.checkpoint()
    assert job.runs_on(ash) == ["ash"]


async def test_a_checkpoint_whose_rehearsal_fails_is_kept_but_not_called_restorable(scene):
    async def differs(_):
        raise CopyDiffers("It would have another umask.")

    await scene.protect()
    scene.pod.when_rehearsed = differs
    assert "a trial restore has failed: It would have another umask" in await refusal(scene.checkpoint())
    (listed,) = (await scene.ash.request(ListCheckpoints())).found
    assert (listed.goes_on, "umask" in listed.why_not, scene.home.view().checkpoints.failed) == ((), True, True)
    await scene.lose()
    await scene.restore()
    assert scene.running()


async def test_without_memory_for_a_rehearsal_that_is_said_and_a_later_checkpoint_is_rehearsed(scene):
    await scene.protect()
    sample = scene.birch.context.sample
    scene.birch.jobs.host.memory_used = lambda: sample.mem_total_bytes
    assert "not shown" in await scene.checkpoint()
    (listed,) = (await scene.ash.request(ListCheckpoints())).found
    assert (len(listed.goes_on), "too little free memory" in listed.why_not) == (3, True)
    scene.birch.jobs.host.memory_used = lambda: 0
    assert "not shown" not in await scene.checkpoint()
    assert scene.protected.ledger.shown
