"""Whom a keeper obeys, what it hands out, and what it says about a checkpoint."""

import os

import pytest

from omcore.checkpoints.recovery import keeper
from omcore.checkpoints.recovery.archive import ARCHIVE
from omcore.checkpoints.recovery.owners import trusted
from omcore.checkpoints.recovery.store import NOTE
from omcore.protocol import messages
from omcore.protocol.requests import CONTROL, ListCheckpoints, Restore
from omcore.transfer import compression
from omcore.types import Actor, Check, LoadSample, replace
from tests.checkpoints.in_memory import refusal, scene_in

FIRST = (0, 1)


@pytest.fixture
async def scene(root):
    """A job runs on birch, and all nodes keep its first checkpoint."""
    async with scene_in(root) as made:
        await made.protect()
        await made.checkpoint()
        yield made


def news(by, status=None):
    """Keep nothing."""
    return messages.CheckpointNews(by, keep=(), last=FIRST, status=status)


def keep(scene, by=None, **manifest):
    entry = scene.ash.keeper.store.of(scene.job)[FIRST]
    return messages.KeepCheckpoint(by or scene.protected.by, replace(entry.manifest, **manifest), 0.0, scene.ash.id)


async def prospect(scene, **look):
    told = await scene.ash.ask(scene.cedar, messages.AskStandings(scene.job, look=messages.Look(**look)))
    (kept,) = told.jobs[0].kept
    return kept.prospect, kept.why_not


@pytest.mark.parametrize(("sender", "claim"), [("birch", {}), ("ash", {"token": bytes(16), "generation": 5})])
async def test_only_the_home_with_the_jobs_token_is_obeyed(scene, sender, claim):
    node, by = getattr(scene, sender), replace(scene.protected.by, **claim)
    await node.ask(scene.cedar, news(by, status=0))
    assert scene.kept()["cedar"] == [1]
    assert "has another home" in await refusal(node.ask(scene.cedar, keep(scene, by)))


async def test_no_checkpoint_of_an_ended_job_is_kept(scene):
    await scene.ash.ask(scene.cedar, news(scene.protected.by, status=0))
    assert "knows that the job has ended" in await refusal(scene.ash.ask(scene.cedar, keep(scene)))
    assert "cedar" not in scene.kept()


async def test_news_of_a_later_generation_kills_the_old_copy(scene):
    await scene.ash.ask(scene.birch, news(scene.protected.by))
    assert list(scene.running()) == ["birch"]
    await scene.cedar.ask(scene.birch, news(replace(scene.protected.by, generation=1)))
    assert (scene.running(), scene.pod.phase) == ({}, "ended")


async def test_news_is_not_acknowledged_while_an_unknown_copy_is_here(scene):
    scene.cedar.jobs.new_copy(scene.job)
    assert "not known yet which copy" in await refusal(scene.ash.ask(scene.cedar, news(scene.protected.by)))


async def test_a_keeper_limits_the_checkpoints_of_one_job(scene, monkeypatch):
    monkeypatch.setattr(keeper, "MOST_KEPT", 0)
    assert "too many checkpoints" in await refusal(scene.ash.ask(scene.cedar, keep(scene, serial=(0, 2))))


async def test_a_checkpoint_is_handed_out_only_for_the_jobs_token(scene):
    asked = messages.SendCheckpoint(replace(scene.protected.by, token=bytes(16)), FIRST)
    assert (await refusal(scene.birch.ask(scene.cedar, asked))).startswith("cedar does not keep that checkpoint.")


async def test_a_system_engine_hands_out_checkpoints_only_to_nodes_that_it_trusts(scene):
    asked = messages.SendCheckpoint(scene.protected.by, FIRST)
    scene.cedar.serve_all_users(root_peers=("1",))
    assert (await scene.ash.ask(scene.cedar, asked)).serial == FIRST
    assert (await refusal(scene.birch.ask(scene.cedar, asked))).startswith("cedar gives no checkpoints to birch.")
    scene.cedar.serve_all_users(homes=("2",), root_peers=())
    nodes = [node.id for node in scene.nodes.all]
    assert [trusted(scene.cedar.jobs, node, uid=1234) for node in nodes] == [False, True, True]
    assert [trusted(scene.cedar.jobs, node, uid=0) for node in nodes] == [False, False, True]


async def test_a_system_engine_restores_a_job_only_for_its_owner(scene):
    scene.ash.is_lost = True
    scene.cedar.serve_all_users()
    said = await refusal(scene.cedar.request(Restore(scene.job), uid=1234))
    assert said == "sim is a job of root, not yours. Ask its owner or root."


async def test_another_node_cannot_have_a_job_restored_on_one_that_may_not_host_it(scene, monkeypatch):
    scene.ash.serve_all_users()
    monkeypatch.setattr(scene.ash.jobs.permissions, "admit", lambda *_: None)
    asked = messages.CheckpointOrder(CONTROL.encode(Restore(scene.job, on="cedar")), Actor(0))
    assert (await refusal(scene.cedar.ask(scene.ash, asked))).startswith("cedar may not request a restore on cedar.")


async def test_a_sweep_leaves_checkpoints_whose_note_is_gone(scene):
    (scene.cedar.keeper.store.place(scene.job, FIRST).parent / NOTE).unlink()
    await scene.cedar.keeper.sweep()
    assert scene.kept()["cedar"] == [1]


async def test_an_archive_that_was_written_to_is_read_and_found_damaged(scene):
    path = scene.cedar.keeper.store.place(scene.job, FIRST) / ARCHIVE
    os.utime(path, (0, 2**32))
    assert await prospect(scene) == ("good", "")
    path.write_bytes(path.read_bytes()[:-1])
    assert await prospect(scene) == ("damaged", "the checkpoint is damaged")


async def test_a_missing_file_can_be_remedied_and_another_processor_cannot(scene):
    scene.cedar.preflight.of_node = (Check.refusal("file_missing", "/data is missing", "Use --files ship."),)
    assert await prospect(scene) == (
        "remediable",
        "/data is missing. Put it back as it was, then: omview restore sim --at 1",
    )
    scene.cedar.preflight.of_node = (Check.refusal("arch", "it has another processor"),)
    assert await prospect(scene) == ("refused", "it has another processor. Choose another node with --on")


async def test_memory_counts_only_once_the_job_is_lost(scene):
    scene.cedar.context.sample = LoadSample(mem_total_bytes=1)
    assert await prospect(scene, running=True) == ("good", "")
    assert (await prospect(scene))[1].startswith("too little memory.")


@pytest.mark.parametrize(
    ("manifest", "said"),
    [
        ({"zstd": True}, "its Python was built without zstd."),
        ({"zstd": False, "volumes": {"/local": "of birch"}}, "its files in /local are on a disk of birch."),
    ],
)
async def test_a_keeper_says_what_it_lacks(scene, monkeypatch, manifest, said):
    monkeypatch.setattr(compression, "known", lambda: False)
    store = scene.cedar.keeper.store
    entry = replace(store.of(scene.job)[FIRST], manifest=keep(scene, **manifest).manifest)
    store.add(entry)
    assert (await prospect(scene))[1].startswith(said)


async def test_the_listing_asks_for_no_remedy_while_a_node_can_restore_without(scene, monkeypatch):
    standing = keeper.Keeper._standing

    async def listed(*lacking):
        def told(self, *words):
            found = standing(self, *words)
            if not any(self is node.keeper for node in lacking):
                return found
            kept = tuple(replace(one, why_not="Put it back", prospect="remediable") for one in found.kept)
            return replace(found, kept=kept)

        monkeypatch.setattr(keeper.Keeper, "_standing", told)
        return (await scene.ash.request(ListCheckpoints())).found[0].why_not

    assert await listed(scene.cedar) == ""
    assert "Put it back" in await listed(scene.ash, scene.birch, scene.cedar)
