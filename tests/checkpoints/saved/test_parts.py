"""A job is saved together with the processes that have left it."""

import asyncio
import sys

import pytest

from omcore.checkpoints.saved import parts
from omcore.checkpoints.saved.gathering import Gathering
from omcore.checkpoints.saved.saving import FileSaver
from omcore.errors import CheckpointFailed, OmError, Refused
from omcore.pods.control.part import Departure
from omcore.protocol.requests import Resume, Save, Suspend
from omview.cli.drain_to_disk import DrainToDisk
from tests.support.engines.kit import meet
from tests.support.savedkit import kill, resume, save, start
from tests.support.tiers import long_except
from tests.support.waiting import until
from tests.support.workers import kit as workers

pytestmark = workers.MARKS
long = pytest.mark.long


@pytest.fixture
def kind():
    return "plain"


@pytest.fixture(autouse=True)
def parts_of_that_kind(kind, monkeypatch):
    workers.parts_leave_as(kind, monkeypatch)


async def with_child(ash, birch, work, program):
    await meet(ash, birch)
    command = [sys.executable, "-Suc", f"import os, sys, time; print()\n{program}"]
    setup = (
        f"import subprocess as s; child = s.Popen({command}, stdin=-1, stdout=-1, stderr=-3); child.stdout.readline()"
    )
    job = await start(ash, work, setup)
    job.part = (await ash.client.move_part(job.id, int(await job.do("child.pid")), "birch")).job
    return job


@pytest.mark.parametrize("kind", long_except(["live", "plain"], "live"))
async def test_bytes_that_are_under_way_both_ways_arrive_once(ash, birch, work):
    """Nobody reads the child's output, so every buffer between the two is full."""
    echo = "while data := os.read(0, 5000): sys.stdout.buffer.write(data)\nsys.exit(5)"
    job = await with_child(ash, birch, work, echo)
    await job.do("len(data := os.urandom(6 << 20))")
    await job.do(
        "__import__('threading').Thread(target=lambda: (child.stdin.write(data), child.stdin.close())).start()"
    )
    assert await job.do("child.stdout.read(2 << 20) == data[:2 << 20]") == "True"
    for name, at in (("first", birch), ("second", ash)):
        await save(job, work / name)
        await until(lambda old=job.at: not old.node.jobs.jobs.roots())
        job = await resume(at, work / name)
    assert await job.do("child.stdout.read() == data[2 << 20:], child.wait()") == "(True, 5)"


@long
async def test_a_signal_between_the_two_freezes_arrives_once(ash, birch, work, monkeypatch):
    count = "import signal; got = []; signal.signal(40, lambda *_: got.append(1)); input(); time.sleep(1); print(got)"
    job, dump = await with_child(ash, birch, work, count), FileSaver._dump

    async def signalling(self, order, piece, *more):
        await dump(self, order, piece, *more)
        if piece.home.id == job.part:
            await job.do("child.send_signal(40)")
            await until(lambda: piece.home.terminal.signalled)

    monkeypatch.setattr(FileSaver, "_dump", signalling)
    await save(job, work / "job")
    job = await resume(birch, work / "job")
    assert await job.do("child.communicate(b'x')[0].strip()") == "b'[1]'"


@long
async def test_a_save_waits_for_a_part_that_is_just_leaving(ash, birch, work, monkeypatch):
    await meet(ash, birch)
    job = await start(ash, work, "import subprocess as s; child = s.Popen('cat', stdin=-1, stdout=-1, stderr=-3)")
    held, awaited, replace, await_rest = asyncio.Event(), asyncio.Event(), Departure.replace, Gathering._await_rest

    async def replace_once_awaited(*arguments):
        held.set()
        await awaited.wait()
        await replace(*arguments)

    async def release_part(self, one):
        if one.meta.part_of:
            awaited.set()
        await await_rest(self, one)

    monkeypatch.setattr(Departure, "replace", replace_once_awaited)
    monkeypatch.setattr(Gathering, "_await_rest", release_part)
    leaving = asyncio.create_task(ash.client.move_part(job.id, int(await job.do("child.pid")), "birch"))
    await until(held.is_set)
    await save(job, work / "job")
    assert (await leaving).ok
    assert await (await resume(birch, work / "job")).do("child.communicate(b'x')[0]") == "b'x'"


@long
async def test_a_parts_files_are_put_back(ash, birch, work):
    write = "log, file = open('log', 'ab', 0), open('file', 'wb', 0)\n"
    write += "while data := os.read(0, 1): log.write(data), file.write(data), print()"
    job = await with_child(ash, birch, work, write)
    ask = "os.write(child.stdin.fileno(), b'{}'), child.stdout.readline()".format
    await job.do(ask("a"))
    await save(job, work / "job", keep_running=True)
    await job.do(ask("b"))
    await kill(job)
    await until(lambda: not ash.node.jobs.jobs.roots())
    with pytest.raises(Refused, match="it has no undo log"):  # a job with parts cannot keep one
        await resume(ash, work / "job")
    await (await resume(ash, work / "job", as_is=True)).do(ask("c"))
    assert [(work / name).read_text() for name in ("log", "file")] == ["ac", "ac"]


@long
async def test_a_file_that_grows_between_the_freezes_fails_the_save_and_not_the_resume(ash, birch, work, monkeypatch):
    (work / "input").touch()
    job, check = await with_child(ash, birch, work, "file = open('input'); print(input())"), parts.check_files

    def grown(*arguments):
        (work / "input").write_text((work / "input").read_text() + "more")
        check(*arguments)

    monkeypatch.setattr(parts, "check_files", grown)
    with pytest.raises(CheckpointFailed, match="input changed"):
        await save(job, work / "job", trial=False)
    assert not (work / "job").exists()
    assert await job.do("child.communicate(b'x')[0].strip()") == "b'x'"


@long
async def test_a_part_of_a_part_is_saved_too(ash, birch, work):
    nested = "import subprocess as s; c = s.Popen('cat', stdin=-1); print(c.pid); c.communicate(os.read(0, 9))"
    job = await with_child(ash, birch, work, nested)
    await ash.client.move_part(job.part, int(await job.do("int(child.stdout.readline())")), "ash")
    await save(job, work / "job")
    job = await resume(birch, work / "job")
    assert len(birch.node.jobs.jobs.family(job.id)) == 3
    assert await job.do("child.communicate(b'x')[0]") == "b'x'"


@long
async def test_a_resume_that_fails_over_a_part_leaves_nothing(ash, birch, work, monkeypatch):
    await save(await with_child(ash, birch, work, "print(input())"), work / "job")
    with monkeypatch.context() as patched:
        patched.setattr(parts, "_OUTPUT", "missing")
        with pytest.raises(OmError, match="cannot be resumed"):
            await resume(birch, work / "job")
    assert (birch.node.jobs.homes, birch.node.jobs.jobs.roots()) == ({}, {})
    assert await (await resume(birch, work / "job")).do("child.communicate(b'x')[0].strip()") == "b'x'"


@long
@pytest.mark.parametrize("words", [("pool", "fork"), ("executor", "spawn")])
async def test_a_pool_is_suspended_and_spreads_again(ash, birch, work, words):
    await meet(ash, birch)
    async with workers.job(ash, work, "pools.py", *words) as made:
        pids = await made.workers(2)
        for pid in pids:
            await made.send(pid, "birch")
        await ash.client.save(Save(made.id, str(work / "job"), keep_running=True))
        for _ in range(2):
            await ash.client.suspend(Suspend(made.id))
            assert not ash.node.jobs.jobs.roots()
            await ash.client.resume(Resume(made.id, "home", as_is=True))  # other tests delete files in /dev/shm
            await asyncio.gather(*map(made.works_away, pids))
            for part in ash.node.jobs.jobs.parts_of(made.id):
                await ash.client.migrate(part.id, "birch")
        assert await made.end() == (0, ["exact"])


@long
async def test_a_drain_suspends_a_job_for_a_part_that_cannot_leave(ash, birch, work):
    job = await with_child(ash, birch, work, "print(input())")
    await ash.client.migrate(job.part, "ash")
    await ash.client.lock(job.id, True)
    *_, drained = [view async for view in ash.client.drain_node("ash", "drain")]
    assert len(drained.staying) == 2
    assert not (await (to_disk := DrainToDisk(quiet=True)).suspend(ash.client, drained)).staying
    await ash.reboot()
    assert [view async for view in ash.client.drain_node("ash", "undrain")]
    await to_disk.resume(ash.client, 1)
    assert to_disk.suspended == to_disk.resumed == [job.id]
    await until(lambda: job.home.streams.heard)
    assert await job.do("child.communicate(b'x')[0].strip()") == "b'x'"
