"""Two engines: a job goes by itself to the idle one, its home decides, and everybody can read why."""

from __future__ import annotations

import msgspec
import pytest

from omcore.errors import MigrationError, Refused
from omcore.monitor.events import LineKind
from omcore.protocol import messages
from omcore.types import Actor, JobId, Rule, Thought, replace
from tests.support.engines.balancing import BUSY, balanced, told
from tests.support.engines.kit import Engine, attached, pair, spec
from tests.support.waiting import until

pytestmark = [pytest.mark.io, pytest.mark.xdist_group("engines")]


async def test_a_job_goes_where_there_is_room_and_everybody_can_read_why(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    job = await attached(ash.client.run(spec(*BUSY, detach=True)))
    await balanced(ash, 3.0)
    await balanced(birch, 0.0)
    view = await birch.until(lambda view: any(one.id == job and one.node == 2 for one in view.jobs))
    moved = next(move for move in view.moves if move.job == job)
    assert moved.by == "balancer"
    found = await birch.client.decisions()
    about = next(one for one in found.decisions if one.job == job and one.dest == 2)
    assert (about.node, about.rule, found.silent) == (1, Rule.BALANCE, ())
    assert [one.thought for one in about.considered] == [Thought.ACCEPTED]
    assert about.gain_s is not None
    assert about.gain_s > 0

    log = birch.node.journal.file
    await birch.until(lambda _: bool(log.latest(1, LineKind.SENT) and log.latest(1, LineKind.MOVE)))
    assert sum(one.dest == 2 for one in (await birch.client.decisions()).decisions) == 1
    await ash.close()
    await birch.revive()
    found = await birch.client.decisions(job=job)
    kept = next(one for one in found.decisions if one.dest == 2)
    assert kept == replace(about, age_s=kept.age_s, outcome="done")
    assert [move.by for move in found.moves] == ["balancer"]


async def test_a_lock_holds_against_the_balancer(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    job = await attached(ash.client.run(spec(*BUSY, detach=True)))
    await ash.client.lock(job, True)
    await balanced(ash, 3.0)
    await balanced(birch, 0.0)

    await until(lambda: ash.node.balancer.decisions())
    await until(lambda: all(view.outcome for view in ash.node.balancer.decisions() if view.dest))
    assert ash.node.jobs.homes[job].runner == ash.node.me


async def test_only_the_node_that_runs_a_job_may_ask_to_have_it_moved(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    job = await attached(ash.client.run(spec(*BUSY, detach=True)))
    with pytest.raises(Refused, match="does not run on birch"):
        await birch.node.calls.ask(ash.node.me, messages.AskMove(job, birch.node.me), messages.Nothing, 5.0, "ash")


async def test_room_is_kept_for_who_asked_and_given_back(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    await told(birch, 0.0)
    ask = messages.AskRoom("0" * 32, 1.0, 0, 3.0)  # type: ignore[arg-type]
    first = await ash.node.calls.ask(birch.node.me, ask, messages.Room, 5.0)
    other = messages.AskRoom("1" * 32, 1.0, 0, 2.2)  # type: ignore[arg-type]
    second = await ash.node.calls.ask(birch.node.me, other, messages.Room, 5.0)
    assert first.refusal == ""
    assert second.refusal == "its load is too high"
    await ash.node.calls.ask(birch.node.me, messages.CancelRoom(ask.job), messages.Nothing, 5.0)
    assert birch.node.balancer._balancer.coming == 0


async def test_who_takes_only_some_users_jobs_says_so_before_anything_is_frozen(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    await told(birch, 0.0)
    birch.node.context.config = msgspec.structs.replace(birch.config, guests=("ben",))
    for user, refusal in (("ana", "it takes no jobs of that user from there"), ("ben", "")):
        ask = messages.AskRoom(JobId("0" * 32), 1.0, 0, 3.0, home=ash.node.me, user=Actor(0, user))
        assert (await ash.node.calls.ask(birch.node.me, ask, messages.Room, 5.0)).refusal == refusal
    job = await attached(ash.client.run(spec(*BUSY, detach=True)))
    with pytest.raises(MigrationError, match="birch takes no jobs of "):
        await ash.client.migrate(job, "birch")
    with pytest.raises(Refused, match="birch takes no jobs of "):
        await attached(ash.client.run(spec(*BUSY, detach=True, on="birch")))


async def test_everybody_sees_what_would_help_and_a_rebalance_does_it(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    job = await attached(ash.client.run(spec(*BUSY, detach=True)))
    await told(ash, 3.0)
    await told(birch, 0.0)
    view = await birch.until(lambda view: view.best_move is not None and view.best_move.job == job)
    assert view.best_move is not None
    assert (view.best_move.source, view.best_move.dest, view.best_move.rule) == (1, 2, Rule.BALANCE)
    assert next(one.load for one in view.jobs if one.id == job)
    plan = await birch.client.rebalance()
    assert [move.job for move in plan.moves] == [job]
    assert plan.balance is not None
    assert plan.balance_after is not None
    assert plan.balance_after > plan.balance
    assert ash.node.jobs.homes[job].runner == ash.node.me  # nothing was touched
    await ash.client.lock(job, True)
    await birch.until(lambda view: view.best_move is None)
