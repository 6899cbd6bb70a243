"""Losers of a move that do not know (any more) what they lost, and homes that must remember them."""

from __future__ import annotations

import os

import pytest

from omcore.common.paths import SHARED_MEMORY
from omcore.handoff.records import Duty, Epoch
from omcore.types import NodeId, replace
from tests.support.engines.kit import Engine, attached, ended, pair, spec
from tests.support.waiting import until

pytestmark = [
    pytest.mark.io,
    pytest.mark.slow,
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
]


@pytest.mark.parametrize("duty", Duty)
async def test_a_node_that_holds_nothing_says_so(ash: Engine, birch: Engine, duty: Duty) -> None:
    await pair(ash, birch)
    stream = ash.client.run(spec("cat"))
    home = ash.node.jobs.homes[await attached(stream)]
    machine = home.machine
    machine.journal = machine.book.with_leftover(Epoch(0, 2), birch.node.me, duty)
    home._driver._tick()
    await until(lambda: not machine.book.leftovers)
    assert home.id not in birch.node.jobs.copies
    await ash.client.signal(home.id, 9)
    assert await ended(stream) == -9


async def test_a_home_is_not_forgotten_while_a_stopped_copy_waits_for_its_word(
    ash: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    stream = ash.client.run(spec("true"))
    job = await attached(stream)
    assert await ended(stream) == 0
    home = ash.node.jobs.homes[job]
    home.meta = replace(home.meta, ended=1.0)
    journal = home.machine.book
    home.machine.journal = journal.with_leftover(Epoch(0, 2), NodeId("f" * 64), Duty.RETIRE)
    looked, tick = [], ash.node.jobs.tick

    def look(now: float) -> None:
        tick(now)
        looked.append(now)

    monkeypatch.setattr(ash.node.jobs, "tick", look)
    await until(lambda: looked)
    assert job in ash.node.jobs.homes
    home.machine.journal = journal
    await until(lambda: job not in ash.node.jobs.homes)


async def test_a_job_whose_end_was_written_just_before_the_engine_died_is_told_of_afterwards(ash: Engine) -> None:
    stream = ash.client.run(spec("sh", "-c", "exit 7"))
    job = await attached(stream)
    assert await ended(stream) == 7
    jobs = ash.node.jobs.jobs
    jobs.homes_store.save(replace(jobs.homes[job].meta, ended=0.0))  # the journal has the end, the rest was not written
    await ash.again()
    ash.node.jobs.tick(ash.node.now())
    view = next(view for view in (await ash.client.snapshot()).jobs if view.id == job)
    assert view.status == 7
