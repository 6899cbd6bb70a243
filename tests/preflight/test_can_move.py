"""What engines answer to "can it move?", to people and to each other, and whether their forecast is told."""

from __future__ import annotations

import asyncio
import signal
import subprocess
import sys

import pytest

from omcore.errors import OmError, UsageError
from omcore.host.criu import find_criu
from omcore.moves.driver import forecast
from omcore.preflight import steps
from omcore.protocol import requests
from omcore.types import Check, JobId, Movable, MovePlan, Verdict, verdict
from tests.support.engines.kit import Engine, attached, ended, pair, spec

pytestmark = [
    pytest.mark.io,
    pytest.mark.criu,
    pytest.mark.skipif(find_criu() is None, reason="no CRIU"),
    pytest.mark.shares_engines,
]

WAIT = "import sys; print('up', flush=True); sys.stdin.readline()"
ALONE = Check.passed("own_files", "It would not depend on ash for files")


def answer(plan: MovePlan) -> Verdict:
    return verdict((*plan.checks, *plan.targets[0].checks))


def codes(plan: MovePlan) -> list[str]:
    return [check.code for check in plan.checks]


async def test_a_job_that_can_move_says_so_and_then_does(
    ash: Engine, birch: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(forecast, "MOST_CROWDED", 1.0)  # else what else runs here would change the forecast meanwhile
    await pair(ash, birch)
    stream = ash.client.run(spec("sh", "-c", "read x; exit 3"))
    job = await attached(stream)
    await birch.until(lambda view: bool(view.jobs))
    plan = await birch.client.plan(job)
    there = next(target for target in plan.targets if target.node != plan.source)
    assert answer(plan) is Verdict.YES
    assert (plan.name, there.ok, there.checks) == ("sh", True, (ALONE,))
    assert 0 < there.freeze_s < there.total_s
    pid = ash.node.jobs.copies[job].root_pid()
    assert (await ash.client.plan_process(pid)).job == job  # a PID of a job is that job
    moved = await ash.client.migrate(job, "birch")
    assert moved.ok
    assert moved.forecast_freeze_s == there.freeze_s
    assert moved.forecast_total_s == there.total_s
    await ash.client.lock(job, True)
    assert codes(await ash.client.plan(job))[0] == "locked"
    await ash.client.signal(job, signal.SIGKILL)
    assert await ended(stream) == -signal.SIGKILL


async def test_a_process_that_is_no_job_hears_what_stands_in_its_way(ash: Engine) -> None:
    pipe = subprocess.PIPE
    process = await asyncio.create_subprocess_exec(sys.executable, "-c", WAIT, stdin=pipe, stdout=pipe)
    assert process.stdout is not None
    assert await process.stdout.readline() == b"up\n"
    plan = await ash.client.plan_process(process.pid)
    await process.communicate(b"\n")
    assert (plan.job, plan.pid) == (JobId(""), process.pid)
    assert codes(plan)[0] in ("engine", "no_root")  # it is a child of this engine
    assert "tree" in codes(plan)
    with pytest.raises(UsageError, match="no process"):
        await ash.client.plan_process(process.pid)
    with pytest.raises(UsageError):
        await ash.client.plan_process(-1)
    with pytest.raises(UsageError, match="never moves"):
        await ash.client.plan_process(1)


async def test_what_criu_said_of_a_failed_move_can_be_read(
    ash: Engine, birch: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    job = await attached(ash.client.run(spec(sys.executable, "-c", f"import os; f = os.pipe2(os.O_DIRECT); {WAIT}")))
    with pytest.raises(UsageError, match="has not failed"):
        await ash.client.criu_log(job)
    monkeypatch.setattr(steps, "judge", lambda *_: (Movable.YES, ()))  # else it would not come so far
    while "packet" not in (await moved_in_vain(ash, job)):
        continue  # it has not made its pipe yet, and came back
    log = await ash.client.criu_log(job)
    assert log.startswith("On ash, ")
    assert "packetized mode for pipes" in log
    await ash.client.signal(job, signal.SIGKILL)


async def moved_in_vain(ash: Engine, job: JobId) -> str:
    """What a move failed of."""
    try:
        await ash.client.migrate(job, "birch")
        await ash.client.migrate(job, "ash")
    except OmError as error:
        return error.text
    return ""


async def test_losses_are_named_beforehand(ash: Engine) -> None:
    code = (
        "import socket, fcntl, os, sys; s = socket.socket(type=socket.SOCK_DGRAM); s.bind(('127.0.0.1', 0));"
        "g = open(sys.argv[1], 'w'); fcntl.lockf(g, fcntl.LOCK_EX);" + WAIT
    )
    stream = ash.client.run(spec(sys.executable, "-c", code, str(ash.places.data.parent / "locked")))
    job = await attached(stream)
    async for item in stream:
        if isinstance(item, requests.Output):
            break
    plan = await ash.client.plan(job)
    assert verdict(plan.checks) is Verdict.LOSS
    lost = {check.code for check in plan.checks if check.loss}
    assert lost == {"datagrams"}
    assert "locks" in codes(plan)
    await ash.client.signal(job, signal.SIGKILL)
    await ended(stream)


async def test_the_matrix_of_two_that_are_the_same(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    view = await ash.client.matrix()
    assert {node.name for node in view.nodes} == {"ash", "birch"}
    assert view.cells == ()
    assert all(node.machine == view.nodes[0].machine for node in view.nodes)
    assert view.nodes[0].machine is not None
    assert view.nodes[0].machine.cpuinfo
    only = await ash.client.matrix((ash.node.info.number,))
    assert len(only.nodes) == 1
    with pytest.raises(UsageError):
        await ash.client.matrix((123_456,))
