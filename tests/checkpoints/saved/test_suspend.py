"""`suspend` and `resume JOB`."""

import asyncio
import signal

import psutil
import pytest

from omcore.checkpoints.recovery.files.file_plan import Planner
from omcore.checkpoints.saved.suspension import Suspensions
from omcore.errors import NotMovable, OmError, Refused
from omcore.jobs.home.home_job import HomeJob
from omcore.protocol.requests import Resume, SendSignal, Suspend
from omcore.types import replace
from tests.support.engines.kit import ended, pair
from tests.support.recoverykit import Job
from tests.support.savedkit import resume, start
from tests.support.waiting import until

pytestmark = pytest.mark.criu


def file_of(job):
    return job.at.node.jobs.suspensions.file_of(job.id)


async def test_a_suspended_job_has_no_process_and_its_terminal_waits(ash, work):
    job = await start(ash, work, "n = 41")
    for _ in range(2):
        pid = ash.node.jobs.copies[job.id].root_pid()
        await ash.client.suspend(Suspend(job.id))
        assert not psutil.pid_exists(pid)
        (view,) = (await ash.client.snapshot()).jobs
        assert (view.state_word, view.status, view.rss_bytes) == ("suspended", None, None)
        job.type("(n := n + 1)")
        await ash.client.resume(Resume(job.id))
    job.type("sys.exit(7)")
    assert await ended(job.stream) == 7
    assert job.lines == ["ready", "42", "43"]
    assert not file_of(job).exists()


async def test_a_job_that_could_not_resume_keeps_running(ash, work, monkeypatch):
    def refuse(*_):
        raise Refused("Its file is in the way.", "Move it away.")

    job = await start(ash, work, "n = 41")
    monkeypatch.setattr(Planner, "plan", refuse)
    with pytest.raises(NotMovable, match="sim was not suspended, because it could not resume: Its file is in the way"):
        await ash.client.suspend(Suspend(job.id))
    assert await job.do("n") == "41"
    assert not file_of(job).exists()


async def test_it_survives_a_reboot_and_is_not_forgotten(ash, work):
    job = await start(ash, work, "n = 41")
    await job.do("(n := n + 1)")
    await ash.client.suspend(Suspend(job.id))
    job.home.write_down(replace(job.home.meta, ended=1.0))
    await ash.reboot()
    await ash.client.resume(Resume(job.id))
    await ash.revive()
    await job.do("n + 1")
    assert job.lines == ["ready", "42", "43"]


@pytest.mark.parametrize("resumes", [True, False], ids=["resume", "kill"])
async def test_a_request_waits_for_a_new_engine_to_sync_the_journal(ash, work, monkeypatch, resumes):
    job = await start(ash, work, "n = 41")
    await ash.client.suspend(Suspend(job.id))
    asked, sync, find = asyncio.Event(), HomeJob._sync, Suspensions._suspended

    async def sync_once_asked(home, sequence):
        await asked.wait()
        await sync(home, sequence)

    monkeypatch.setattr(HomeJob, "_sync", sync_once_asked)
    monkeypatch.setattr(Suspensions, "_suspended", lambda *given: asked.set() or find(*given))
    await ash.reboot()
    if resumes:
        await ash.client.resume(Resume(job.id))
        assert await job.do("n + 1") == "42"
    else:
        await ash.client.signal(job.id, signal.SIGKILL)
        assert (job.home.status, file_of(job).exists()) == (-signal.SIGKILL, False)


async def test_another_node_suspends_its_guest_and_gets_it_back(ash, birch, work):
    await pair(ash, birch)
    job = await start(ash, work, "n = 41", on="birch")
    await birch.until(lambda view: view.jobs)
    await birch.client.suspend(Suspend(job.id))
    await birch.until(lambda view: view.jobs[0].suspended)
    with pytest.raises(NotMovable, match="is suspended"):
        await birch.client.migrate(job.id, "birch")
    await ash.client.set_job(job.id, ("not", "ash"))
    assert "has resumed on birch" in await birch.client.resume(Resume(job.id))
    assert await job.do("n + 1") == "42"


async def test_only_sigkill_discards_it(ash, work):
    job = await start(ash, work)
    await ash.client.suspend(Suspend(job.id))
    job.stream.send(SendSignal(signal.SIGHUP))
    assert await ended(job.stream) == -signal.SIGHUP
    with pytest.raises(Refused, match="is suspended"):
        await ash.client.signal(job.id, signal.SIGTERM)
    await ash.client.resume(Resume(job.id))
    assert await job.do("1 + 1") == "2"
    await ash.client.suspend(Suspend(job.id))
    await ash.client.signal(job.id, signal.SIGKILL)
    await until(job.home.ended.is_set)
    assert (job.home.status, file_of(job).exists()) == (-signal.SIGKILL, False)


async def test_of_two_requests_at_once_one_is_refused(ash, work):
    job = await start(ash, work)
    for ask, wish in ((ash.client.suspend, Suspend(job.id)), (ash.client.resume, Resume(job.id))):
        answers = await asyncio.gather(ask(wish), ask(wish), return_exceptions=True)
        assert sorted(isinstance(one, OmError) for one in answers) == [False, True]
    assert await job.do("1 + 1") == "2"


async def test_a_job_with_checkpoints_gets_new_ones_afterwards(ash, work):
    job = await Job.start(ash, work, "n = 41")
    await job.checkpoint()
    await job.do("(n := n + 1)")
    await ash.client.suspend(Suspend(job.id))
    await ash.client.resume(Resume(job.id))
    await until(lambda: len(job.protected.ledger.counted) == 2 and not job.protected.taking)
    await ash.reboot()
    await job.back(2)
    assert await job.do("n") == "42"


async def test_a_power_failure_while_it_resumes_leaves_its_file(ash, work, monkeypatch):
    job = await start(ash, work, "n = 41")
    await ash.client.suspend(Suspend(job.id))
    with monkeypatch.context() as patch:
        patch.setattr("omcore.jobs.runner.local_copy.LocalCopy.run_restored", lambda *_: asyncio.Event().wait())
        resuming = asyncio.create_task(ash.client.resume(Resume(job.id)))
        await until(lambda: job.home.end is None and job.home.durable)
        resuming.cancel()
        await ash.reboot()
    await job.lost()
    (told,) = (event.text for event in (await ash.client.snapshot()).events if "omview resume" in event.text)
    assert await (await resume(ash, told.split()[-1])).do("n + 1") == "42"


async def test_lack_of_memory_suspends_the_least_urgent_job_until_it_fits(ash, work, monkeypatch):
    for name in ("SHORT_S", "AMPLE_S", "WORTHWHILE"):
        monkeypatch.setattr(f"omcore.checkpoints.saved.memory_guard.{name}", 0)
    monkeypatch.setattr(
        "omcore.checkpoints.saved.saving.is_tmpfs", lambda _: False
    )  # the tests keep the state in memory
    ash.config = replace(ash.config, suspend_for_memory=True)
    await ash.again()
    urgent = await start(ash, work, "data = os.urandom(20 << 20)", "urgent", wishes=("priority", "1"))
    job = await start(ash, work, "n = 41")
    monkeypatch.setattr(ash.node.jobs.jobs.host, "active_cache", lambda: 0)
    total = ash.node.context.sample.mem_total_bytes
    monkeypatch.setattr(ash.node.jobs.jobs, "room", lambda: total // 10 if job.home.suspended else 0)
    await until(lambda: job.home.suspended == "for lack of memory")
    assert await urgent.do("1 + 1") == "2"
    monkeypatch.setattr(ash.node.jobs.jobs, "room", lambda: total)
    await until(lambda: job.runs_on(ash))
    assert await job.do("n + 1") == "42"


async def test_what_others_wrote_meanwhile_is_not_undone(ash, work):
    job = await start(ash, work, "log, table = open('log', 'ab', 0), open('table', 'wb', 0)")
    await job.do("log.write(b'a'), table.write(b'a')")
    await ash.client.suspend(Suspend(job.id))
    for name in ("log", "table"):
        (work / name).write_text("ab")
    with pytest.raises(Refused, match="Another program has changed .*table"):
        await ash.client.resume(Resume(job.id))
    assert (work / "table").read_text() == "ab"
    (work / "table").write_text("a")
    await ash.client.resume(Resume(job.id))
    await job.do("log.write(b'c')")
    assert (work / "log").read_text() == "abc"


@pytest.mark.long
@pytest.mark.parametrize(("more", "words"), [("__import__('fcntl').flock(file, 2)", "file lock"), ("", "table too")])
async def test_a_job_that_shares_a_file_is_not_suspended_automatically(ash, work, more, words):
    job = await start(ash, work, f"file = open('table', 'w'); {more}")
    await start(ash, work, "file = open('table', 'w')", name="other")
    with pytest.raises(OmError, match=words):
        await ash.client.suspend(Suspend(job.id, reason="until there is room"))
    assert await job.do("6 * 7") == "42"
