"""The classic demonstration: a script that starts four busy programs uses all machines, and notices nothing."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from omcore.decisions.facts import Candidate
from omcore.host.linux.proc import tree
from omcore.host.sensors.busy_processes import Unit
from omcore.protocol import requests
from omcore.scheduling.driver import busy_processes
from omcore.scheduling.driver.busy_processes import old_enough
from omcore.types import replace
from tests.support.engines.balancing import balanced
from tests.support.engines.kit import Engine, attached, meet, spec
from tests.support.waiting import until
from tests.support.workers.kit import needs_forwarding

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.slow, needs_forwarding]

SCRIPT = """
cd $1
for status in 1 2 3 4; do
    awk -v status=$status 'BEGIN { while ((getline line < "stop") < 0) for (i = 0; i < 100000; i++); exit status }' &
done
for job in 1 2 3 4; do wait %$job; echo "status $?"; done
"""


async def test_four_busy_children_of_a_script_use_three_nodes(
    root: Path, ash: Engine, birch: Engine, cedar: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(busy_processes, "LEAST_CPU_S", 0.3)  # on a busy machine a second of it takes long
    await meet(ash, birch, cedar)
    (root / "run.sh").write_text(SCRIPT)
    stream = ash.client.run(spec("bash", str(root / "run.sh"), str(root)))
    job = await attached(stream)
    copy = ash.node.jobs.copies[job]
    await until(lambda: len(tree(copy.root_pid())) == 5)
    for engine, load in ((birch, 0.0), (cedar, 0.0), (ash, 4.0)):
        await balanced(engine, load)
    await until(lambda: all(any(one.root_pid() for one in node.node.jobs.copies.values()) for node in (birch, cedar)))
    assert copy.root_pid(), "the script itself stays"
    decisions = [view.name for view in ash.node.balancer.decisions() if view.dest]
    assert all(name.startswith(f"{ash.node.jobs.homes[job].meta.name}/") for name in decisions)
    (root / "stop").touch()
    said = b""
    async for item in stream:
        if isinstance(item, requests.Output):
            said += item.data
        if isinstance(item, requests.JobEnded):
            break
    assert said.decode().split() == ["status", "1", "status", "2", "status", "3", "status", "4"]


@pytest.mark.long
async def test_a_new_script_waits_until_its_children_are_told_apart(ash: Engine) -> None:
    jobs = [
        (await ash.client.start(spec("sh", "-c", line, detach=True))).job for line in ("sleep 99; :", "exec sleep 99")
    ]
    await until(lambda: len(tree(ash.node.jobs.copies[jobs[0]].root_pid())) == 2)
    for now, waits in ((0.0, [True, False]), (busy_processes.NEW_S, [False, False])):
        found = ash.node.balancer._processes.beside([Candidate(job, load=0.9) for job in jobs], now)
        assert [one.scattered for one in found] == waits


@pytest.mark.long
async def test_a_job_does_not_leave_for_the_load_of_its_start(ash: Engine) -> None:
    job = (await ash.client.start(spec("sleep", "infinity", detach=True))).job
    for now, cpu_s, why in ((0.0, 0.01, "it has only just started"), (1.0, 5.0, ""), (100.0, 0.01, "")):
        (found,) = ash.node.balancer._processes.beside([Candidate(job, load=0.4, cpu_s=cpu_s)], now)
        assert found.pinned == why


POOL = "import multiprocessing as m; v = m.Value('i'); m.get_context('fork').Pool(2).map(sum, [range(10**12)] * 2, 1)"
TWO = "for child in 1 2; do while :; do :; done & done; wait"


@pytest.mark.long
@pytest.mark.parametrize("why", ["job", "node", "shared memory"])
async def test_what_must_stay_together_moves_whole(ash: Engine, birch: Engine, why: str) -> None:
    await meet(ash, birch)
    if why == "node":
        await ash.client.set_node("ash", ("together", "on"))
    run = spec(*((sys.executable, "-c", POOL) if why == "shared memory" else ("sh", "-c", TWO)), detach=True)
    started = await ash.client.start(replace(run, wishes=("together", "on") if why == "job" else ()))
    await until(lambda: ash.node.jobs.jobs.host.units(ash.node.jobs.copies[started.job].root_pid()))
    await balanced(birch, 0.0)
    await balanced(ash, 6.0)
    await until(lambda: ash.node.jobs.homes[started.job].runner == birch.node.me)
    assert list(ash.node.jobs.homes) == [started.job]


def test_one_that_a_crowded_node_has_hardly_served_is_as_old_as_its_sibling():
    lucky, starved, young = (Unit(1, 0, 1.0, cpu_s, 0, busy_s) for cpu_s, busy_s in ((0.2, 5), (0.07, 5), (0.2, 3)))
    assert old_enough((lucky, starved, young)) == [lucky, starved]
    assert old_enough((starved, young)) == []
