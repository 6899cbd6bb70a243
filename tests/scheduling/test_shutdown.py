"""A machine goes down: its jobs leave while there is time, what stays ends in good order, and all of it is told."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import time
from typing import Any

import pytest

from omcore.errors import PeerUnreachable
from omcore.moves.driver.migrate import Migrator
from omcore.protocol.requests import Migrate
from omcore.scheduling.driver import end_all, shutdown
from omcore.types import JobId, JobState, Leaving, MoveResult, replace
from tests.scheduling.drainkit import drained, owner, started, states
from tests.support.engines.faults import lost
from tests.support.engines.kit import Engine, attached, meet, pair, spec
from tests.support.waiting import until

pytestmark = [pytest.mark.io, pytest.mark.xdist_group("engines")]


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shutdown, "PAUSE_S", 0.01)


async def test_a_job_whose_moves_fail_is_sent_again_and_again_and_in_other_ways(
    ash: Engine, birch: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    job = await started(birch)
    real = Migrator.migrate
    tries: list[tuple[Any, Any]] = []

    async def unsteady(self: Migrator, request: Migrate, *args: object, **more: object) -> MoveResult:
        tries.append((request.tcp, more["max_freeze_s"]))
        if len(tries) < 6:
            raise PeerUnreachable("ash did not answer.")
        return await real(self, request, *args, **more)  # type: ignore[arg-type]

    monkeypatch.setattr(Migrator, "migrate", unsteady)
    views = await drained(birch, "birch", "shutdown", 60.0)
    assert states(views[-1]) == {job: Leaving.LEFT}
    assert owner(birch, job) == "ash"
    assert {tcp for tcp, _ in tries} == {"", "close"}
    assert all(0 < most_s <= 30 for _, most_s in tries)  # half of what is left


async def test_what_cannot_change_holds_no_machine_up(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    job = await started(birch)
    await birch.client.lock(job, True)
    async with asyncio.timeout(20):
        views = await drained(birch, "birch", "shutdown", 600.0)
    assert states(views[-1]) == {job: Leaving.STAYS}


@pytest.mark.long
async def test_a_guest_whose_home_is_gone_is_taken_over_and_leaves(ash: Engine, birch: Engine, cedar: Engine) -> None:
    await meet(ash, birch, cedar)
    job = await started(ash, on="birch")
    await ash.close()
    await lost(birch, "ash")
    views = await drained(birch, "birch", "shutdown", 60.0)
    assert states(views[-1]) == {job: Leaving.LEFT}
    assert owner(birch, job) == "cedar"


TRAP = "import signal, sys; signal.signal(15, lambda *_: sys.exit(7)); print('x', flush=True); signal.pause()"
DEAF = "import signal; signal.signal(15, signal.SIG_IGN); print('x', flush=True); signal.pause()"


async def test_what_stays_ends_in_good_order_and_is_told_of_after_the_boot(
    ash: Engine, birch: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(end_all, "TERM_S", 1.0)
    await pair(ash, birch)
    left = await started(birch)
    polite, deaf = [await _ready(birch, code) for code in (TRAP, DEAF)]
    guest = await started(ash, on="birch")
    for job in (polite, deaf):
        await birch.client.lock(job, True)
    await ash.client.lock(guest, True)
    await drained(birch, "birch", "shutdown", 60.0)
    await birch.node.drain.end_all()
    assert not any(copy.pods for copy in birch.node.jobs.copies.values())
    ends = {job: birch.node.jobs.homes[job].status for job in (polite, deaf)}
    assert ends == {polite: 7, deaf: -signal.SIGKILL}
    await until(lambda: ash.node.jobs.homes[guest].end is not None)
    why = "ended as birch went down, because it could not leave: sleep is locked"
    assert ash.node.jobs.homes[guest].view().note == why

    await birch.reboot()
    view = await birch.until(lambda view: any(event.kind == "set" for event in view.events))
    told = {event.text for event in view.events}
    assert "left for ash before birch went down" in told
    assert "3 jobs ended as it went down: omview drain birch --last" in told
    jobs = {job.id: job for job in view.jobs}
    assert jobs[deaf].state is JobState.ENDED
    assert jobs[deaf].note.startswith("ended as birch went down, because it could not leave: ")
    (last,) = await drained(ash, "birch", "look")
    assert states(last) == {left: Leaving.LEFT, polite: Leaving.ENDED, deaf: Leaving.ENDED, guest: Leaving.ENDED}
    assert {row.dest for row in last.rows if row.job == left} == {1}


async def test_what_ended_together_with_the_engines_login_is_told_of_too(birch: Engine, root, monkeypatch) -> None:
    monkeypatch.setattr("omcore.host.linux.systemd.BOOTED", root)
    monkeypatch.setattr("omcore.host.linux.systemd._ask", lambda *_: "stopping")
    before, with_it = await started(birch), await started(birch)
    for job in (before, with_it):
        told = time.time()
        pod = birch.node.jobs.copies[job].pod
        assert pod is not None
        os.kill(pod.root_pid, signal.SIGTERM)
        await until(lambda job=job: birch.node.jobs.homes[job].end is not None)  # type: ignore[misc]
    home = birch.node.jobs.homes[before]
    home.write_down(replace(home.meta, ended=told - 60))
    await birch.node.drain.end_all(told)
    (last,) = await drained(birch, "birch", "look")
    assert [(row.job, row.state, row.hint) for row in last.rows] == [(with_it, Leaving.ENDED, "omview service install")]


async def _ready(engine: Engine, code: str) -> JobId:
    job = await attached(engine.client.run(replace(spec(sys.executable, "-c", code), detach=True)))
    await until(lambda: engine.node.jobs.homes[job].terminal.received("out"))
    return job


async def test_what_could_not_be_brought_back_can_be_told_to_come_again(
    ash: Engine, birch: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    job = await started(birch)
    await drained(birch, "birch", "drain")

    async def silent(self: Migrator, *args: object, **more: object) -> MoveResult:
        raise PeerUnreachable("ash did not answer.")

    with monkeypatch.context() as patch:
        patch.setattr(Migrator, "migrate", silent)
        assert states((await drained(birch, "birch", "undrain"))[-1]) == {job: Leaving.STAYS}
    assert states((await drained(birch, "birch", "undrain"))[-1]) == {job: Leaving.LEFT}
    assert owner(birch, job) == "birch"
