"""A lost job goes on from its checkpoint: by itself on proof, else on a word, and never twice."""

from __future__ import annotations

import os
import signal
import sys
from pathlib import Path

import pytest

from omcore.errors import PeerUnreachable, Refused, UsageError
from omcore.handoff.records import How
from omcore.types import CheckpointPolicy, JobState, replace
from tests.support.engines.faults import Reader
from tests.support.engines.kit import Engine, meet, spec
from tests.support.recoverykit import Job, power_off
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.criu]


@pytest.mark.smoke
async def test_after_its_node_rebooted_it_goes_on_at_the_same_terminal_with_the_same_input(
    ash: Engine, birch: Engine, work: Path
) -> None:
    await meet(ash, birch)
    setup = "import signal; got = []; signal.signal(10, lambda *_: got.append(1))"
    job = await Job.start(ash, work, setup, on="birch")
    reader = Reader(job.stream)
    await job.do("'before'")
    await job.checkpoint()
    await ash.client.send_signal(job.id, signal.SIGUSR1)
    for _ in range(12):  # more than a window
        await job.do(f"len('{'x' * 60_000}')")
    assert await job.do("got") == "[1]"
    await birch.reboot()
    await job.back()
    await until(lambda: job.lines[-1] == "[]")
    assert (await ash.client.migrate(job.id, "home")).ok
    await ash.client.send_signal(job.id, signal.SIGTERM)
    assert (await reader.ended()).status == -signal.SIGTERM
    assert reader.text.decode().split() == ["ready", "before", *["60000"] * 12, "[]"]
    assert any("sim has resumed on birch from checkpoint 1" in notice for notice in reader.notices)


@pytest.mark.long
async def test_home_restarts_its_own_job_three_times_and_then_asks(ash: Engine, work: Path) -> None:
    job = await Job.start(ash, work)
    await job.checkpoint()
    for generation in (1, 2, 3):
        await job.do("'lost work'")
        await ash.reboot()
        await job.back(generation)
        assert job.lines == ["ready"]
    await ash.reboot()
    await until(job.home.ended.is_set)
    assert "restarted 3 times" in job.home.view().note
    assert job.home.needed
    assert "given up" in await ash.client.resolve(job.id, "drop")
    await until(lambda: job.home.view().end == "dropped")
    assert await ash.client.checkpoints() == ()
    with pytest.raises(UsageError, match="has ended"):
        await job.restore(sure=True)


async def test_an_orderly_shutdown_loses_nothing(ash: Engine, work: Path) -> None:
    job = await Job.start(ash, work, "steps = []")
    await job.do("steps.append(1)")
    await ash.node.drain.end_all()
    assert job.runs_on(ash) == []
    await ash.reboot()
    await job.back()
    assert await job.do("steps") == "[1]"


async def test_an_older_checkpoint_replaces_the_later_ones(ash: Engine, work: Path) -> None:
    job = await Job.start(ash, work, "steps = []", restart="ask")
    await job.checkpoint()
    await job.do("steps.append(1)")
    await job.checkpoint()
    await ash.reboot()
    await until(job.home.ended.is_set)
    await job.restore(number=1)
    assert await job.do("steps") == "[]"
    await job.checkpoint()
    assert [one.number for one in await ash.client.checkpoints()] == [3, 1]


@pytest.mark.long
async def test_silence_needs_a_word_and_a_wrong_word_is_mended(ash: Engine, birch: Engine, work: Path) -> None:
    await meet(ash, birch)
    job = await Job.start(ash, work, "log = open('log', 'ab', 0)", on="birch")
    await job.checkpoint()
    old = Path(f"/proc/{birch.node.jobs.copies[job.id].root_pid()}")
    await birch.client.close()
    await birch.node.close()  # the job runs on
    try:
        await until(lambda: job.home.state() is JobState.DOUBT)
        assert "birch is off" in (await job.restore(dry=True)).risk
        with pytest.raises(PeerUnreachable, match="birch must answer first"):
            await job.restore()
        assert "has resumed on ash" in (await job.restore(sure=True)).text
        await until(old.exists)
    finally:
        await birch.reopen()
    await until(lambda: not old.exists() and job.id not in birch.node.jobs.copies)
    assert (await ash.client.migrate(job.id, "birch")).ok
    assert await job.do("6 * 7") == "42"


@pytest.mark.long
async def test_a_keeper_takes_over_and_the_old_home_waits_for_it(ash: Engine, birch: Engine, work: Path) -> None:
    await meet(ash, birch)
    old = await Job.start(ash, work, "log = open('log', 'ab', 0)")
    await old.do("log.write(b'one')")
    await old.checkpoint()
    await power_off(ash)
    await until(lambda: birch.node.context.is_lost(ash.node.me))
    job = Job(birch, old.id)
    with pytest.raises(Refused, match="does not answer"):
        await job.restore()
    with (work / "log").open("rb") as before:
        await job.restore(sure=True)
        assert os.fstat(before.fileno()).st_nlink == 1  # the job may remember its inode number
    await job.do("log.write(b'two')")
    await job.checkpoint()
    await power_off(birch)
    await ash.reopen()
    await until(lambda: "birch must answer first" in old.home.view().note)
    await birch.reopen()
    await until(lambda: old.home.end and old.home.end.how is How.SUPERSEDED)
    await job.back(job.protected.ledger.counted[0].serial[0] + 1)
    assert job.runs_on(ash, birch) == ["birch"]
    assert (work / "log").read_text() == "onetwo"


@pytest.mark.long
async def test_a_guest_without_its_home_is_not_restored_but_taken_over_with_its_checkpoints(
    ash: Engine, birch: Engine, work: Path
) -> None:
    await meet(ash, birch)
    job = await Job.start(ash, work, on="birch")
    await job.checkpoint()
    await power_off(ash)
    await until(lambda: birch.node.context.is_lost(ash.node.me))
    job.at = birch
    with pytest.raises(Refused, match="not lost: birch has it"):
        await job.restore(dry=True)
    await birch.client.resolve(job.id, "takeover")
    await job.checkpoint()
    assert [one.number for one in await birch.client.checkpoints()] == [2, 1]


async def test_what_ended_while_home_was_down_is_not_begun_again(ash: Engine, birch: Engine, work: Path) -> None:
    await meet(ash, birch)
    job = await Job.start(ash, work, on="birch")
    await job.checkpoint()
    await power_off(ash)
    os.kill(birch.node.jobs.copies[job.id].root_pid(), signal.SIGTERM)
    await until(lambda: (note := birch.node.jobs.recovery.keeper.store.note(job.id)) and note.status)
    await birch.reboot()
    await ash.reopen()
    await until(job.home.ended.is_set)
    assert job.home.status == -signal.SIGTERM
    assert job.runs_on(ash, birch) == []


@pytest.mark.parametrize("is_stored", [True, pytest.param(False, marks=pytest.mark.long)])
async def test_a_job_that_succeeds_while_home_is_down_keeps_its_output_through_a_reboot(
    ash, birch, work, monkeypatch, is_stored
):
    await meet(ash, birch)
    if not is_stored:
        monkeypatch.setattr("omcore.engine.node.stored_ends.MOST_OF_A_JOB", 0)
    script = "import os, time\nprint(1, flush=True)\nwhile not os.path.exists('go'): time.sleep(0.02)\nprint(2)"
    run = replace(spec(sys.executable, "-S", "-c", script, on="birch", detach=True), cwd=str(work))
    job = Job(ash, (await ash.client.start(replace(run, checkpoints=CheckpointPolicy(3600)))).job)
    await until(lambda: job.lines)
    await job.checkpoint()
    await power_off(ash)
    (work / "go").touch()
    await until(lambda: birch.node.jobs.copies[job.id].record.end)
    birch.node.jobs.recovery.tick(birch.node.now())
    await birch.reboot()
    await ash.reopen()
    await until(lambda: job.home.status is not None)
    assert (job.home.status, job.lines, job.home.epoch.generation) == (0, ["1", "2"], int(not is_stored))
