"""A job moves exactly where no node has room for its images, and stays whole if that fails."""

import asyncio
import fcntl
import os
import signal
import sys
from pathlib import Path

import pytest

from omcore.errors import CheckpointFailed, MigrationError
from omcore.host.linux import procfs, written_pages
from omcore.host.linux.kernel import rseq
from omcore.host.linux.proc import tree
from omcore.jobs.context import JobContext
from omcore.moves.driver.preflight import Preflight
from omcore.pods.control.pod import Pod
from omcore.shim.ahead import streamed
from omcore.types import Pace, replace
from tests.moves.restore_kit import after_each_restore
from tests.support.engines.copy_ahead import CHURN, MIB, Job, there_and_back
from tests.support.engines.kit import pair, spec
from tests.support.pods.kit import CRIU
from tests.support.systemkit import ANA, as_user, in_own_world, job_spec, system_engines
from tests.support.waiting import until

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]
PLAIN = Pace(ahead=False, verify=True)
PROGRAM = """
import ctypes, fcntl, mmap, os, struct, sys, threading, time, zlib
libc = ctypes.CDLL(None)
areas = [mmap.mmap(-1, 40 << 20, mmap.MAP_PRIVATE)]
{before}
for area in areas:
    area[:] = os.urandom(len(area))
{after}
sums = [zlib.crc32(area) for area in areas]
os.write(1, b"exec\\n")
for line in sys.stdin:
    assert sums == [zlib.crc32(area) for area in areas]
    os.write(1, line.encode())
"""
KINDS = """
huge, locked, fixed = more = [mmap.mmap(-1, size << 20, mmap.MAP_PRIVATE) for size in (8, 1, 1)]
huge.madvise(mmap.MADV_HUGEPAGE)
assert not libc.mlock(ctypes.byref(ctypes.c_char.from_buffer(locked)), len(locked))
libc.shmat.restype = ctypes.c_void_p
segment = (ctypes.c_char * (1 << 20)).from_address(libc.shmat(libc.shmget(0, 1 << 20, 0o600), None, 0))
areas += [*more, mmap.mmap(-1, 1 << 20), segment]
threading.Thread(target=time.sleep, args=[600]).start()
"""
HOLES = """
assert not libc.mprotect(ctypes.byref(ctypes.c_char.from_buffer(fixed)), len(fixed), mmap.PROT_READ)
for at in range(0, 4 << 20, 3 * mmap.PAGESIZE):
    areas[0].madvise(mmap.MADV_DONTNEED, at, mmap.PAGESIZE)
"""
FORKS = """
if not os.fork():
    areas[0][5000:5005] = b"child"
    time.sleep(600)
"""
GENERATIONS = """
for depth in range(2):
    done, says = os.pipe()
    if os.fork():
        os.read(done, 1)
        break
    parent, areas[0][5000 * depth] = says, depth
    areas[0].madvise(mmap.MADV_DONTNEED, 1 + depth << 20, mmap.PAGESIZE)
    areas.append([bytes(1000) for _ in range(2000)])
if len(areas) > 1:
    os.write(parent, b"!")
    time.sleep(600)
"""
LOCKS = """
whole, record, of_file = [open(f"{sys.argv[1]}/{name}", "w+") for name in ("whole", "record", "of_file")]
fcntl.flock(whole, fcntl.LOCK_EX)
fcntl.lockf(record, fcntl.LOCK_EX, 10, 5)
fcntl.lockf(record, fcntl.LOCK_SH, 0, 100)
fcntl.fcntl(of_file, fcntl.F_OFD_SETLK, struct.pack("HHQQI4x", fcntl.F_WRLCK, 0, 3, 4, 0))
"""


@pytest.fixture
async def start(ash, birch, root, monkeypatch):
    monkeypatch.setattr(Preflight, "_is_short", lambda *_: True)
    await pair(ash, birch)

    async def started(before="", after=""):
        return await Job(ash, spec(sys.executable, "-c", PROGRAM.format(before=before, after=after), str(root))).start()

    return started


def pid_at(engine, job):
    return engine.node.jobs.copies[job.id].pod.root_pid


def locks_of(pid):
    rows = ((fd, *row) for _, fd, _ in procfs.descriptors([pid]) for row in procfs.fdinfo_rows(pid, fd))
    return sorted((fd, *value.split()[1:4], *value.split()[5:]) for fd, name, value in rows if name == "lock")


def stored(engine):
    return sum(path.stat().st_size for path in Path(engine.places.images).rglob("*.img"))


@pytest.mark.smoke
async def test_every_kind_of_memory_arrives_and_no_node_keeps_a_copy(start, ash, birch, monkeypatch):
    job, seen = await start(KINDS, HOLES), []

    async def look(pod, images):
        files = [f"/proc/{pid}/fd/{fd}" for pid, fd, link in procfs.descriptors([pod.shim_pid]) if "-pages" in link]
        directory = os.open(images, os.O_RDONLY)
        seen.append(
            (stored(ash) + stored(birch), [os.stat(one).st_blocks for one in files], streamed.thread_areas(directory))
        )
        os.close(directory)

    after_each_restore(monkeypatch, look)
    assert (await job.client.migrate(job.id, "birch", pace=PLAIN)).bytes > 48 * MIB
    await job.do("check")
    ((in_images, blocks, areas),) = seen
    assert in_images < 16 * MIB
    assert blocks == ([] if os.geteuid() else [0])  # only root may look into a shim
    assert len(areas) == (2 if rseq.can_be_saved() else 0)


@pytest.mark.parametrize("free_mib", [pytest.param(4096, marks=pytest.mark.long), 16])
async def test_a_parent_and_its_fork_keep_their_own_pages(start, birch, monkeypatch, free_mib):
    job, restore = await start(after=FORKS), Pod.restore
    monkeypatch.setattr(Pod, "restore", lambda *arguments: restore(*arguments[:-1], free_mib * MIB))
    assert (await job.client.migrate(job.id, "birch", pace=PLAIN)).verified
    assert len(tree(pid_at(birch, job))) == 2
    await job.do("check")


@pytest.mark.parametrize("short", [False, pytest.param(True, marks=pytest.mark.long)])
async def test_pages_stay_shared_with_forks_whose_heaps_have_grown(start, ash, birch, monkeypatch, short):
    job = await start(after=GENERATIONS)
    monkeypatch.setattr(Preflight, "_is_short", lambda *_: short)

    def used(engine):
        tables = (procfs.parse_table(procfs.read(pid, "smaps_rollup")) for pid in tree(pid_at(engine, job)))
        return sum(procfs.bytes_in(table, "Pss_Anon") for table in tables)

    before = used(ash)
    for engine, name in ((birch, "birch"), (ash, "home")):
        assert (await job.client.migrate(job.id, name, pace=PLAIN)).verified
        assert used(engine) < before + 20 * MIB


async def test_a_rehearsal_is_left_out_if_the_image_has_just_taken_its_room(start, monkeypatch):
    job, rehearse, rehearsed = await start(LOCKS), Pod.rehearse, []
    monkeypatch.setattr(Preflight, "_is_short", lambda *_: False)
    monkeypatch.setattr(Pod, "rehearse", lambda *arguments: rehearsed.append(arguments[1]) or rehearse(*arguments))
    await job.client.migrate(job.id, "birch", pace=PLAIN)
    monkeypatch.setattr(JobContext, "free_now", lambda _: 0)
    await job.client.migrate(job.id, "home", pace=PLAIN)
    assert len([images for images in rehearsed if job.id in images.name]) == 1


@pytest.mark.long
@pytest.mark.skipif(not written_pages.available(), reason="this kernel cannot watch writes")
async def test_memory_is_copied_ahead_all_the_same(start, ash):
    await there_and_back(await Job(ash, spec(sys.executable, *CHURN)).start())


async def test_the_pages_cannot_be_restored_twice(start, birch, monkeypatch):
    job, restore, refusals = await start(), Pod.restore, []

    async def again(_, images):
        copy = birch.node.jobs.copies[job.id]
        other = await Pod.create(await copy.pod_options.spec(copy.record.pod.undone, birch.node.me, None), print)
        with pytest.raises(CheckpointFailed) as refused:
            await restore(other, images, 30, False, True, 1 << 40)
        refusals.append(refused.value.text)
        await other.retire()

    after_each_restore(monkeypatch, again)
    await job.client.migrate(job.id, "birch", pace=PLAIN)
    assert refusals == ["the memory that was sent is gone"]


@pytest.mark.parametrize("how", ["cancelled", "worker died"])
async def test_a_move_that_ends_in_mid_stream_resumes_the_job_at_once(start, ash, how):
    job = await start()
    pid = pid_at(ash, job)
    move = asyncio.create_task(job.client.migrate(job.id, "birch", pace=Pace(rate=MIB // 4, ahead=False)))
    await until(lambda: any(one.bytes_done for one in ash.node.jobs.migrator.moves(0.0)))
    if how == "cancelled":
        await job.client.cancel_move(job.id)
    else:
        os.kill(ash.node.jobs.copies[job.id].source._sender._worker.pid, signal.SIGKILL)
    with pytest.raises(MigrationError, match=how):
        async with asyncio.timeout(30):
            await move
    await job.do("check")
    assert pid_at(ash, job) == pid


async def test_a_destination_that_fills_up_says_so(start, monkeypatch):
    job = await start()
    monkeypatch.setattr(JobContext, "free_now", lambda jobs: 30 * MIB - jobs.host.active_cache())
    with pytest.raises(MigrationError, match="too little memory"):
        await job.client.migrate(job.id, "birch", pace=PLAIN)
    await job.do("check")


async def test_locks_move_while_the_original_lives_and_return_in_a_rollback(start, ash, birch, monkeypatch):
    job, seen = await start(LOCKS), []
    before = locks_of(pid := pid_at(ash, job))
    assert len(before) == 4

    async def fail(pod, _):
        seen.append((locks_of(pid), locks_of(pod.root_pid)))
        raise CheckpointFailed("not today")

    with monkeypatch.context() as patch:
        after_each_restore(patch, fail)
        with pytest.raises(MigrationError, match="not today"):
            await job.client.migrate(job.id, "birch", pace=PLAIN)
    await job.do("check")
    assert seen == [([], before)]
    assert locks_of(pid) == before
    await job.client.migrate(job.id, "birch", pace=PLAIN)
    await job.do("check")
    await until(lambda: not os.path.exists(f"/proc/{pid}"))
    assert locks_of(pid_at(birch, job)) == before


@pytest.mark.parametrize("end", ["unlock", *(pytest.param(end, marks=pytest.mark.long) for end in ("kill", "keep"))])
async def test_the_original_stays_frozen_while_a_stranger_has_its_lock(start, ash, root, monkeypatch, end):
    job, undo, seen = await start(LOCKS), Pod.undo, []
    before = locks_of(pid := pid_at(ash, job))
    with (root / "of_file").open("w") as stranger:

        async def steal(*_):
            fcntl.lockf(stranger, fcntl.LOCK_EX | fcntl.LOCK_NB)
            raise CheckpointFailed("not today")

        async def noted(pod):
            seen.append((awaited := await undo(pod), pod.phase, locks_of(pid)))
            return awaited

        monkeypatch.setattr(Pod, "await_locks", lambda *_: asyncio.sleep(0))  # the stranger wins against the guard
        monkeypatch.setattr(Pod, "restore", steal)
        monkeypatch.setattr(Pod, "undo", noted)
        move = asyncio.create_task(job.client.migrate(job.id, "birch", pace=PLAIN))
        await until(lambda: len(seen) > 2)
        assert seen[:3] == [(stranger.name, "frozen", [])] * 3
        if end == "kill":
            await job.client.signal(job.id, signal.SIGKILL)
        if end != "unlock":
            await until(lambda: ash.node.jobs.homes[job.id].end is not None, 60)
    with pytest.raises(MigrationError):
        await move
    if end == "unlock":
        await job.do("check")
        assert locks_of(pid) == before


async def of_an_ordinary_user():
    Preflight._is_short = lambda *_: True
    async with system_engines() as (ash, _):
        ana = await as_user(ash, ANA)
        command = "/usr/bin/python3", "-c", PROGRAM.format(before=KINDS, after=HOLES)
        job = await Job(ash, replace(job_spec(""), command=command), ana).start()
        for to in ("birch", "home"):
            await ana.migrate(job.id, to, pace=PLAIN)
            await job.do("check")
        script = "sh", "-c", '"$@"; true', "-", "/usr/bin/python3", "-c", PROGRAM.format(before="", after="")
        job = await Job(ash, replace(job_spec(""), command=script), ana).start()
        await ana.move_part(job.id, tree(pid_at(ash, job))[1], "birch")
        await job.do("check")
        await ana.close()


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0, reason="as an ordinary user all the other tests are this")
def test_it_works_under_the_engine_for_all_users():
    in_own_world("tests.moves.test_streamed_moves", "of_an_ordinary_user", limited=True)
