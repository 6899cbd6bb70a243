"""A move lets no other program into what a job has locked."""

import asyncio
import fcntl
import os
import signal
import sqlite3
import sys
from contextlib import closing, suppress

import pytest

from omcore.capture.file_locks import moments
from omcore.errors import CheckpointFailed, MigrationError
from omcore.pods.control.pod import Pod
from tests.support.engines.faults import Reader
from tests.support.engines.kit import attached, pair, spec
from tests.support.engines.locking import locking, well
from tests.support.waiting import until

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.slow]

DEPOSIT = """
import os, sqlite3, sys, time
def wait(name):
    print(name, flush=True)
    while not os.path.exists(name): time.sleep(0.01)
base = sqlite3.connect("base", isolation_level=None)
base.execute(f"pragma journal_mode = {sys.argv[1]}").fetchall()
base.executescript("create table t (n); begin immediate; insert into t values (1)")
wait("commit")
base.execute("commit")
wait("end")
"""
TURNS = """
import fcntl, os, time
file = open("turns", "w")
print("begun", flush=True)
while not os.path.exists("end"):
    fcntl.flock(file, fcntl.LOCK_EX); time.sleep(0.1)
    fcntl.flock(file, fcntl.LOCK_UN); time.sleep(0.05)
"""
ALL_KINDS = """
import fcntl, os, struct, time
files = [open(name, "w+") for name in ("flock", "shared", "posix", "ofd")]
fcntl.flock(files[0], fcntl.LOCK_EX), fcntl.flock(files[1], fcntl.LOCK_SH), fcntl.lockf(files[2], fcntl.LOCK_EX)
fcntl.fcntl(files[3], fcntl.F_OFD_SETLK, struct.pack("hhqqi4x", fcntl.F_WRLCK, 0, 0, 0, 0))
child = os.fork()
print("begun", flush=True)
while not os.path.exists("end"): time.sleep(0.01)
if child: os.wait()
"""
WAITER = (
    "import fcntl, sys; name = sys.argv[1]; file = open(name, 'r+')\n"
    "(fcntl.lockf if name in ('posix', 'ofd') else fcntl.flock)(file, fcntl.LOCK_EX)"
)


async def started(engine, place, program, *words):
    stream = engine.client.run(spec(sys.executable, "-c", f"import os; os.chdir({str(place)!r}){program}", *words))
    job, reader = await attached(stream), Reader(stream)
    await until(lambda: reader.text)
    return job, reader


def before_restore(patch, action):
    restore = Pod.restore

    async def patched(pod, *words):
        await action()
        return await restore(pod, *words)

    patch.setattr(Pod, "restore", patched)


def is_awaited(path):
    with open("/proc/locks") as locks:
        return any("->" in line and f":{path.stat().st_ino} " in line for line in locks)


@pytest.mark.parametrize("mode", ["delete", pytest.param("wal", marks=pytest.mark.long)])
async def test_a_job_moves_only_after_its_transaction(ash, birch, root, monkeypatch, mode):
    await pair(ash, birch)
    job, reader = await started(ash, root, DEPOSIT, mode)
    with monkeypatch.context() as patch:
        patch.setattr(moments, "WAIT_S", 0)
        with pytest.raises(MigrationError, match=f"in a transaction on {root}/base,"):
            await ash.client.migrate(job, "birch")
    (root / "commit").touch()
    assert (await ash.client.migrate(job, "birch")).ok
    (root / "end").touch()
    assert (await reader.ended()).status == 0
    with closing(sqlite3.connect(root / "base")) as base:
        assert base.execute("select n from t").fetchall() == [(1,)]


async def test_a_job_that_mostly_holds_a_short_lock_is_frozen_without_it(ash, birch, root, monkeypatch):
    await pair(ash, birch)
    job, reader = await started(ash, root, TURNS)
    passed = []
    await_locks = Pod.await_locks
    monkeypatch.setattr(Pod, "await_locks", lambda *words: passed.append(1) or await_locks(*words))
    for node in ("birch", "ash", "birch", "ash"):
        assert (await ash.client.migrate(job, node)).ok
    (root / "end").touch()
    assert (await reader.ended()).status == 0
    assert not passed


async def test_programs_that_ask_for_a_lasting_lock_during_the_restore_wait_for_the_jobs_end(
    ash, birch, root, monkeypatch
):
    await pair(ash, birch)
    job, reader = await started(ash, root, ALL_KINDS)
    names, waiters = ("flock", "shared", "posix", "ofd"), []
    secured = Pod._restore

    async def restore(pod, call):
        if not call.rehearsal:
            for name in names:
                waiters.append(await asyncio.create_subprocess_exec(sys.executable, "-Sc", WAITER, name, cwd=root))
            await until(lambda: all(is_awaited(root / name) for name in names))
        return await secured(pod, call)

    monkeypatch.setattr(Pod, "_restore", restore)
    try:
        assert (await ash.client.migrate(job, "birch")).ok
        assert [one.returncode for one in waiters] == [None] * 4
    finally:
        (root / "end").touch()
        statuses = [await one.wait() for one in waiters]
    assert ((await reader.ended()).status, statuses) == (0, [0] * 4)


async def ended_with(reader, words):
    assert (await reader.ended()).status == -signal.SIGKILL
    assert words.encode() in reader.errors


async def test_a_job_whose_locked_file_is_changed_in_its_move_does_not_continue(ash, birch, root, monkeypatch):
    await pair(ash, birch)
    home, reader = await locking(ash, root)

    async def change():
        (root / "locked").write_text("another program's")

    before_restore(monkeypatch, change)
    with suppress(MigrationError):  # home may hear of the job's end first
        await ash.client.migrate(home.id, "birch")
    await ended_with(reader, f"another program changed {root}/locked")


@pytest.mark.long
@pytest.mark.parametrize("stranger", ["none", "changes", "locks"])
async def test_a_rollback_resumes_a_job_unless_another_program_has_got_in(ash, birch, root, monkeypatch, stranger):
    await pair(ash, birch)
    home, reader = await locking(ash, root)
    tries = []
    with (root / "locked").open("a") as file:

        async def fail_once():
            tries.append(1)
            if len(tries) == 1:
                raise CheckpointFailed("not today")
            if stranger == "locks":
                await asyncio.to_thread(fcntl.flock, file, fcntl.LOCK_EX)
            elif stranger == "changes":
                os.write(file.fileno(), b"another program's")

        before_restore(monkeypatch, fail_once)
        with pytest.raises(MigrationError):
            await ash.client.migrate(home.id, "birch")
        if stranger == "none":
            await well(reader, root)
        else:
            await ended_with(reader, "another program " + ("changed" if stranger == "changes" else "took its lock"))
