"""Workers of Python's pools run on other nodes, and every result is right."""

import pytest

from tests.support.engines.kit import meet
from tests.support.tiers import long_except
from tests.support.workers.kit import MARKS, again_in_a_moment, job

pytestmark = [*MARKS, pytest.mark.shares_engines]
KINDS = [(kind, method) for kind in ("pool", "executor", "queue") for method in ("fork", "spawn", "forkserver")]
QUICK = [("executor", "spawn"), ("queue", "forkserver")]


@pytest.mark.parametrize(
    ("kind", "method"), [pytest.param(*one, marks=() if one in QUICK else pytest.mark.long) for one in KINDS]
)
async def test_both_workers_leave(root, ash, birch, kind, method):
    await meet(ash, birch)
    async with job(ash, root, "pools.py", kind, method) as made:
        for pid in await made.workers(2):
            await made.send(pid, "birch")
            await made.works_away(pid)
        assert await made.end() == (0, ["exact"])


@pytest.mark.parametrize("method", long_except(["fork", "spawn"], "fork"))
async def test_a_worker_and_its_job_move_on(root, ash, birch, cedar, method):
    await meet(ash, birch, cedar)
    async with job(ash, root, "pools.py", "pool", method) as made:
        first, second = await made.workers(2)
        part = await made.send(first, "birch")
        for moved, to in ((part, "cedar"), (made.id, "birch"), (part, "birch"), (made.id, "cedar")):
            await made.works_away(first)
            await again_in_a_moment(lambda moved=moved, to=to: ash.client.migrate(moved, to))
        await made.send(second, "ash")
        for pid in (first, second):
            await made.works_away(pid)
        assert await made.end() == (0, ["exact"])
