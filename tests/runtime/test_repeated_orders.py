"""An order takes effect once, although its answer is lost and the engine that carried it out restarts."""

import asyncio
import os
import signal
import sys
import tempfile
from pathlib import Path

import pytest

from omcore.errors import OmError, PeerUnreachable
from omcore.host.linux.procfs import start_of
from omcore.protocol import messages
from omcore.types import ProcKey
from tests.support.engines.faults import lose
from tests.support.engines.kit import attached, pair, spec
from tests.support.recoverykit import STEPPER, Job
from tests.support.waiting import until

pytestmark = [pytest.mark.io, pytest.mark.slow, pytest.mark.criu]

QUEUED = int(signal.SIGRTMIN)  # two of these are not merged
BLOCK = f"import signal; signal.pthread_sigmask(signal.SIG_BLOCK, [{QUEUED}, {QUEUED + 1}])"


async def across_restart(engine, kind, request):
    lost, asking = lose(engine, kind), asyncio.create_task(request)
    await until(lambda: lost or asking.done())
    assert lost, asking.result()
    await engine.revive()
    return await asking


async def signals_of(job):
    await job.at.client.signal(job.id, QUEUED + 1)  # arrives after all earlier ones
    await job.do(f"signal.sigwait([{QUEUED + 1}])")
    return int(await job.do(f"len(list(iter(lambda: signal.sigtimedwait([{QUEUED}], 0), None)))"))


@pytest.fixture
async def job(ash, birch, monkeypatch):
    for module in ("monitor.one_process", "moves.driver.to_home"):
        monkeypatch.setattr(f"omcore.{module}.ANSWER_S", 60)
    monkeypatch.setattr(
        "omcore.checkpoints.recovery.slow_requests.ASK_S", 60
    )  # or ash may be given up while it restarts
    await pair(ash, birch)
    job = await Job.start(ash, Path("/usr"), BLOCK)
    await birch.until(lambda view: view.jobs)
    return job


async def test_a_job_gets_a_signal_once(ash, birch, job):
    await across_restart(ash, messages.Forwarded, birch.client.signal(job.id, QUEUED))
    assert await signals_of(job) == 1
    for _ in range(2):
        await birch.client.signal(job.id, QUEUED)
    assert await signals_of(job) == 2


async def test_a_process_gets_a_signal_once(ash, birch, job):
    pid = ash.node.jobs.copies[job.id].root_pid()
    await across_restart(ash, messages.Nothing, birch.client.signal_process(ProcKey(1, pid, start_of(pid)), QUEUED))
    assert await signals_of(job) == 1


async def test_a_signal_is_not_sent_again_if_the_engine_ended_before_it_knew_the_result(ash, birch, job):
    obey, sent = ash.node.answers.nodes[messages.Forward], []

    async def unfinished(*order):
        sent.append(await obey(*order))
        await asyncio.Future()

    ash.node.answers.nodes[messages.Forward] = unfinished
    asking = asyncio.create_task(birch.client.signal(job.id, QUEUED))
    await until(lambda: sent)
    await ash.revive()
    with pytest.raises(PeerUnreachable, match="may have been carried out"):
        await asking
    assert await signals_of(job) == 1


async def test_a_move_that_succeeded_is_reported_as_such(ash, birch, job):
    assert (await across_restart(ash, messages.Forwarded, birch.client.migrate(job.id, "birch"))).ok


@pytest.mark.parametrize("asker", ["balancer", "queue"])
async def test_a_runner_learns_that_the_job_has_left_as_it_asked(ash, birch, asker):
    await pair(ash, birch)
    job = await attached(ash.client.run(spec("sleep", "1000", on="birch")))
    ask, answers = birch.node.context.ask, []

    async def interrupted(node, question, *more):
        if not isinstance(question, messages.AskMove | messages.MakeWay):
            return await ask(node, question, *more)
        lost = lose(ash, messages.Nothing, lambda _: ash.node.jobs.homes[job].runner == ash.node.me)
        asking = asyncio.create_task(ask(node, question, *more))
        await until(lambda: lost and not ash.node.calls._tasks)
        await ash.revive()
        return answers.extend(await asyncio.gather(asking, return_exceptions=True))

    birch.node.context.ask = interrupted
    if asker == "balancer":
        await birch.node.balancer._move(job, 1)
    else:
        await birch.node.lending._evictions._ask(messages.MakeWay(job, True, for_owner=True))
    assert answers == [messages.Nothing()]


async def test_one_checkpoint_is_taken(ash, birch, job):
    await across_restart(ash, messages.Forwarded, birch.client.checkpoint(job.id))
    assert [one.number for one in await ash.client.checkpoints()] == [1]


async def test_a_restore_that_succeeded_is_reported_and_discards_later_checkpoints(ash, birch, monkeypatch):
    monkeypatch.setattr(
        "omcore.checkpoints.recovery.slow_requests.ASK_S", 60
    )  # or birch may be given up while it restarts
    await pair(ash, birch)
    job = await Job.start(ash, Path("/usr"), on="birch", restart="ask")
    await job.checkpoint()
    await job.checkpoint()
    await birch.reboot()
    await job.lost()
    await ash.names("ash", "birch")
    lost = lose(birch, messages.Said, lambda _: job.runs_on(birch))
    restoring = asyncio.create_task(job.restore(number=1, on="birch"))
    await until(lambda: lost or restoring.done())
    await birch.revive()
    assert "has resumed on birch" in (await restoring).text
    assert [one.serial for one in job.protected.ledger.counted] == [(0, 1)]
    assert await job.do("6 * 7") == "42"


async def test_a_result_that_was_taken_from_tmp_does_not_come_home_again(ash, birch, monkeypatch):
    monkeypatch.setattr("omcore.jobs.start._apart", lambda _: ("/tmp",))  # as if birch were another machine
    await pair(ash, birch)
    with tempfile.TemporaryDirectory(prefix="omview-once-", dir="/tmp") as place:
        result = f"{place}/result"
        lost = lose(ash, messages.ParkDoor, lambda door: door.done)
        job = await attached(ash.client.run(spec("sh", "-c", f"mkdir -p {place}; echo 1 >{result}", on="birch")))
        await until(lambda: lost, 15)
        os.unlink(result)
        await ash.revive()
        await until(ash.node.jobs.homes[job].ended.is_set)
        assert not os.listdir(place)


async def test_a_departure_that_the_restart_ended_leaves_no_part_behind(ash, birch):
    await pair(ash, birch)
    run = spec(sys.executable, "-c", STEPPER.format(setup="import subprocess"), on="birch")
    job = Job(ash, await attached(stream := ash.client.run(run)))
    job.stream = stream
    await until(lambda: job.lines)
    pid = int(await job.do("subprocess.Popen(['sleep', '1000'], stdin=subprocess.DEVNULL).pid"))
    with pytest.raises(OmError, match="cannot be started twice"):
        await across_restart(birch, messages.PartBegun, ash.client.move_part(job.id, pid, "ash"))
    await until(lambda: len(birch.node.drain._plan.leaving("drain")) == 1, 20)
    assert (await ash.client.move_part(job.id, pid, "ash")).ok
