"""What save, resume and suspend do and refuse; here without CRIU."""

import asyncio
from types import SimpleNamespace

import pytest

from omcore.checkpoints.recovery.files import open_files
from omcore.checkpoints.saved import gathering, memory_guard, restoring, suspension
from omcore.checkpoints.saved.memory_guard import MemoryGuard
from omcore.errors import NOT_RUNNING, CheckpointFailed, NotMovable
from omcore.handoff.records import How
from omcore.jobs.home.exit_messages import end_of_saved, end_of_suspended
from omcore.jobs.network_options import NetworkOptions
from omcore.moves.driver import retry
from omcore.protocol.requests import InspectSaved, Resume, ResumeFile, Save, Suspend
from omcore.types import Check, JobId, LoadSample, NodeSettings, Resources
from tests.checkpoints.in_memory import MEMORY, Migrator, refusal, scene_in
from tests.support.engines.in_memory import GIB, end

NOT_SAVED = "sim was not saved"


@pytest.fixture
async def scene(root):
    async with scene_in(root) as made:
        yield made


@pytest.fixture(autouse=True)
def _no_waiting(monkeypatch):
    async def at_once(context, condition, seconds):
        return condition()

    monkeypatch.setattr(gathering, "until", at_once)
    monkeypatch.setattr(retry, "PAUSE_S", 0)


def path_of(scene):
    return scene.nodes.root / "job.omview"


async def save(scene, path=None):
    return await scene.ash.request(Save(scene.job, str(path or path_of(scene)), keep_running=True, libraries=False))


async def resume(scene, node=None, **options):
    return await (node or scene.birch).request(ResumeFile(str(path_of(scene)), detach=True, **options))


async def suspended(scene, reason="by the user", **meta):
    """Start a job, and leave it as a suspension does."""
    await scene.start(**meta)
    await save(scene, scene.ash.suspensions.file_of(scene.job))
    await scene.ash.keeper.discard(scene.ash.jobs.copies[scene.job])
    await end(scene.home, end_of_suspended(reason))


async def test_a_saved_job_resumes_on_another_node_once(scene):
    await scene.start()
    assert (await save(scene)).memory_bytes == len(MEMORY)
    assert scene.running() == {"ash": MEMORY}
    assert (await scene.birch.request(InspectSaved(str(path_of(scene))))).command == ("./sim",)
    assert (await resume(scene, dry=True)).why_not == ""
    assert scene.birch.jobs.homes == {}
    assert scene.running((await resume(scene)).job) == {"birch": MEMORY}
    assert "was resumed already, on birch" in await refusal(resume(scene, scene.cedar))
    assert "was resumed already" in (await resume(scene, scene.cedar, dry=True)).why_not


async def test_a_job_that_still_runs_is_not_resumed_beside_itself(scene):
    await scene.start()
    await save(scene)
    assert await refusal(resume(scene, scene.ash)) == "sim has not ended, and would run twice. omview kill sim"


@pytest.mark.parametrize(
    ("state", "said"),
    [
        ({"settings": NodeSettings(drain=True)}, "birch is drained"),
        ({"sample": LoadSample(mem_total_bytes=1)}, "of memory, and birch has"),
    ],
)
async def test_a_node_without_room_resumes_nothing(scene, state, said):
    await scene.start()
    await save(scene)
    vars(scene.birch.context).update(state)
    assert said in await refusal(resume(scene))


async def test_another_machine_must_share_the_directories_that_the_job_writes_to(scene, monkeypatch):
    await scene.start()
    await save(scene)
    monkeypatch.setattr(restoring, "host_tag", lambda: "another")
    monkeypatch.setattr(open_files, "elsewhere", lambda volumes: "/data")
    assert (await refusal(resume(scene))).startswith("It writes to /data, which is not the same directory as on ash.")
    assert scene.running((await resume(scene, as_is=True)).job) == {"birch": MEMORY}


@pytest.mark.parametrize("path", ["job.omview", "/job\0.omview"])
async def test_a_path_must_be_absolute(scene, path):
    assert await refusal(scene.ash.request(InspectSaved(path))) == "The file's path must be absolute."


async def test_the_engine_for_all_users_opens_no_saved_job(scene):
    scene.ash.serve_all_users()
    assert "The engine for all users cannot" in await refusal(resume(scene, scene.ash))


async def test_a_save_does_not_replace_the_only_copy_of_another_job(scene):
    await scene.start()
    await save(scene)
    first = path_of(scene).read_bytes()
    await scene.start()
    assert "holds another job, which was never resumed" in await refusal(save(scene))
    assert path_of(scene).read_bytes() == first
    await resume(scene)
    await save(scene)
    assert path_of(scene).read_bytes() != first


async def test_a_save_replaces_only_another_save(scene):
    await scene.start()
    await save(scene)
    await save(scene)
    path_of(scene).write_text("a thesis")
    assert "exists, and is not a saved job" in await refusal(save(scene))
    assert path_of(scene).read_text() == "a thesis"


@pytest.mark.parametrize(
    ("meta", "said"),
    [
        ({"part_of": JobId("0" * 32)}, "it is only a part of a job."),
        ({"request": Resources(gpus=1)}, "GPU"),
        ({"ties": NetworkOptions("home")}, "its network (--net home) cannot be stored."),
    ],
)
async def test_some_jobs_cannot_be_saved(scene, meta, said):
    await scene.start(**meta)
    assert said in await refusal(save(scene))


@pytest.mark.parametrize(
    ("ending", "said"), [(end_of_suspended("by the user"), "sim is suspended."), (How.DROPPED, "sim has ended.")]
)
async def test_a_job_that_does_not_run_is_not_saved(scene, ending, said):
    await end(await scene.start(), ending)
    assert (await refusal(save(scene))).startswith(said)


async def test_a_job_must_come_home_first(scene):
    await scene.start(scene.birch)
    assert await refusal(save(scene)) == f"{NOT_SAVED}, because it must come home first. It cannot move."


async def part(scene, runner):
    return await scene.ash.new_job(runner, scene.pid, part_of=scene.job, deputy=7)


async def test_its_parts_must_come_home_too(scene):
    await scene.start()
    await part(scene, scene.birch)
    assert "must come home first" in await refusal(save(scene))


async def test_the_news_that_a_part_has_ended_elsewhere_is_waited_for(scene, monkeypatch):
    await scene.start()
    away = await part(scene, scene.birch)

    async def migrate(*_):
        raise NotMovable("The job does not run here.", code=NOT_RUNNING)

    async def with_late_news(context, condition, seconds):
        if not condition() and away.end is None and seconds > gathering.ENDING_S:
            await end(away, How.EXITED, status=0)
        return condition()

    monkeypatch.setattr(Migrator, "migrate", migrate)
    monkeypatch.setattr(gathering, "until", with_late_news)
    assert "one of its parts has ended" in await refusal(save(scene))


async def test_a_part_whose_output_the_job_has_not_read_is_waited_for(scene):
    await scene.start()
    await end(await part(scene, scene.ash), How.EXITED, status=0)
    assert "one of its parts has ended" in await refusal(save(scene))


async def test_a_part_that_ends_during_the_save_makes_it_worth_another_try(scene):
    await scene.start()
    ending = scene.ash.jobs.copies[(await part(scene, scene.ash)).id]

    async def die(images):
        ending.pods.clear()
        ending.machine.record = None
        raise CheckpointFailed("its process is gone")

    ending.pod.when_frozen = die
    assert "one of its parts has ended" in await refusal(save(scene))


def _rss(scene, size):
    scene.ash.preflight.rss_bytes = size


def _obstacle(scene):
    scene.ash.preflight.of_job = (Check.refusal("tcp_established", "it is connected"),)


def _thaws(scene):
    async def thaw(images):
        scene.pod.phase = "running"

    scene.pod.when_frozen = thaw


@pytest.mark.parametrize(
    ("change", "said"),
    [
        (lambda scene: setattr(scene.home, "launching", True), "it is moving, or being saved."),
        (_obstacle, "it is connected. To close its connections, add: --tcp close"),
        (lambda scene: scene.pod.kill(), "it does not run here any more."),
        (lambda scene: _rss(scene, 1 << 50), "free. Free some space there"),
        (
            lambda scene: setattr(scene.ash.context, "sample", LoadSample()),
            "is in memory, and too little of that is free",
        ),
        (
            lambda scene: scene.pod.relay.update(channels=[[3, "out", 1, 0, 0, b""]]),
            "its descriptor 3 leads to the command",
        ),
        (_thaws, "it did not stay frozen."),
    ],
)
async def test_a_save_that_is_refused_leaves_no_file_and_no_frozen_job(scene, change, said):
    await scene.start()
    change(scene)
    text = await refusal(save(scene))
    assert text.startswith(NOT_SAVED)
    assert said in text
    assert sorted(path.name for path in scene.nodes.root.iterdir()) == ["ash", "birch", "cedar"]
    assert (scene.pod.phase != "frozen", scene.home.saving) == (True, False)


async def test_a_job_with_a_lease_is_refused_before_it_is_frozen(scene, monkeypatch):
    await scene.start()
    monkeypatch.setattr(open_files, "leased", lambda root, private: "/data/db")
    assert "it has a lease on /data/db" in await refusal(save(scene))


async def test_a_job_that_holds_a_lock_is_not_suspended_unasked(scene):
    async def locks(images):
        (images / "filelocks.img").write_bytes(bytes(9))

    await scene.start()
    scene.pod.when_frozen = locks
    said = await refusal(scene.ash.suspensions.suspend(Suspend(scene.job, reason="for lack of memory")))
    assert said == "sim was not suspended: it holds a file lock, or has bytes in a named pipe."
    assert scene.running() == {"ash": MEMORY}


async def test_a_suspended_job_resumes_as_the_next_generation(scene):
    await suspended(scene)
    suspensions = scene.ash.suspensions
    assert await suspensions.resume(Resume(scene.job, dry=True)) == "sim can resume. Nothing was changed."
    assert scene.running() == {}
    assert (await suspensions.resume(Resume(scene.job))).startswith("sim has resumed on ash.")
    assert (scene.running(), scene.home.machine.book.generation) == ({"ash": MEMORY}, 1)
    assert (suspensions.file_of(scene.job).exists(), scene.ash.migrator.asked) == (False, [])
    assert (await refusal(suspensions.resume(Resume(scene.job)))).startswith("sim is not suspended.")


@pytest.mark.parametrize(
    ("on", "locked", "goes_to"),
    [("", False, ["birch"]), ("", True, []), ("home", False, []), ("cedar", False, ["cedar"])],
)
async def test_a_resumed_job_is_sent_to_the_chosen_or_the_best_node(scene, on, locked, goes_to):
    await suspended(scene, locked=locked)
    scene.ash.best = scene.birch
    said = await scene.ash.suspensions.resume(Resume(scene.job, on=on))
    assert [scene.ash.context.cluster.name(one.to) for one in scene.ash.migrator.asked] == goes_to
    assert ("It cannot move." in said) == (on == "cedar")


async def test_a_saved_job_is_resumed_by_its_file(scene):
    await end(await scene.start(), end_of_saved("/data/job.omview", ()))
    assert (await refusal(scene.ash.suspensions.resume(Resume(scene.job)))).endswith("omview resume /data/job.omview")


async def test_a_job_whose_frozen_copy_is_still_there_is_not_resumed(scene):
    await end(await scene.start(), end_of_suspended("by the user"))
    assert "is being suspended or resumed" in await refusal(scene.ash.suspensions.resume(Resume(scene.job)))


async def test_the_file_of_a_discarded_job_stays_until_the_journal_says_so(scene, monkeypatch):
    await suspended(scene)
    monkeypatch.setattr(suspension, "SETTLE_S", 0)
    monkeypatch.setattr(scene.home, "_sync", lambda sequence: asyncio.Event().wait())
    assert (await refusal(scene.ash.suspensions.discard(scene.job))).startswith("ash could not record the change.")
    assert scene.ash.suspensions.file_of(scene.job).exists()


async def guard_acts(scene, suspensions, free_bytes):
    scene.ash.context.sample = LoadSample(mem_total_bytes=8 * GIB, mem_used_bytes=8 * GIB - free_bytes)
    guard = MemoryGuard(scene.ash.jobs, suspensions)
    for _ in range(2):
        guard.tick(scene.nodes.now)
        scene.nodes.now += memory_guard.AMPLE_S
    await scene.nodes.rest()


@pytest.mark.parametrize("wanted", [True, False])
async def test_for_lack_of_memory_the_largest_job_that_is_not_locked_is_suspended(scene, monkeypatch, wanted):
    async def suspend(request):
        chosen.append(request.job)

    sizes = {(await scene.start(locked=size == 3)).id: size * GIB for size in (1, 2, 3)}
    monkeypatch.setattr(scene.ash.jobs.usage, "rss_bytes", sizes.get)
    scene.ash.configure(suspend_for_memory=wanted)
    chosen = []
    await guard_acts(scene, SimpleNamespace(suspend=suspend), free_bytes=0)
    assert [sizes[job] for job in chosen] == [2 * GIB] * wanted


async def test_a_job_that_was_suspended_for_memory_resumes_when_that_is_ample(scene):
    await suspended(scene, memory_guard.REASON)
    scene.ash.configure(suspend_for_memory=True)
    await guard_acts(scene, scene.ash.suspensions, free_bytes=GIB)
    assert scene.running() == {}
    await guard_acts(scene, scene.ash.suspensions, free_bytes=2 * GIB)
    assert scene.running() == {"ash": MEMORY}
