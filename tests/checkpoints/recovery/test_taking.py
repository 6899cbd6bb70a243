"""A checkpoint is taken on the runner and spread to keepers; here without CRIU."""

import asyncio
import os

import pytest

from omcore.checkpoints.recovery import orders, saving, slow_requests, taking
from omcore.common.file_server import Stalled
from omcore.handoff.records import End, How
from omcore.preflight.job_facts import ComparedFile
from omcore.protocol import messages, requests
from omcore.protocol.codec import pack
from omcore.protocol.requests import CONTROL, Checkpoint, ListCheckpoints
from omcore.types import Check, CheckpointPolicy, JobId, replace
from tests.checkpoints.in_memory import NEEDS, refusal, scene_in
from tests.support.engines.in_memory import end


@pytest.fixture
async def scene(root):
    async with scene_in(root) as made:
        yield made


@pytest.fixture(autouse=True)
def _no_waiting(monkeypatch):
    monkeypatch.setattr(orders, "ASK_S", 0)


def order(scene, number=1):
    return messages.TakeCheckpoint(scene.protected.by, number, scene.protected.about(), zstd=False)


async def test_checkpoints_reach_three_nodes_and_only_the_newest_stay(scene):
    await scene.protect()
    assert (await scene.checkpoint()).endswith("kept on ash, birch, cedar.")
    assert "of changes" in await scene.checkpoint()
    await scene.cedar.request(Checkpoint(scene.job))
    assert scene.kept() == {"ash": [2, 3], "birch": [2, 3], "cedar": [2, 3]}
    assert scene.pod.phase == "running"
    assert [one.input for one in scene.protected.ledger.counted] == [None, None]
    listed = (await scene.cedar.request(ListCheckpoints())).found
    assert {one.number: one.goes_on for one in listed} == dict.fromkeys((2, 3), ("ash", "birch", "cedar"))


@pytest.mark.parametrize(("walking_looks", "looks"), [(0, 1), (2, 3), (100, 4)])
async def test_a_checkpoint_waits_a_moment_for_the_end_of_a_walk(scene, monkeypatch, walking_looks, looks):
    await scene.protect(scene.ash)
    examine, phases = scene.ash.preflight.examine, []
    walk = pack(replace(NEEDS, compared=(ComparedFile("rm 7", "/tmp/tree", 1, 2, passing=True),)))

    async def examine_slowly(question, asker):
        phases.append(scene.pod.phase)
        scene.nodes.now += saving.WALK_S / 4
        examined = await examine(question, asker)
        return replace(examined, needs=walk) if len(phases) <= walking_looks else examined

    monkeypatch.setattr(saving, "WALK_LOOK_S", 0)
    monkeypatch.setattr(scene.ash.preflight, "examine", examine_slowly)
    assert "was frozen" in await scene.checkpoint()
    assert phases == ["running"] * looks


async def test_a_checkpoint_is_taken_when_it_is_due(scene):
    await scene.protect()
    for seconds, kept in ((1, {}), (600, {"ash": [1], "birch": [1], "cedar": [1]})):
        scene.nodes.now += seconds
        scene.ash.supervisor.tick(scene.nodes.now)
        await scene.nodes.rest()
        assert scene.kept() == kept
        assert not scene.home.ended.is_set()
    assert scene.protected.trouble == ""


async def test_a_node_that_could_not_restore_a_job_does_not_keep_it(scene):
    await scene.protect(scene.ash)
    scene.birch.preflight.of_node = (Check.refusal("arch", "it has another processor"),)
    scene.cedar.is_lost = True
    assert (await scene.checkpoint()).endswith("It cannot be restored on birch: it has another processor.")
    assert scene.kept() == {"ash": [1]}


async def test_a_job_without_checkpoints_is_told_how_to_get_them(scene):
    await scene.start()
    assert (
        await refusal(scene.checkpoint()) == "sim has no checkpoints. To give it some: omview job sim --checkpoint 10m"
    )


@pytest.mark.parametrize(("state", "said"), [("saving", "sim is moving."), ("launching", "sim is not responding.")])
async def test_no_checkpoint_is_taken_of_a_job_that_is_busy(scene, state, said):
    await scene.protect()
    setattr(scene.home, state, True)
    assert (await refusal(scene.checkpoint())).startswith(said)


async def test_no_checkpoint_is_taken_of_a_lost_job(scene):
    await scene.lost_job()
    assert (await refusal(scene.checkpoint())).startswith("sim is lost.")
    assert scene.protected.remark.endswith("ago: omview restore sim")


async def test_an_obstacle_leaves_the_job_running_and_shows_in_its_listing(scene):
    await scene.protect()
    scene.birch.preflight.of_job = (Check.refusal("gpu", "It uses a GPU"),)
    assert await refusal(scene.checkpoint()) == "It uses a GPU."
    assert (scene.kept(), scene.pod.phase) == ({}, "running")
    assert scene.protected.remark == "no new checkpoint: It uses a GPU"


async def test_an_image_of_a_job_that_ran_too_early_is_not_kept(scene):
    async def resume(images):
        scene.pod.phase = "running"

    await scene.protect()
    scene.pod.when_frozen = resume
    assert "resumed it too early" in await refusal(scene.checkpoint())
    assert scene.kept() == {}


async def test_the_end_of_a_job_cancels_its_checkpoint(scene, caplog):
    await scene.protect()
    scene.birch.handlers.nodes[messages.TakeCheckpoint] = lambda *_: scene.protected.ended() or asyncio.Event().wait()
    assert (await refusal(scene.checkpoint())).startswith("sim has ended or was lost meanwhile.")
    assert caplog.text == ""


async def test_a_runner_that_does_not_answer_is_not_recorded_as_a_keeper(scene, monkeypatch):
    await scene.protect()
    scene.birch.cut_off = {scene.ash.id}
    assert (await refusal(scene.checkpoint())).startswith("birch does not answer")
    assert scene.protected.ledger.keepers == frozenset()
    monkeypatch.setattr(taking, "stalled", lambda: True)
    assert Stalled().strerror in await refusal(scene.checkpoint())


async def test_a_long_question_ends_when_its_node_is_lost(scene, monkeypatch):
    async def go_down(*_):
        scene.birch.is_lost = True
        await asyncio.Event().wait()

    monkeypatch.setattr(slow_requests, "ASK_S", 0.001)
    await scene.protect()
    scene.birch.handlers.nodes[messages.TakeCheckpoint] = go_down
    assert (await refusal(scene.checkpoint())).startswith("birch is not responding.")


async def test_a_home_takes_only_the_checkpoint_that_it_asked_for(scene):
    await scene.protect()
    other = await scene.ash.ask(scene.birch, order(scene, 7))
    scene.birch.handlers.nodes[messages.TakeCheckpoint] = lambda *_: other
    assert await refusal(scene.checkpoint()) == "birch answers with another checkpoint."


async def test_a_repeated_order_gets_the_same_checkpoint(scene):
    await scene.protect()
    assert await scene.ash.ask(scene.birch, order(scene)) == await scene.ash.ask(scene.birch, order(scene))


async def test_only_its_home_has_a_job_frozen(scene):
    await scene.protect()
    assert (await refusal(scene.cedar.ask(scene.birch, order(scene)))).startswith("It does not run on birch just now.")


async def test_a_system_engine_takes_no_checkpoint_in_the_name_of_another_user(scene):
    await scene.protect(uid=1234)
    scene.birch.serve_all_users()
    assert "names another owner" in await refusal(scene.ash.ask(scene.birch, order(scene)))


@pytest.mark.parametrize("own_group", [True, False])
async def test_the_pods_own_directory_takes_the_images_only_if_it_has_the_owners_group(scene, monkeypatch, own_group):
    async def quick_images():
        return os.open(scene.work, os.O_DIRECTORY)

    await scene.protect()
    scene.pod.quick_images = quick_images
    monkeypatch.setattr(os, "getegid", lambda: scene.work.stat().st_gid + (not own_group))
    fd = await saving._quick_images(scene.pod, scene.birch.jobs.permissions.as_user(None))
    assert (fd >= 0) == own_group
    if own_group:
        os.close(fd)


@pytest.mark.parametrize(
    ("job", "said"), [("../x", "There is no such job."), ("0" * 32, "No node that answers knows that job.")]
)
async def test_an_unknown_job_is_named_as_such(scene, job, said):
    assert (await refusal(scene.ash.request(Checkpoint(JobId(job))))).startswith(said)


async def test_a_request_is_not_passed_on_to_a_home_that_does_not_answer(scene):
    await scene.protect()
    scene.ash.is_lost = True
    assert (await refusal(scene.cedar.request(Checkpoint(scene.job)))).startswith("Its home ash does not answer.")


async def test_a_node_passes_on_only_requests_about_checkpoints(scene):
    other = messages.CheckpointOrder(CONTROL.encode(requests.Suspend(JobId("0" * 32))))
    assert await refusal(scene.birch.ask(scene.ash, other)) == "that is not a request about checkpoints"


async def test_the_checkpoints_of_an_ended_job_are_not_restored_by_a_keeper_that_was_away(scene):
    await scene.protect()
    await scene.checkpoint()
    scene.cedar.is_lost = True
    await end(scene.home, How.EXITED, status=0)
    await scene.protected.tell()
    scene.cedar.is_lost = False
    assert scene.kept() == {"cedar": [1]}
    assert (await refusal(scene.restore(scene.cedar))).startswith("That job has ended, and cannot be restored.")
    await scene.cedar.keeper.sweep()
    assert scene.kept() == {}


@pytest.mark.parametrize(("ending", "status"), [(End(How.EXITED, 3), 3), (End(How.LOST), None), (None, None)])
async def test_a_runner_stores_an_exit_that_the_home_has_not_heard_of(scene, ending, status):
    await scene.protect()
    await scene.checkpoint()
    machine = scene.birch.jobs.copies[scene.job].machine
    machine.record = replace(machine.record, end=ending)
    scene.birch.supervisor.tick(scene.nodes.now)
    assert scene.birch.keeper.store.note(scene.job).status == status
    assert bool((await scene.cedar.request(ListCheckpoints())).found) == (status is None)


async def test_a_changed_interval_applies_at_once(scene):
    await scene.protect()
    scene.home.meta = replace(scene.home.meta, checkpoints=CheckpointPolicy(5.0))
    assert scene.ash.supervisor.of(scene.home) is scene.protected
    assert scene.protected.due == scene.nodes.now + 5


async def test_a_job_restarts_for_silence_only_if_another_node_could_resume_it(scene):
    await scene.protect()
    why = scene.ash.supervisor.why_no_restart
    assert await why(scene.home) == "it has no checkpoint yet"
    await scene.checkpoint()
    assert await why(scene.home) == ""
    store = scene.ash.keeper.store
    (entry,) = store.of(scene.job).values()
    store.add(replace(entry, manifest=replace(entry.manifest, working={"/local": "of birch"})))
    assert await why(scene.home) == "it works on a disk of that node"
    store.add(replace(entry, why_not="too little memory"))
    scene.cedar.is_lost = True
    assert await why(scene.home) == "no other node could resume it from its checkpoint"
