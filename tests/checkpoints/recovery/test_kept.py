"""Which ends leave a job its checkpoints, for how long, and where it may resume; here without CRIU."""

import time

import pytest

from omcore.checkpoints.recovery.protected import KEPT_S
from omcore.handoff.records import End, How
from omcore.jobs.store import Ending, RunTime
from omcore.protocol.requests import ListCheckpoints
from omcore.types import JobState, TimeLimit, replace
from tests.checkpoints.in_memory import refusal, scene_in
from tests.support.engines.in_memory import end
from tests.support.waiting import until

EVERYWHERE = {"ash": [1], "birch": [1], "cedar": [1]}
SHOT = End(How.KILLED, -9)


@pytest.fixture
async def scene(root):
    async with scene_in(root) as made:
        yield made


async def cut_short(scene, how, **meta):
    """The job ends on birch, which notes that before its home hears of it."""
    copy = scene.birch.jobs.copies[scene.job]
    copy.machine.record = replace(copy.record, end=how)
    scene.birch.supervisor.tick(scene.nodes.now)
    scene.home.write_down(replace(scene.home.meta, **meta))
    await scene.birch.keeper.discard(copy)
    await end(scene.home, how)
    await scene.protected.tell()


async def with_checkpoint(scene, **meta):
    await scene.protect(**meta)
    await scene.checkpoint()


def drain(node):
    node.context.settings = replace(node.info.settings, drain=True)
    info = replace(node.info, settings=node.context.settings)
    for other in node.context.nodes.all:
        other.context.cluster.infos[node.id] = info


@pytest.mark.parametrize("how", [SHOT, End(How.EXITED, 137), End(How.EXITED, 137, cause="memory")])
async def test_a_job_that_was_killed_from_outside_ends_and_resumes_only_when_asked(scene, how):
    await with_checkpoint(scene)
    await cut_short(scene, how)
    scene.ash.supervisor.tick(scene.nodes.now)
    await scene.nodes.rest()
    assert (scene.home.ended.is_set(), scene.home.status, scene.running()) == (True, how.status, {})
    assert (scene.kept(), scene.home.needed) == (EVERYWHERE, True)
    assert scene.home.view().note.endswith("omview restore sim")
    assert len((await scene.cedar.request(ListCheckpoints())).found) == 1
    await scene.restore(scene.cedar)
    assert list(scene.running()) == ["birch"]


@pytest.mark.parametrize(
    ("how", "meta"), [(End(How.EXITED, 0), {}), (End(How.EXITED, 3), {}), (SHOT, {"cancelled": (9, 1.0)})]
)
async def test_a_job_that_exits_or_is_cancelled_leaves_no_checkpoints(scene, how, meta):
    await with_checkpoint(scene)
    await cut_short(scene, how, **meta)
    assert (scene.kept(), scene.home.needed) == ({}, False)


async def test_a_job_whose_shim_has_died_resumes_automatically(scene):
    await with_checkpoint(scene)
    await cut_short(scene, End(How.KILLED, -9, cause="pod"))
    assert (scene.home.state(), scene.home.ended.is_set()) == (JobState.LOST, False)
    scene.ash.supervisor.tick(scene.nodes.now)
    await until(scene.running)


async def test_the_checkpoints_of_an_ended_job_go_with_its_record(scene):
    await with_checkpoint(scene)
    await cut_short(scene, SHOT)
    scene.home.write_down(replace(scene.home.meta, ended=time.time() - KEPT_S - 1))
    scene.ash.supervisor.tick(scene.nodes.now)
    assert scene.home.needed
    await scene.nodes.rest()
    assert (scene.kept(), scene.home.needed, scene.home.status) == ({}, False, -9)


async def test_a_restart_puts_the_clock_back_to_the_checkpoint(scene):
    await with_checkpoint(scene, clock=RunTime(TimeLimit(50), ran_s=9))
    await scene.lose()
    scene.home.write_down(replace(scene.home.meta, clock=RunTime(TimeLimit(50), ran_s=70)))
    await scene.restore()
    assert scene.home.meta.clock == RunTime(TimeLimit(50), ran_s=9)


async def test_a_job_that_ran_out_of_time_gets_all_of_it_again_also_after_a_further_loss(scene):
    await with_checkpoint(scene, clock=RunTime(TimeLimit(50), ran_s=50))
    await cut_short(scene, End(How.EXITED, 0), ending=Ending("time", 0.0))
    assert "whole time limit again" in (await scene.restore()).text
    assert (scene.home.meta.clock.ran_s, scene.home.meta.ending) == (0, None)
    await scene.lose()
    await scene.restore()
    assert scene.home.meta.clock.ran_s == 0


async def test_a_job_that_is_ending_at_its_time_limit_gets_no_checkpoint(scene):
    await with_checkpoint(scene)

    async def time_is_up(_):
        scene.home.write_down(replace(scene.home.meta, ending=Ending("time", 0.0)))

    scene.pod.when_frozen = time_is_up
    assert "time limit meanwhile" in await refusal(scene.checkpoint())
    assert len(scene.protected.ledger.counted) == 1


async def test_a_restart_passes_over_drained_nodes(scene):
    await scene.lost_job()
    drain(scene.ash), drain(scene.birch)
    await scene.restore()
    assert list(scene.running()) == ["cedar"]


async def test_a_drained_node_must_be_named(scene):
    await scene.lost_job(scene.ash)
    for node in scene.nodes.all:
        drain(node)
    assert (await refusal(scene.restore())).endswith("omview undrain ash; or: omview restore sim --on ash")
    await scene.restore(on="ash")
    assert list(scene.running()) == ["ash"]
