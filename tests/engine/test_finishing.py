"""What an engine must not lose: an open move, a component's tick, CRIU's log, the warnings of a part."""

import asyncio
import contextlib
import sys

import pytest

from omcore.errors import CheckpointFailed, MigrationError, Refused, UsageError
from omcore.jobs.criu_logs import DIRECTORY, MOST_JOBS, CriuLogs
from omcore.jobs.runner.destination import Destination
from omcore.jobs.store import new_job_id
from omcore.moves.driver.migrate import Migrator
from omcore.moves.driver.node_checks import NodeChecks
from omcore.moves.driver.tracks import KEEP_ENDED
from omcore.protocol import messages, requests
from omcore.types import Pace, Resources, Step, replace
from tests.support import queuekit
from tests.support.engines import parts
from tests.support.engines.kit import pair, spec
from tests.support.pods.kit import CRIU
from tests.support.waiting import until

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]
HOLDS = "import os, time; memory = os.urandom(20 << 20); open('ready', 'w').close(); time.sleep(600)"


async def sleeper(at):
    return (await at.client.start(spec("sleep", "600", detach=True))).job


async def slow_move(ash, work):
    job = (await ash.client.start(replace(spec(sys.executable, "-c", HOLDS, detach=True), cwd=str(work)))).job
    await until((work / "ready").exists)
    moving = asyncio.create_task(ash.client.migrate(job, "birch", pace=Pace(rate=65536)))
    await until(lambda: (move := ash.node.jobs.migrator.running(job)) and move.bytes_done)
    return job, moving


async def test_a_slow_move_is_shown_and_can_be_cancelled_after_many_later_ones(ash, birch, work, monkeypatch):
    async def refuse(*_):
        raise Refused("No.")

    await pair(ash, birch)
    (slow, moving), other = await slow_move(ash, work), await sleeper(ash)
    monkeypatch.setattr(NodeChecks, "prepare", refuse)
    for _ in range(KEEP_ENDED + 5):
        with pytest.raises(Refused, match="No"):
            await ash.client.migrate(other, "birch")
    for engine in (ash, birch):
        await engine.until(lambda view: any(move.job == slow and move.total_s is None for move in view.moves))
    assert "stays on ash" in await ash.client.cancel_move(slow)
    with pytest.raises(MigrationError, match="cancelled"):
        await moving
    moves = ash.node.jobs.migrator.moves(ash.node.now())
    assert (len(moves), moves[0].job) == (KEEP_ENDED, slow)


async def test_a_move_ends_if_the_engine_itself_gives_it_up_during_the_checks(ash, birch):
    await pair(ash, birch)
    job, migrator = await sleeper(ash), ash.node.jobs.migrator
    moving = asyncio.create_task(migrator.migrate(requests.Migrate(job, "birch"), "drain"))
    await until(lambda: migrator.running(job))
    assert migrator.running(job).step is Step.CHECK
    moving.cancel()
    await asyncio.wait({moving})
    assert migrator.running(job) is None
    assert (await ash.client.migrate(job, "birch")).ok


async def test_a_tick_that_fails_skips_no_other(ash, monkeypatch, caplog):
    def broken(*_):
        raise ValueError("a bug")

    ticked = []
    for early in (ash.node.peers, ash.node.balancer, ash.node.jobs.preflight):
        monkeypatch.setattr(early, "tick", broken)
    monkeypatch.setattr(ash.node.jobs.queue, "tick", ticked.append)
    await until(lambda: ticked, 10)
    assert caplog.text.count("ValueError: a bug") >= 3


async def test_the_log_of_criu_outlives_the_engine(ash, birch, monkeypatch):
    async def fail(*_):
        raise CheckpointFailed("CRIU has failed", log_tail="Error (criu/cr-restore.c): no \udcff luck")

    await pair(ash, birch)
    job = await sleeper(ash)
    with pytest.raises(UsageError):
        await ash.client.criu_log(job)
    monkeypatch.setattr(Destination, "_fill_pod", fail)
    with pytest.raises(MigrationError):
        await ash.client.migrate(job, "birch")
    await birch.again()
    await pair(ash, birch)
    assert "no ? luck" in await ash.client.criu_log(job)


def test_logs_of_criu_are_few_and_only_for_the_home_and_need_no_disk(tmp_path):
    failure, jobs = CheckpointFailed("failed", log_tail="Error"), [new_job_id() for _ in range(MOST_JOBS + 3)]
    for logs in (CriuLogs(tmp_path), CriuLogs(tmp_path / "missing")):
        for job in jobs:
            logs.note(job, "home", failure)
        assert sum(bool(logs.answer(job, "home").text) for job in jobs) == MOST_JOBS
        assert not any(logs.answer(job, "stranger").text for job in jobs)
    assert not CriuLogs(tmp_path).answer(f"../{DIRECTORY}/{jobs[-1]}", "home").text


async def test_moving_a_job_home_keeps_the_warnings_of_its_parts(ash, birch, root, monkeypatch):
    async def with_a_loss(migrator, request, by):
        result = await migrate(migrator, request, by)
        return replace(result, losses=(f"{request.job} loses something",), loss_codes=("something",))

    await pair(ash, birch)
    migrate = Migrator.migrate
    async with parts.job(ash, root) as job:
        await job.works("a")
        await job.send("a", "birch")
        monkeypatch.setattr(Migrator, "migrate", with_a_loss)
        result = await ash.client.migrate(job.id, "home")
        assert result.losses == (f"{parts.the_part(ash).id} loses something",)
        assert result.loss_codes == ("something",)


async def test_moves_balancers_and_the_queue_see_what_is_promised_to_the_others(ash, birch, work):
    async def offer(size):
        question = messages.AskRoom(job=offered, load=1.0, rss_bytes=size, left_load=9.0, usher=True)
        return (await ash.node.context.ask(birch.node.me, question, messages.Room, 10)).refusal

    await pair(ash, birch)
    offered, ledger = new_job_id(), birch.node.jobs.reservations
    free = queuekit.free_memory(birch)
    half = free * 6 // 10

    assert not await offer(half)
    queued = await queuekit.queue(ash, "large", cores=0, mem=half, on="birch")
    await queuekit.waits(ash, queued, "lacks")
    await ash.node.context.ask(birch.node.me, messages.CancelRoom(offered), messages.Nothing, 10)
    await queuekit.runs(ash, queued)
    assert "memory" in await offer(half)
    await ash.client.signal(queued, 9)
    await queuekit.nothing_is_reserved(birch)

    job, moving = await slow_move(ash, work)
    usage = replace(ledger.usage(), unreserved=Resources())
    assert usage.capacity.mem_bytes - ledger.admission.free(usage).mem_bytes > 40 << 20
    assert ledger.promised_bytes(offered) > 20 << 20
    await ash.client.cancel_move(job)
    with contextlib.suppress(MigrationError):
        await moving
    await until(lambda: not ledger.admission.arrivals)
