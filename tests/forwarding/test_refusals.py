"""A worker stays, unharmed and with a reason, where its calls cannot be forwarded."""

import sys

import pytest

from omcore.errors import OmError
from tests.support.engines.kit import meet
from tests.support.tiers import long_except
from tests.support.workers.kit import MARKS, PROGRAMS, job

pytestmark = [*MARKS, pytest.mark.shares_engines]
REASONS = {
    "value": r"shares memory with .*/dev/shm/pym-",
    "memory": r"shares memory with its workers, or may: /dev/shm/psm_",
    "manager": r"listens at /tmp/pymp-",
    "limit": r"limit of less than \d+ open files",
    "socket": r"socket",
    "directory": r"has /tmp open",
}


@pytest.mark.parametrize("kind", long_except(REASONS, "memory"))
async def test_what_it_shares_keeps_it(root, ash, birch, kind):
    await meet(ash, birch)
    async with job(ash, root, "sharing.py", kind) as made:
        with pytest.raises(OmError, match=f"cannot leave its job: .*({REASONS[kind]})") as refused:
            await made.send(*await made.workers(), "birch")
        assert refused.value.hint
        assert await made.end() == (0, ["exact"])


@pytest.mark.long
async def test_it_stays_without_fuse(root, ash, birch, monkeypatch):
    await meet(ash, birch)
    monkeypatch.setattr("omcore.forwarding.fuse.DEVICE", str(root / "missing"))
    async with job(ash, root, "pools.py", "pool", "fork") as made:
        with pytest.raises(OmError, match="/dev/fuse on ash"):
            await made.send(*await made.workers(), "birch")
        assert await made.end() == (0, ["exact"])


IDLE = """
import multiprocessing, os, time
lock = multiprocessing.Lock()
lock.acquire()
if not (pid := os.fork()):
    os._exit(7 * lock.acquire())
print("worker", pid, flush=True)
while not os.path.exists("stop"):
    time.sleep(0.01)
lock.release()
print(os.waitstatus_to_exitcode(os.wait()[1]))
"""


@pytest.mark.long
async def test_one_that_sleeps_on_a_semaphore_stays_and_is_woken(root, ash, birch):
    await meet(ash, birch)
    async with job(ash, root, sys.executable, "-c", IDLE) as made:
        with pytest.raises(OmError, match="waits for a semaphore") as refused:
            await ash.client.move_part(made.id, *await made.workers(), "birch")
        assert refused.value.transient
        assert await made.end() == (0, ["7"])


@pytest.mark.long
async def test_a_child_with_all_of_its_pool_is_an_ordinary_part(root, ash, birch, monkeypatch):
    await meet(ash, birch)
    monkeypatch.setattr("omcore.forwarding.fuse.DEVICE", str(root / "missing"))
    script = f"{sys.executable} {PROGRAMS}/pools.py pool fork & echo worker $!; wait $!"
    async with job(ash, root, "sh", "-c", script) as made:
        child, *_ = await made.workers(3)
        await made.send(child, "birch")
        assert await made.end() == (0, ["exact"])


@pytest.mark.long
async def test_without_fuse_the_untrapped_calls_are_named(root, ash, birch, monkeypatch):
    await meet(ash, birch)
    monkeypatch.setattr("omcore.forwarding.fuse.DEVICE", str(root / "missing"))
    child = "echo worker $$; until [ -e stop ]; do :; done"
    async with job(ash, root, "sh", "-c", f"sh -c '{child}' & wait") as made:
        plan = await ash.node.jobs.parting.plan(made.id, *await made.workers())
        found = [(check.fatal, check.loss) for check in plan.checks if check.code == "untrapped"]
        assert found == [(False, False)]
        assert await made.end() == (0, [])
