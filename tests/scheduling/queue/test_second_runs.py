"""A task that was interrupted runs again, and is done only if it has not added to what its first run has left."""

import os

import pytest

from tests.support.engines.kit import pair
from tests.support.queuekit import GATE, batch, lines, submit, tasks, wait
from tests.support.waiting import until

pytestmark = [
    pytest.mark.criu,
    pytest.mark.skipif(os.uname().machine != "x86_64", reason="file calls are trapped on x86-64 only"),
]

APPENDS = f"echo row >>table; echo >>runs.$$.$(date +%N); {GATE}"


async def runs_twice(engine, work, count=1):
    await until(lambda: len(list(work.glob("runs.*"))) == count)
    await engine.reboot()
    await until(lambda: len(list(work.glob("runs.*"))) == 2 * count)


async def test_a_second_run_that_adds_to_the_first_fails_until_it_is_retried(ash, work):
    replaces = f"echo row >own; echo more >>own; sort -o sorted own; : <>sorted; echo >>runs.$(date +%N); {GATE}"
    job = await submit(ash, work, [APPENDS, replaces])
    await runs_twice(ash, work, 2)
    (work / "go").touch()
    assert (await wait(ash, job)).status == 1
    first, second = await tasks(ash, job)
    assert (first.state, second.state, lines(work / "table")) == ("failed", "done", ["row", "row"])
    assert f"it has added to {work}/table, which" in first.note
    assert first.note.endswith("omview retry sweep.1")
    await ash.client.retry(job)
    assert (await wait(ash, job)).status == 0


@pytest.mark.parametrize("kind", ["retries", pytest.param("batch", marks=pytest.mark.long)])
async def test_a_task_that_is_declared_repeatable_is_done(ash, work, kind):
    job = await submit(ash, work, [APPENDS], retries=1) if kind == "retries" else (await batch(ash, work, APPENDS)).job
    await runs_twice(ash, work)
    (work / "go").touch()
    await wait(ash, job)
    assert [(task.state, task.runs) for task in await tasks(ash, job)] == [("done", 2)]


async def test_a_second_run_is_watched_after_a_move_too(ash, birch, work):
    job = await submit(ash, work, [f"echo row >own; {APPENDS.replace('table', 'own')}; echo row >>table"])
    await runs_twice(ash, work)
    await pair(ash, birch)
    await ash.client.migrate((await tasks(ash, job))[0].job, "birch")
    (work / "table").write_text("row\n")
    (work / "go").touch()
    assert (await wait(ash, job)).status == 1
    assert f"it has added to {work}/table, which" in (await tasks(ash, job))[0].note


async def test_a_second_run_that_cannot_be_watched_fails(ash, work):
    escapes = "python3 -c 'import ctypes; ctypes.CDLL(None).syscall(425, 0, 0)'"
    job = await submit(ash, work, [f"echo >runs.$(date +%N); {GATE}; {escapes}"])
    await runs_twice(ash, work)
    (work / "go").touch()
    assert (await wait(ash, job)).status == 1
    assert "could not watch" in (await tasks(ash, job))[0].note
