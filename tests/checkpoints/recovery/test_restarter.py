"""A lost job is restored only when no other copy can run; here without CRIU."""

import asyncio

import pytest

from omcore.checkpoints.recovery import restart
from omcore.checkpoints.recovery.archive import ARCHIVE
from omcore.checkpoints.recovery.store import Note
from omcore.errors import FILES_CHANGED, CopyDiffers, Refused
from omcore.handoff.records import How, first_record
from omcore.jobs.info import About
from omcore.protocol import messages
from omcore.protocol.codec import pack
from omcore.protocol.requests import Restore
from omcore.types import Check, replace
from omcore.types.leases import SILENCE
from tests.checkpoints.in_memory import MEMORY, refusal, scene_in
from tests.support.engines import in_memory
from tests.support.engines.in_memory import TOKEN, end
from tests.support.waiting import until

NO_FIT = (Check.refusal("arch", "it has another processor"),)


@pytest.fixture
async def scene(root):
    async with scene_in(root) as made:
        yield made


def change_entries(scene, **fields):
    for node in scene.nodes.all:
        for entry in tuple(node.keeper.store.of(scene.job).values()):
            node.keeper.store.add(replace(entry, **fields))


def prepare(scene):
    job = scene.protected
    return messages.PrepareRestart(job.by, (0, 1), job.about(), as_is=False, unasked=False)


@pytest.mark.parametrize(("number", "memory"), [(0, MEMORY + b"later"), (1, MEMORY)], ids=["newest", "first"])
async def test_a_job_resumes_with_the_memory_of_the_chosen_checkpoint(scene, number, memory):
    await scene.protect()
    await scene.checkpoint()
    scene.pod.memory += b"later"
    await scene.checkpoint()
    await scene.lose()
    assert (await scene.restore(number=number, dry=True)).text.startswith("sim will resume from checkpoint")
    assert scene.running() == {}
    assert (await scene.restore(scene.cedar, number=number)).text.startswith("sim has resumed on birch")
    assert (scene.running(), scene.home.end, scene.home.machine.book.generation) == ({"birch": memory}, None, 1)
    assert scene.cedar.jobs.homes == {}


async def test_a_lost_job_restarts_automatically_but_not_without_its_input(scene):
    await scene.lost_job()
    scene.home.terminal.taken = scene.home.terminal.typed = 5
    scene.ash.supervisor.tick(scene.nodes.now)
    await until(lambda: scene.protected.trouble)
    assert scene.protected.trouble.endswith("The input that it got since its checkpoint is gone")
    assert "without the input that it got since" in (await scene.restore()).text


async def test_a_running_job_is_not_restored(scene):
    await scene.protect()
    await scene.checkpoint()
    assert (await refusal(scene.restore())).startswith("sim runs on birch: only a lost job is restored.")


async def test_an_ended_job_is_not_restored(scene):
    await scene.lost_job()
    await end(scene.home, How.DROPPED)
    assert (await refusal(scene.restore())).startswith("sim has ended here")


async def test_two_restarts_do_not_run_at_once(scene):
    await scene.lost_job()
    both = (scene.ash.supervisor.restarter.restart(scene.protected, Restore(scene.job)) for _ in range(2))
    _, second = await asyncio.gather(*both, return_exceptions=True)
    assert (second.text, list(scene.running())) == ("sim is being restored already.", ["birch"])


async def test_a_silent_runner_must_be_confirmed_as_off(scene):
    await scene.protect()
    await scene.checkpoint()
    scene.birch.is_lost = True
    assert (await scene.restore(dry=True)).risk.startswith("Check that birch is off")
    assert (await refusal(scene.restore())).startswith("birch must answer first")
    await scene.restore(sure=True)
    assert (scene.home.runner, scene.home.machine.book.generation) == (scene.ash.id, restart.LEAP)
    scene.birch.is_lost = False
    await scene.protected.tell()
    assert list(scene.running()) == ["ash"]


async def test_a_revoked_lease_needs_no_confirmation(scene):
    await scene.protect()
    await scene.checkpoint()
    scene.birch.is_lost = True
    await end(scene.home, cause=SILENCE)
    assert (await scene.restore()).risk == ""


async def test_a_job_of_which_a_node_holds_a_copy_is_not_restored(scene):
    await scene.lost_job()
    scene.cedar.run(first_record(scene.job, scene.ash.id, TOKEN))
    assert (await refusal(scene.restore())).startswith("cedar holds a copy of sim.")
    assert (await refusal(scene.ash.ask(scene.cedar, prepare(scene)))).startswith("cedar holds a copy of it.")


async def test_an_exit_that_only_the_runner_knows_of_ends_the_job(scene):
    await scene.lost_job()
    scene.birch.keeper.write(scene.job, Note(TOKEN, 0, scene.ash.id, status=3))
    assert (await refusal(scene.restore())).startswith("sim has ended, and cannot be restored.")
    assert scene.home.status == 3


async def test_a_home_gives_way_to_a_later_one(scene):
    await scene.lost_job()
    scene.cedar.keeper.write(scene.job, Note(TOKEN, 20, scene.cedar.id))
    assert (await refusal(scene.restore())).startswith("cedar has taken sim over.")
    assert scene.home.end.how is How.SUPERSEDED


async def test_a_home_that_hears_of_a_later_one_tells_keepers_nothing_more(scene):
    await scene.lost_job()
    scene.cedar.keeper.write(scene.job, Note(TOKEN, 20, scene.cedar.id))
    scene.protected.write(replace(scene.protected.ledger, last=2))
    await scene.protected.tell()
    await scene.nodes.rest()
    await scene.protected.tell()
    assert (scene.home.end.how, scene.birch.keeper.store.note(scene.job).status) == (How.SUPERSEDED, None)
    assert list(scene.kept()) == ["ash", "birch", "cedar"]


async def test_the_next_node_is_tried_if_the_runner_cannot_restore_it(scene):
    await scene.lost_job()
    scene.birch.supervisor.restorer.closed = True
    assert (await refusal(scene.restore(on="birch"))).startswith("birch is going down.")
    await scene.restore()
    assert list(scene.running()) == ["ash"]


async def test_changed_files_stop_the_search_for_a_node(scene):
    await scene.lost_job()
    scene.lose_undo_log()
    (scene.work / "result").write_text("later")
    scene.ash.handlers.nodes[messages.PrepareRestart] = lambda *_: pytest.fail("its /tmp would not show the change")
    assert "result has been made since the checkpoint" in await refusal(scene.restore())
    assert "Removed: result." in (await scene.restore(put_back=True)).text


async def test_another_nodes_files_do_not_stop_the_search(scene):
    await scene.lost_job()
    scene.lose_undo_log()
    (scene.work / "result").write_text("later")
    with pytest.raises(Refused) as refused:
        await scene.restore(on="cedar")
    assert refused.value.code != FILES_CHANGED


async def test_a_dry_run_refuses_only_if_every_candidate_does(scene):
    await scene.lost_job()
    for node in scene.nodes.all:
        assert (await scene.restore(dry=True)).text.startswith("sim will resume")
        node.preflight.of_node = NO_FIT
    assert (await refusal(scene.restore(dry=True))).startswith("It cannot be restored on birch: it has another")


async def test_no_node_is_needed_for_a_dry_run(scene):
    await scene.protect(locked=True)
    await scene.checkpoint()
    scene.birch.is_lost = True
    assert (await scene.restore(dry=True)).text.startswith("sim will resume")
    assert (await refusal(scene.restore(sure=True))).startswith("No node on which it may run is responding.")


async def test_a_named_node_must_answer_and_be_trusted(scene):
    scene.cedar.cut_off = {scene.ash.id}
    await scene.lost_job()
    assert await refusal(scene.restore(on="cedar")) == "cedar does not answer. See: omview nodes"
    scene.ash.serve_all_users()
    assert (await refusal(scene.restore(on="cedar"))).startswith("ash gives no checkpoints to cedar.")
    assert scene.cedar.id not in scene.protected.ledger.keepers


async def test_a_damaged_archive_is_replaced_by_that_of_another_keeper(scene):
    await scene.lost_job()
    (scene.birch.keeper.store.place(scene.job, (0, 1)) / ARCHIVE).write_bytes(b"damaged")
    await scene.restore()
    assert scene.running() == {"birch": MEMORY}
    assert "Checkpoint 1 is damaged on birch." in scene.ash.events()


async def test_a_job_that_reappears_during_the_preparation_is_not_restored(scene):
    await scene.lost_job()
    prepared = scene.birch.handlers.nodes[messages.PrepareRestart]

    async def meanwhile(*asked):
        scene.home.reopen(replace(scene.home.machine.book, end=None))
        return await prepared(*asked)

    scene.birch.handlers.nodes[messages.PrepareRestart] = meanwhile
    assert (await refusal(scene.restore())).startswith("sim is not lost any more.")
    assert scene.running() == {}


async def test_a_restart_that_is_not_on_the_homes_disk_does_not_begin(scene, monkeypatch):
    await scene.lost_job()
    monkeypatch.setattr(restart, "DISK_S", 0)
    monkeypatch.setattr(restart, "ASK_S", 0)
    monkeypatch.setattr(scene.home, "_sync", lambda sequence: asyncio.Event().wait())
    assert (await refusal(scene.restore())).startswith("ash could not record the restart.")
    assert scene.running() == {}


async def test_a_failed_restart_takes_its_files_back_and_shows_in_the_listing(scene, monkeypatch):
    async def differs(*_, **__):
        raise CopyDiffers("A timer differs.")

    await scene.lost_job()
    scene.lose_undo_log()
    (scene.work / "result").write_text("later")
    monkeypatch.setattr(in_memory.Pod, "restore", differs)
    monkeypatch.setattr(restart, "ASK_S", 0)
    assert (await refusal(scene.restore(put_back=True))).endswith("omview restore sim --at 1 --as-is --put-back")
    assert (scene.work / "result").read_text() == "later"
    told = await scene.ash.ask(scene.birch, messages.AskStandings(scene.job, look=messages.Look(as_is=True)))
    assert told.jobs[0].kept[0].why_not.startswith("the last restart failed: A timer differs.")


async def test_a_prepared_restart_is_begun_only_by_its_home_and_only_once(scene):
    await scene.lost_job()
    session = (await scene.ash.ask(scene.birch, prepare(scene))).text
    now = messages.RestartNow(replace(scene.protected.by, generation=1), session, before=(), unproven=False)
    assert "no longer waits" in await refusal(scene.cedar.ask(scene.birch, now))
    assert "no longer waits" in await refusal(scene.ash.ask(scene.birch, replace(now, session="unknown")))
    assert "no longer waits" in await refusal(scene.ash.ask(scene.cedar, now))
    await scene.ash.ask(scene.birch, now)
    pod = scene.birch.jobs.running_pod(scene.job)
    assert await scene.ash.ask(scene.birch, now) == messages.Said("")
    assert scene.birch.jobs.running_pod(scene.job) is pod is not None


# -- the home is lost too


async def lose_home(scene):
    await scene.protect(scene.ash)
    await scene.checkpoint()
    scene.ash.is_lost = True


async def test_a_keeper_becomes_the_home_once_the_user_confirms_that_the_old_one_is_off(scene):
    await lose_home(scene)
    assert (await scene.restore(scene.cedar, dry=True)).risk.startswith("Check that ash is off")
    assert (await refusal(scene.restore(scene.cedar))).startswith("The home of sim does not answer.")
    assert scene.cedar.jobs.homes == {}
    await scene.restore(scene.cedar, sure=True)
    assert scene.cedar.jobs.homes[scene.job].runner == scene.cedar.id
    assert scene.running()["cedar"] == MEMORY


def _exited(scene):
    scene.birch.keeper.write(scene.job, Note(TOKEN, 0, scene.ash.id, status=0))


def _without_checkpoints(scene):
    (entry,) = scene.cedar.keeper.store.of(scene.job).values()
    change_entries(scene, manifest=replace(entry.manifest, about=pack(About("sim"))))


@pytest.mark.parametrize(
    ("change", "said"),
    [
        (lambda scene: scene.cedar.keeper.claiming.add(scene.job), "It is being restored already."),
        (lambda scene: scene.birch.keeper.claiming.add(scene.job), "sim is not lost: birch has it."),
        (lambda scene: scene.cedar.keeper.store.entries.clear(), "cedar keeps no checkpoint of that job."),
        (lambda scene: change_entries(scene, why_not="no GPU"), "No node with its checkpoint can run sim: no GPU."),
        (lambda scene: scene.ash.jobs.copies.clear() or setattr(scene.ash, "is_lost", False), "Its home ash answers."),
        (_exited, "sim has ended, and cannot be restored."),
        (_without_checkpoints, "That checkpoint's job does not have checkpoints enabled."),
    ],
)
async def test_a_keeper_does_not_become_the_home(scene, change, said):
    await lose_home(scene)
    change(scene)
    assert (await refusal(scene.cedar.supervisor.heir.inherit(Restore(scene.job, sure=True)))).startswith(said)
    assert scene.cedar.jobs.homes == {}
