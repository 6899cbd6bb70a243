"""A part that leaves without images stays whole in its job until the commit, and never runs twice."""

import asyncio
import os
import signal
import sys
from contextlib import asynccontextmanager, nullcontext, suppress

import pytest

from omcore.capture.temp_files.home_search import DEPUTY
from omcore.errors import CheckpointFailed, OmError
from omcore.host.linux import procfs
from omcore.host.linux.proc import tree
from omcore.jobs.runner.held_part import HeldPart
from omcore.moves.driver.preflight import Preflight
from tests.moves.restore_kit import after_each_restore
from tests.support.engines.kit import meet
from tests.support.waiting import until
from tests.support.workers.kit import MARKS, again_in_a_moment, job, parts_leave_as

pytestmark = [*MARKS, pytest.mark.io]
PROGRAM = """
import itertools, os, sys, threading, time, zlib
reads, writes = os.pipe()
if child := os.fork():
    os.close(writes)
    numbers = [int(line) for line in open(reads)]
    print(numbers == list(range(len(numbers))), os.waitstatus_to_exitcode(os.wait()[1]))
    sys.exit()
os.close(reads)
def pod():  # Linux gives the number of an ended namespace to the next one
    with open("/proc/1/stat") as first:
        return os.readlink("/proc/self/ns/pid"), first.read().split()[21]
memory, parent = os.urandom(40 << 20), pod()
first = zlib.crc32(memory)
exec(sys.argv[1])
threading.Thread(target=time.sleep, args=[600], daemon=True).start()
print("worker", os.getpid())
for number in itertools.takewhile(lambda _: not os.path.exists("stop"), itertools.count()):
    if writes:
        os.write(writes, b"%d\\n" % number)
    print("here" if parent == pod() else "away", os.getpid())
    time.sleep(0.05)
sys.exit(7 if zlib.crc32(memory) == first else "DAMAGED")
"""
EXACT = (0, ["True 7"])
NO_EXEC = f"with open('{DEPUTY}.trial', 'w') as trial: print('not a program', file=trial)"
"""Makes the file on which the shim tries execve(), without the right to execute it."""


@pytest.fixture
async def start(root, ash, birch, cedar, monkeypatch):
    monkeypatch.setattr(Preflight, "_is_short", lambda *_: True)
    await meet(ash, birch, cedar)

    @asynccontextmanager
    async def started(code="", kind="live"):
        parts_leave_as(kind, monkeypatch)
        async with job(ash, root, sys.executable, "-uc", PROGRAM, code) as made:
            (made.pid,) = await made.workers()
            made.original = tree(ash.node.jobs.copies[made.id].root_pid())[1]
            yield made

    return started


def is_held_whole(pid):
    return procfs.state(pid) == "t" and procfs.bytes_in(procfs.status(pid), "RssAnon") > 40 << 20


@pytest.mark.parametrize("kind", [(), ("writes = os.close(writes)", "plain")], ids=["worker", "plain"])
async def test_it_survives_a_late_rollback_and_then_leaves_and_returns(start, ash, monkeypatch, kind):
    async with start(*kind) as made:

        async def fail(*_):
            raise CheckpointFailed(f"whole: {is_held_whole(made.original)}")

        with monkeypatch.context() as patch:
            after_each_restore(patch, fail)
            with pytest.raises(OmError, match="whole: True"):
                await made.send(made.pid, "birch")
        part = await made.send(made.pid, "birch")
        await made.works_away(made.pid)
        assert procfs.stat(made.original).name == "omview-deputy"
        await again_in_a_moment(lambda: ash.client.migrate(part, "home"))
        assert await made.end() == EXACT


@pytest.mark.long
@pytest.mark.parametrize("fails", [False, True])
async def test_the_original_waits_for_the_next_engine(start, ash, cedar, monkeypatch, fails):
    async with start() as made:
        await again_in_a_moment(lambda: ash.client.migrate(made.id, "cedar"))
        original, seen = tree(cedar.node.jobs.copies[made.id].root_pid())[1], []

        async def restart(*_):
            await cedar.revive()
            seen.append(is_held_whole(original))
            if fails:
                raise CheckpointFailed("not today")

        after_each_restore(monkeypatch, restart)
        with pytest.raises(OmError, match="not today") if fails else nullcontext():
            await made.send(made.pid, "birch")
        await made.works_away(made.pid)
        assert (seen, procfs.stat(original).name == "omview-deputy") == ([True], not fails)
        assert await made.end() == EXACT


@pytest.mark.long
async def test_a_late_deputy_does_not_count_as_a_dead_one(start, ash, monkeypatch):
    async with start() as made:
        replace, held = HeldPart.replace, asyncio.Queue()
        monkeypatch.setattr(HeldPart, "replace", lambda part: held.put_nowait(part))
        await made.send(made.pid, "birch")
        part = await held.get()
        await ash.node.jobs.parting.watch.ask(made.id)
        replace(part)
        await made.works_away(made.pid)
        assert await made.end() == EXACT


@pytest.mark.long
async def test_the_original_dies_with_its_holder_rather_than_run_beside_its_copy(start, monkeypatch):
    async with start() as made:

        async def kill(*_):
            os.kill(int(procfs.status(made.original)["TracerPid"]), signal.SIGKILL)
            await until(lambda: made.rest)

        after_each_restore(monkeypatch, kill)
        with suppress(OmError):
            await made.send(made.pid, "birch")
        assert await made.end() == (0, ["True -9"])


@pytest.mark.long
async def test_a_process_that_could_not_become_a_deputy_stays(start):
    async with start(NO_EXEC) as made:
        with pytest.raises(OmError, match="Permission denied"):
            await made.send(made.pid, "birch")
        assert await made.end() == EXACT
