"""What an owner wants of a job holds against hand and balancer, goes where the job goes, and outlives engines."""

from __future__ import annotations

import pytest

from omcore.errors import Refused, UsageError
from omcore.protocol.requests import Migrate
from omcore.types import JobWishes, RunSpec, replace
from tests.support.engines.balancing import BUSY, balanced
from tests.support.engines.kit import Engine, attached, meet, pair, seen, spec
from tests.support.waiting import until

pytestmark = [pytest.mark.io, pytest.mark.xdist_group("engines")]

SLEEP = ("/bin/sleep", "1000")


async def test_only_and_not_hold_against_hand_and_show_in_every_plan(ash: Engine, birch: Engine, cedar: Engine) -> None:
    await meet(ash, birch, cedar)
    job = await attached(ash.client.run(spec(*SLEEP, detach=True)))
    await birch.until(lambda view: any(one.id == job for one in view.jobs))
    said = await birch.client.set_job(job, ("not", "birch"))  # asked elsewhere, done at home
    assert said == "sleep: not birch"
    view = await cedar.until(lambda view: any(one.id == job and one.wishes.never for one in view.jobs))
    assert next(one.wishes for one in view.jobs if one.id == job) == JobWishes(never="birch")
    with pytest.raises(Refused, match=r"cannot move to birch: the job's rule 'not birch' forbids it"):
        await ash.client.migrate(job, "birch")
    plan = await ash.client.plan(job)
    assert {target.node: target.ok for target in plan.targets} == {1: False, 2: False, 3: True}
    assert (await ash.client.migrate(job, "cedar")).ok
    await ash.again()
    await ash.names("ash", "birch", "cedar")
    with pytest.raises(Refused, match="forbids it"):
        await ash.client.migrate(job, "birch")
    await seen(cedar, lambda: cedar.node.jobs.jobs.settings.of(job).forbidden == {2})
    with pytest.raises(UsageError, match="no node 'oak'"):
        await ash.client.set_job(job, ("only", "oak"))


async def test_a_job_starts_only_where_it_may_run(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)

    def wished(*words: str, on: str = "") -> RunSpec:
        return replace(spec(*SLEEP, on=on, detach=True), wishes=words)

    job = await attached(ash.client.run(wished("only", "birch")))
    assert ash.node.jobs.homes[job].runner == birch.node.me
    with pytest.raises(UsageError, match="rules exclude ash"):
        await ash.client.run(wished("only", "birch", on="ash")).__anext__()


async def test_the_balancer_heeds_them_where_the_job_runs(ash: Engine, birch: Engine, cedar: Engine) -> None:
    await meet(ash, birch, cedar)
    job = await attached(ash.client.run(spec(*BUSY, on="birch", detach=True)))
    await ash.client.set_job(job, ("not", "ash"))
    await seen(birch, lambda: birch.node.jobs.jobs.settings.of(job).forbidden == {1})
    for engine, load in ((ash, 0.0), (cedar, 0.5), (birch, 4.0)):
        await balanced(engine, load)
    await until(lambda: ash.node.jobs.homes[job].runner == cedar.node.me)
    decision = next(view for view in birch.node.balancer.decisions() if view.dest == 3)
    assert {one.node: one.thought.value for one in decision.considered}[1] == "its owner does not want it there"


async def test_moves_by_itself_are_counted_and_what_it_used_goes_along(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    job = await attached(ash.client.run(spec(*BUSY, detach=True)))
    await ash.client.set_job(job, ("max-moves", "1"))
    await seen(ash, lambda: ash.node.jobs.jobs.usage.cpu_time_s(job) > 1.0)
    await balanced(birch, 0.0)
    await balanced(ash, 3.0)
    await until(lambda: ash.node.jobs.homes[job].runner == birch.node.me)
    await seen(birch, lambda: birch.node.jobs.jobs.settings.of(job).moves_left == 0)
    used = ash.node.jobs.homes[job].meta.cpu_s
    assert used > 1.0
    assert birch.node.jobs.jobs.usage.cpu_time_s(job) >= used
    with pytest.raises(Refused, match="moved 1 times"):
        await ash.node.jobs.migrator.migrate(Migrate(job, "ash"), by="balancer")
    # By hand it may move, and nothing sends it away again.
    ash.node.context.config = type(ash.config)(name="ash", listen=ash.config.listen)
    assert (await ash.client.migrate(job, "home")).ok
    await seen(ash, lambda: ash.node.jobs.jobs.usage.cpu_time_s(job) >= used)
