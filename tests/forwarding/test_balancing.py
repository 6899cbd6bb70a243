"""The balancer takes workers whose calls are cheap beside their work, and no others."""

import asyncio
import os
import signal
import sys
from functools import partial

import pytest

from omcore.adoption import balancer_rules
from omcore.decisions.balancer import Balancer
from omcore.moves.parts.leaver import Leaver
from omcore.scheduling.driver import busy_processes, chatty_workers, child_checks
from omcore.types import Movable
from tests.forwarding.kit import POOL
from tests.support.engines.balancing import balanced
from tests.support.engines.kit import meet
from tests.support.waiting import until
from tests.support.workers.kit import MARKS, again_in_a_moment, job

pytestmark = MARKS


@pytest.fixture(autouse=True)
def soon(monkeypatch):
    monkeypatch.setattr(busy_processes, "LEAST_CPU_S", 0.3)
    monkeypatch.setattr(chatty_workers, "COUNT_S", 2.0)
    monkeypatch.setattr(chatty_workers, "LEAST_CALLS", 200)


async def test_workers_with_long_tasks_leave(root, ash, birch):
    await meet(ash, birch)
    async with job(ash, root, sys.executable, "-c", POOL, "0.1") as made:
        await made.workers()
        await balanced(birch, 0.0)
        await balanced(ash, 6.0)
        await until(lambda: "away" in made.said)
        assert await made.end() == (0, [])


async def test_a_worker_that_waits_for_its_job_keeps_its_place_for_a_while(root, ash, birch, monkeypatch):
    monkeypatch.setattr(chatty_workers, "BUSY_FOR_S", 600.0, raising=False)
    await meet(ash, birch)
    async with job(ash, root, sys.executable, "-c", POOL, "0.1") as made:
        workers = await made.workers()
        (parent,) = ash.node.jobs.jobs.roots()
        part = await made.send(workers[0], "birch")
        await birch.client.set_node("birch", ("stay", "on"))
        await balanced(birch, 0.0)
        there, pid = birch.node, birch.node.jobs.copies[part].root_pid()
        os.kill(parent, signal.SIGSTOP)
        await until(lambda: there.balancer._candidates(there.now()) and there.host.runnable(pid) < 0.1)
        assert [round(there.balancer._candidates(there.now() + later)[0].load) for later in (0, 601)] == [1, 0]
        os.kill(parent, signal.SIGCONT)
        assert await made.end() == (0, [])


@pytest.mark.long
async def test_a_worker_is_offered_with_the_load_that_it_will_count_for(root, ash, birch, monkeypatch):
    offers, offered = [], Balancer.offered
    monkeypatch.setattr(Balancer, "offered", lambda *words: offers.append(words[1]) or offered(*words))
    await meet(ash, birch)
    rests = POOL.replace("    until =", "    time.sleep(0.03)\n    until =")
    async with job(ash, root, sys.executable, "-c", rests, "0.1") as made:
        await made.workers()
        await balanced(birch, 0.0)
        await balanced(ash, 6.0)
        await until(lambda: "away" in made.said)
        assert min(offer.load for offer in offers if offer.job != made.id) >= 1.0
        assert await made.end() == (0, [])


async def test_a_job_still_counts_as_movable_while_a_worker_leaves_it(root, ash, birch, monkeypatch):
    preflight, replace, seen = ash.node.jobs.preflight, Leaver.replace, []

    async def list_jobs_first(leaver):
        monkeypatch.setattr("omcore.moves.driver.preflight.EXAMINE_AGAIN_S", 0.0)
        preflight.figures()
        await until(lambda: not preflight._looking)
        seen.append(preflight._looked[leaver.whole].movable)
        await replace(leaver)

    monkeypatch.setattr(Leaver, "replace", list_jobs_first)
    await meet(ash, birch)
    async with job(ash, root, sys.executable, "-c", POOL, "0.1") as made:
        workers = await made.workers()
        await until(lambda: preflight._looked)
        await made.send(workers[0], "birch")
        assert set(seen) == {Movable.YES}
        assert await made.end() == (0, [])


@pytest.mark.long
async def test_workers_are_not_inspected_again_after_a_pause(root, ash, monkeypatch):
    monkeypatch.setattr(busy_processes, "REMEMBER_S", 600.0, raising=False)
    async with job(ash, root, sys.executable, "-c", POOL, "0.1") as made:
        await made.workers()
        await balanced(ash, 6.0)
        processes, (parent,) = ash.node.balancer._processes, ash.node.jobs.jobs.roots()
        await until(lambda: len(processes._known) == 3)
        before = {one.id for one in processes._known.values()}
        os.kill(parent, signal.SIGSTOP)
        await until(lambda: len(ash.node.balancer._candidates(ash.node.now())) < 2)
        assert all(map(processes.get, before))
        processes.beside([], ash.node.now() + 601)
        assert not any(map(processes.get, before))
        os.kill(parent, signal.SIGCONT)
        assert await made.end() == (0, [])


@pytest.mark.long
async def test_they_return_when_their_tasks_get_short(root, ash, birch):
    await meet(ash, birch)
    async with job(ash, root, sys.executable, "-c", POOL, "0.1") as made:
        parts = [ash.node.jobs.homes[await made.send(pid, "birch")] for pid in await made.workers(3)]
        await balanced(birch, 0.0)
        (made.place / "shorter").touch()
        await until(lambda: any(part.runner == ash.node.me and not part.moving for part in parts))
        assert await made.end() == (0, [])


@pytest.mark.long
@pytest.mark.parametrize("words", [["0.001"], ["0.1", "takes a semaphore all the time"]])
async def test_workers_that_talk_much_stay(root, ash, birch, words, monkeypatch):
    monkeypatch.setattr(child_checks, "STARTS_CPU_S", 1.0)
    await meet(ash, birch)
    async with job(ash, root, sys.executable, "-c", POOL, *words) as made:
        await made.workers()
        await balanced(ash, 6.0)
        known = ash.node.balancer._processes
        await until(lambda: [one.why_stays for one in known._known.values()].count(balancer_rules.TALKS) >= 2)
        assert await made.end() == (0, [])
        assert "away" not in made.said


@pytest.mark.long
async def test_workers_that_talk_all_the_time_move_together(root, ash, birch):
    """Each makes a call in the very moment in which it is resumed."""
    await meet(ash, birch)
    async with job(ash, root, sys.executable, "-c", POOL, "0.1") as made:
        workers = await made.workers(3)
        parts = [await made.send(pid, "birch") for pid in workers]
        (made.place / "shorter").touch()
        for to in ("ash", "birch") * 3:
            await asyncio.gather(*(again_in_a_moment(partial(ash.client.migrate, part, to)) for part in parts))
            await made.works_away(workers[0])
        assert await made.end() == (0, [])
