"""Batch jobs: numbers, labels, stored scripts, arrays, and why they have ended."""

import signal
import time

import pytest

from omcore.errors import Refused, UsageError
from omcore.protocol.requests import SteerBatch, SubmitBatch
from omcore.runtime.node_views import node_views
from omcore.scheduling.queue import batch_store, dispatch
from omcore.types import OutputFiles, Resources, TimeLimit, replace
from omcore.types.batches import SCRIPT
from tests.support.engines.kit import pair, spec
from tests.support.queuekit import GATE, batch, batch_rows, batch_until, lines, wait, waits
from tests.support.waiting import until

pytestmark = pytest.mark.criu


@pytest.fixture
def _short_grace(monkeypatch):
    monkeypatch.setattr("omcore.scheduling.queue.time_limits.GRACE_S", 0.5)


async def test_numbers_count_on_after_a_restart_and_labels_may_repeat(ash, work):
    assert await batch_rows(ash) == []
    first = await batch(ash, work, "exit 0", label="nf-square (1)")
    await wait(ash, first.job)
    await ash.revive()
    second, third = await batch(ash, work, "exit 3", label="nf-square (1)"), await batch(ash, work, GATE, label="ü/x")
    await wait(ash, second.job)
    assert [(one.number, one.name) for one in (first, second, third)] == [
        (1, "nf-square--1-1"), (2, "nf-square--1-2"), (3, "ü-x-3")
    ]  # fmt: skip
    rows = await batch_rows(ash, labels=("nf-square (1)",))
    assert [(row.number, row.index, row.state, row.status, row.node) for row in rows] == [
        (1, -1, "done", 0, "ash"), (2, -1, "failed", 3, "ash")
    ]  # fmt: skip
    assert [row.number for row in await batch_rows(ash, unended=True)] == [3]
    assert [row.number for row in await batch_rows(ash, since=rows[1].submitted)] == [2, 3]
    assert [row.number for row in await batch_rows(ash, numbers=(2, 77))] == [2]


async def test_an_array_has_its_indexes_in_variables_and_in_the_names_of_files(ash, work):
    script = 'mkdir lock || exit 9; echo "$INDEX $OMP_NUM_THREADS"; echo "$WHERE" >&2; rmdir lock'
    (work / "1_007.err").write_text("old\n")
    files = OutputFiles("logs/%j_%a.out", "%j_%3a.err", append=True)
    made = await batch(
        ash, work, script, output=files, indexes=(7, 0, 12), at_once=1, variables=("INDEX=%a", "WHERE=%N,%r,%%a")
    )
    assert (await wait(ash, made.job)).status == 0
    assert [(row.index, row.state) for row in await batch_rows(ash)] == [(7, "done"), (0, "done"), (12, "done")]
    assert (lines(work / "logs/1_12.out"), lines(work / "1_007.err")) == (["12", "1"], ["old", "ash,0,%a"])


async def test_a_long_array_comes_in_pages(ash, work):
    gate = await batch(ash, work, GATE)
    for _ in range(2):
        await batch(ash, work, "true", indexes=tuple(range(749)), after_ok=(gate.number,))
    await batch(ash, work, "true", after_any=(gate.number,))
    rows = await batch_rows(ash, numbers=(2, 751, 1500))
    assert [(row.number, row.index) for row in rows] == [(n, i) for n in (2, 751) for i in range(749)] + [(1500, -1)]
    assert {(row.state, row.reason) for row in rows} == {("waiting", "dependency")}
    chosen = await batch_rows(ash, numbers=(2, 751, 1500), indexes=(*range(700, 100, -1), 9999))
    assert [(row.number, row.index) for row in chosen] == [(n, i) for n in (2, 751) for i in range(101, 701)]


async def test_the_work_for_one_index_does_not_grow_with_its_array(ash, work):
    gate = await batch(ash, work, GATE)
    made = await batch(ash, work, "true", indexes=tuple(range(20_000)), after_ok=(gate.number,))
    steps = []
    ash.node.jobs.queue._store.connection().set_progress_handler(lambda: steps.append(1), 1000)
    await ash.client.steer_batch(SteerBatch(made.number, "cancel", 19_000))
    rows = await batch_rows(ash, numbers=(made.number,), indexes=(19_000,))
    assert ([row.state for row in rows], len(steps) < 5) == (["cancelled"], True)


async def test_a_requeue_counts_as_a_restart_and_is_refused_with_no_requeue(ash, work):
    made = await batch(ash, work, "echo $RESTARTS >>counts", variables=("RESTARTS=%r",))
    for _ in range(2):
        await wait(ash, made.job)
        await ash.client.steer_batch(SteerBatch(made.number, "requeue"))
    await wait(ash, made.job)
    assert lines(work / "counts") == ["0", "1", "2"]
    once = await batch(ash, work, GATE, rerun=False)
    with pytest.raises(UsageError, match="was submitted with --no-requeue"):
        await ash.client.steer_batch(SteerBatch(once.number, "requeue"))


async def test_the_script_and_the_output_go_along_with_a_move(ash, birch, work):
    await pair(ash, birch)
    made = await batch(ash, work, f'echo before; {GATE}; grep -c before "$0"', on="ash", output=OutputFiles("out"))
    await until(lambda: lines(work / "out"))
    await ash.client.migrate((await batch_rows(ash))[0].job, "birch")
    assert [(row.state, row.node) for row in await batch_rows(ash)] == [("running", "birch")]
    (work / "go").touch()
    assert ((await wait(ash, made.job)).status, lines(work / "out")) == (0, ["before", "1"])


@pytest.mark.usefixtures("_short_grace")
async def test_a_cancel_ends_a_job_that_ignores_sigterm_or_exits_with_0(ash, work):
    script = 'test $I = 1 && trap "" TERM || trap "exit 0" TERM; touch began-$I; ' + GATE
    await batch(ash, work, script, indexes=(1, 2, 3), variables=("I=%a",))
    await until(lambda: len(list(work.glob("began-*"))) == 2)
    await ash.client.steer_batch(SteerBatch(1, "cancel", index=3))
    await ash.client.steer_batch(SteerBatch(1, "cancel"))
    await ash.revive()
    rows = await batch_until(ash, "cancelled", "cancelled", "cancelled")
    assert [row.status for row in rows] == [-signal.SIGKILL, -signal.SIGTERM, None]
    await ash.client.steer_batch(SteerBatch(1, "cancel"))
    with pytest.raises(UsageError, match="no batch job 4"):
        await ash.client.steer_batch(SteerBatch(4, "cancel"))


async def test_a_warning_comes_before_the_limit_and_a_requeued_job_keeps_its_number(ash, work):
    script = f'echo run $RUN >>log; trap "echo warned >>log" USR2; {GATE}'
    limit = TimeLimit(3, signal.SIGUSR2, 2, "first")
    await batch(ash, work, script, time=limit, variables=("RUN=%r",))
    await until(lambda: "warned" in lines(work / "log"))
    await ash.client.steer_batch(SteerBatch(1, "requeue"))
    (row,) = await batch_until(ash, "failed")
    assert (row.reason, row.runs, row.limit_s, row.status) == ("time", 2, 3, 124)
    assert lines(work / "log") == ["run", "0", "warned", "run", "1", "warned"]


async def test_a_signal_is_no_cancel(ash, work):
    await batch(ash, work, f'trap "exit 4" INT; touch began; {GATE}')
    await until((work / "began").exists)
    await ash.client.steer_batch(SteerBatch(1, "signal", signum=signal.SIGINT))
    assert (await batch_until(ash, "failed"))[0].status == 4


async def test_a_lost_node_requeues_a_job_unless_it_forbids_that(ash, birch, work):
    await pair(ash, birch)
    for rerun in (True, False):
        await batch(ash, work, f"echo run >>log; {GATE}", on="birch", rerun=rerun)
    await until(lambda: len(lines(work / "log")) == 2)
    await birch.reboot()
    await until(lambda: len(lines(work / "log")) == 3)
    (work / "go").touch()
    assert [(row.reason, row.runs) for row in await batch_until(ash, "done", "failed")] == [("", 2), ("node", 1)]


async def test_old_batch_jobs_leave_the_view_and_can_still_be_asked_for(ash, work, monkeypatch):
    monkeypatch.setattr("omcore.scheduling.queue.lists.old_entries.KEEP_LOADED", 0)
    monkeypatch.setattr("omcore.scheduling.queue.queue.TIDY_S", 0)
    await batch(ash, work, "exit 0")
    failed = await batch(ash, work, "exit 1")
    await until(lambda: not ash.node.jobs.queue.entries)
    await ash.revive()
    assert (await wait(ash, failed.job)).status == 1
    for awaited in ({"after_ok": (1,)}, {"after_ok": (1, 2)}, {"after_any": (2,)}):
        await batch(ash, work, "true", **awaited)
    rows = await batch_until(ash, "done", "failed", "done", "cancelled", "done")
    assert rows[3].reason == "dependency"
    await until(lambda: not ash.node.jobs.queue.entries)
    await batch_store.expire(ash.node.jobs.queue._store, time.time())
    assert await batch_rows(ash) == []
    assert (await batch(ash, work, "true")).number == 6
    await batch_until(ash, "done")


async def test_a_job_for_a_whole_node_takes_any_and_all_of_its_cores(ash, birch, work, monkeypatch):
    await pair(ash, birch)
    real = dispatch.capacity
    monkeypatch.setattr(
        dispatch, "capacity", lambda node: replace(real(node), cores=1) if node.name == "birch" else real(node)
    )
    cores = real(node_views(ash.node.context)[0]).cores
    script = f"echo $WHERE >>places; {GATE}"
    await batch(ash, work, script, indexes=(1, 2), whole_node=True, variables=("WHERE=%N:%C",))
    await until(lambda: len(lines(work / "places")) == 2)
    assert sorted(lines(work / "places")) == [f"ash:{cores}", "birch:1"]
    await waits(ash, (await batch(ash, work, "true", on="ash")).job, "ash lacks 1 core")


async def test_a_nice_job_starts_last_and_then_has_the_usual_priority(ash, work):
    async def submit(name, *wishes):
        script = f"#!/bin/sh\necho {name} >>order; until [ -e {name} ]; do sleep 0.05; done\n".encode()
        run = replace(spec(SCRIPT), cwd=str(work), script=script, queue=Resources(cores), wishes=wishes)
        await ash.client.submit_batch(SubmitBatch(run))

    cores = dispatch.capacity(node_views(ash.node.context)[0]).cores
    await submit("first")
    await batch_until(ash, "running")
    await submit("nice", "priority", "-3")
    await submit("usual")
    for name in ("first", "usual"):
        (work / name).touch()
    await until(lambda: lines(work / "order") == ["first", "usual", "nice"])
    assert [home.meta.wishes.priority for home in ash.node.jobs.homes.values() if home.end is None] == [0]


async def test_a_type_of_gpu_gets_only_cards_of_that_name(ash, work, monkeypatch):
    async def start(gpu_type):
        script = f"#!/bin/sh\necho $CUDA_VISIBLE_DEVICES >>cards; {GATE}\n".encode()
        run = replace(spec(SCRIPT), cwd=str(work), script=script, queue=Resources(1, gpus=1))
        return await ash.client.submit_batch(SubmitBatch(run, gpu_type=gpu_type))

    monkeypatch.setattr("omcore.host.sensors.gpus._listed_by_driver", lambda: ("Tesla T4", "NVIDIA A100-SXM4-40GB"))
    await ash.again()
    with pytest.raises(Refused, match="type a10; they have: NVIDIA A100-SXM4-40GB, Tesla T4"):
        await start("a10")
    await start("a100")
    await until(lambda: lines(work / "cards") == ["1"])
    await waits(ash, (await start("a100")).job, "too few free GPUs of that type")
    await start("")
    await until(lambda: lines(work / "cards") == ["1", "0"])
