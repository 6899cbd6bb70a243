"""Real engines and jobs under a lease, with links that lose every message."""

import asyncio
import contextlib
import os
import signal
import sys

import pytest

from omcore.checkpoints.recovery.keeper import holds_copy
from omcore.errors import Refused
from omcore.host.linux import procfs
from omcore.leases import witness
from omcore.shim import lease
from omcore.types import CheckpointPolicy, replace
from tests.support.engines.kit import pair, spec
from tests.support.queuekit import GATE, lines, row, submit, tasks, wait
from tests.support.waiting import until

pytestmark = pytest.mark.criu

NOTICES = """
import os, signal, time
signal.signal(signal.SIGCONT, lambda *_: open("noticed", "w").close())
with open("log", "ab", 0) as log:
    while not os.path.exists("go"):
        log.write(b"x\\n")
        time.sleep(0.02)
"""
COUNTS = f"{sys.executable} -S -c '{NOTICES}'"


@contextlib.contextmanager
def cut(one, *others):
    """Lose all messages between an engine and these others."""
    with pytest.MonkeyPatch.context() as patch:
        for sender, deaf in ((one, others), *((other, (one,)) for other in others)):
            transport, lost = sender.node.transport, {engine.node.me for engine in deaf}
            patch.setattr(
                transport, "send", lambda to, data, send=transport.send, lost=lost: to in lost or send(to, data)
            )
        yield


def hasten(*grantors):
    """Let the grantors count the silence so far as long enough."""
    for engine in grantors:
        jobs = engine.node.jobs
        for runner in tuple(jobs.leases._granted_at):
            jobs.leases._granted_at[runner] -= 20
        for promises in jobs.witness._pairs.values():
            promises.granted_at -= 20


def task_at(home):
    return next(one for one in home.node.jobs.homes.values() if one.end is None)


async def counting(ash, birch, work, **more):
    job = await submit(ash, work, [f"exec {COUNTS}"], wishes=("only", "birch"), **more)
    await counts(work)
    await until(lambda: any(copy.root_pid() for copy in birch.node.jobs.copies.values()))
    return job, next(copy.root_pid() for copy in birch.node.jobs.copies.values())


async def counts(work):
    before = len(lines(work / "log"))
    await until(lambda: len(lines(work / "log")) > before + 3)


def is_gone(runner, job):
    """A node remembers for some time that a copy has ended there."""
    copy = runner.node.jobs.copies.get(job)
    return copy is None or not (holds_copy(copy) or copy.pods)


async def witnessed(cedar):
    await until(lambda: any(one.highest for one in cedar.node.jobs.witness._pairs.values()))


async def stays_running(pid):
    """Watch a process for longer than a lease holds."""
    with pytest.raises(AssertionError, match="in vain"):
        await until(lambda: procfs.state(pid) in "tT", 4)


async def test_a_task_freezes_without_its_grantors_and_resumes_unnoticed(three, work):
    ash, birch, cedar = three
    job, pid = await counting(ash, birch, work)
    with cut(birch, ash, cedar):
        await until(lambda: procfs.state(pid) == "t")
        view = await birch.until(lambda view: any("it is frozen on birch" in one.note for one in view.jobs))
        assert {one.state_word for one in view.jobs} == {"stalled"}
        await until(lambda: "a task there restarts elsewhere after 20 s of silence" in row(ash, job).note)
    await counts(work)
    (work / "go").touch()
    assert (await wait(ash, job)).status == 0
    assert ([task.runs for task in await tasks(ash, job)], (work / "noticed").exists()) == ([1], False)


@pytest.mark.parametrize("update", [False, pytest.param(True, marks=pytest.mark.long)])
async def test_a_revoked_task_runs_elsewhere_and_its_old_copy_never_resumes(three, work, update):
    ash, birch, cedar = three
    job, pid = await counting(ash, birch, work, retries=1)
    await witnessed(cedar)
    await ash.client.set_job(job, ("only", "any"))
    with cut(birch, ash, cedar):
        await until(lambda: procfs.state(pid) == "t")
        hasten(ash, cedar)
        await counts(work)
        (work / "go").touch()
        assert (await wait(ash, job)).status == 0
    (work / "go").unlink()
    before = lines(work / "log")
    if update:
        await birch.revive()
    await until(lambda: procfs.state(pid) in "XZ" and not birch.node.jobs.copies)
    assert lines(work / "log") == before
    note = "an earlier run on birch was interrupted by the silence of that node"
    assert [(task.runs, task.state, task.note) for task in await tasks(ash, job)] == [(2, "done", note)]


@pytest.mark.long
async def test_a_runner_that_its_witness_hears_is_left_alone(three, work):
    ash, birch, cedar = three
    job, pid = await counting(ash, birch, work)
    await witnessed(cedar)
    with cut(birch, ash):
        await stays_running(pid)
        hasten(ash)
        await until(lambda: "its witness cedar has heard from that node" in task_at(ash).restart_note)
    (work / "go").touch()
    assert (await wait(ash, job)).status == 0
    assert [task.runs for task in await tasks(ash, job)] == [1]


@pytest.mark.long
async def test_a_home_and_a_witness_that_are_shut_down_freeze_nothing(three, work):
    ash, birch, cedar = three
    job, pid = await counting(ash, birch, work)
    await witnessed(cedar)
    first = task_at(ash).meta.leases
    await ash.close()
    await stays_running(pid)
    await cedar.close()
    await stays_running(pid)
    await asyncio.gather(ash.reopen(), cedar.reopen())
    await until(lambda: [(one.witness, one in first) for one in task_at(ash).meta.leases] == [(cedar.node.me, False)])
    with cut(birch, ash, cedar):
        await until(lambda: procfs.state(pid) == "t")


@pytest.mark.long
async def test_with_two_nodes_work_waits_until_a_third_joins(ash, birch, cedar, work, monkeypatch):
    monkeypatch.setattr("omcore.decisions.lease_rules.holds_s", lambda lease: 2.0)
    ash.node.context.config = replace(ash.config, restart_after_s=20.0)
    await pair(ash, birch)
    job, pid = await counting(ash, birch, work)
    with cut(birch, ash):
        await stays_running(pid)
        hasten(ash)
        await until(lambda: "because no third node is its witness" in row(ash, job).note)
    await cedar.client.join(await ash.client.invite())
    await until(lambda: [one.witness for one in task_at(ash).meta.leases] == [cedar.node.me])
    with cut(birch, ash, cedar):
        await until(lambda: procfs.state(pid) == "t")


@pytest.mark.parametrize("more", [{"restart": "auto"}, {"checkpoints": CheckpointPolicy(600, "ask")}], ids=str)
async def test_a_list_may_do_without_a_lease(three, work, more):
    ash, birch, _ = three
    await submit(ash, work, [f"echo x >log; {GATE}"], on="birch", **more)
    await until(lambda: lines(work / "log"))
    assert (task_at(ash).meta.leases, birch.node.jobs.holder._held) == ((), {})


async def test_a_shim_that_hangs_does_not_keep_its_job_running(three, work):
    ash, birch, cedar = three
    job, pid = await counting(ash, birch, work)
    shim = next(copy.pod.shim_pid for copy in birch.node.jobs.copies.values())
    holds = "import ctypes; p = ctypes.CDLL(None).ptrace; print(p(0x4206, {0}, 0, 0) or p(0x4207, {0}, 0, 0)); input()"
    pipes = {"stdin": asyncio.subprocess.PIPE, "stdout": asyncio.subprocess.PIPE}
    tracer = await asyncio.create_subprocess_exec(sys.executable, "-u", "-c", holds.format(shim), **pipes)
    try:
        if await tracer.stdout.readline() != b"0\n":
            pytest.skip("this user may not trace a shim")
        await stays_running(pid)  # renewals need no main loop
        with cut(birch, ash, cedar):
            await until(lambda: procfs.state(pid) == "T")
    finally:
        await tracer.communicate(b"\n")
    await counts(work)
    (work / "go").touch()
    assert (await wait(ash, job)).status == 0


async def always(ash, work, on="birch"):
    run = replace(spec(sys.executable, "-S", "-c", NOTICES, on=on, detach=True), cwd=str(work))
    job = (await ash.client.start(replace(run, checkpoints=CheckpointPolicy(600), restart="always"))).job
    await counts(work)
    return job


@pytest.mark.long
async def test_a_lease_follows_a_move_and_needs_a_checkpoint(three, work, monkeypatch):
    ash, birch, cedar = three
    monkeypatch.setattr("omcore.checkpoints.recovery.protected.FIRST_S", 600.0)
    job = await always(ash, work, on="")
    assert task_at(ash).meta.leases == ()
    monkeypatch.setattr(ash.node.jobs.recovery, "moved", lambda home: None)
    await ash.client.migrate(job, "cedar")
    pid = cedar.node.jobs.copies[job].root_pid()
    with cut(cedar, ash, birch):
        await until(lambda: cedar.node.jobs.holder.is_frozen(job))
        await until(lambda: row(ash, job).doubt)
        hasten(ash, birch)
        await until(lambda: "because it has no checkpoint yet" in row(ash, job).doubt.text)
        before = lines(work / "log")
        with pytest.raises(AssertionError, match="in vain"):
            await until(lambda: procfs.state(pid) in "XZ" or lines(work / "log") != before, 1)
    await counts(work)  # a grant resumes it, and its home hears of that a moment later
    await ash.names("ash", "birch", "cedar")
    await until(lambda: not row(ash, job).doubt)
    await ash.client.migrate(job, "home")
    assert not (work / "noticed").exists()


@pytest.mark.long
async def test_a_takeover_needs_a_release_or_a_person(three, work):
    ash, birch, cedar = three
    job = await always(ash, work)
    await ash.close()
    takeovers = birch.node.jobs.takeovers
    with cut(birch, cedar):
        with pytest.raises(Refused, match="ash may restart it elsewhere, and cedar does not rule that out"):
            await takeovers.take_over(job, anyway=True, unasked=True)
        await until(lambda: birch.node.jobs.holder.is_frozen(job))
    await takeovers.take_over(job, anyway=True, unasked=True)
    assert cedar.node.jobs.witness._pairs[ash.node.me, birch.node.me].stored.released
    await counts(work)
    assert not birch.node.jobs.holder._held
    birch.node.jobs.homes[job].signal(signal.SIGKILL)


@pytest.mark.long
async def test_a_witness_keeps_its_promises_or_is_none(three, work):
    ash, birch, cedar = three
    job, pid = await counting(ash, birch, work)
    await witnessed(cedar)
    key = ash.node.me, birch.node.me
    with cut(birch, ash, cedar):
        await until(lambda: procfs.state(pid) == "t")
        hasten(ash, cedar)
        await until(lambda: row(ash, job).queue.waiting)
    revoked = cedar.node.jobs.witness._pairs[key].stored.revoked
    await cedar.reboot()
    assert cedar.node.jobs.witness._pairs[key].stored.revoked == revoked > 0
    await cedar.close()
    (cedar.places.state / witness.FILE).write_text("{")
    await cedar.reopen()
    with pytest.raises(Refused, match="cannot read its leases.json"):
        cedar.node.jobs.witness._of(*key)


async def test_late_writes_are_named_beside_the_list(three, work, monkeypatch):
    ash, birch, cedar = three
    monkeypatch.setattr("omcore.leases.old_copies.NetworkMounts", lambda: _Network(work))
    job, pid = await counting(ash, birch, work)
    await witnessed(cedar)
    with cut(birch, ash, cedar):
        await until(lambda: procfs.state(pid) == "t")
        hasten(ash, cedar)
        await until(lambda: row(ash, job).queue.waiting)
    await until(lambda: f"the old copy of sweep.1 on birch may have written late: {work}/log" in row(ash, job).note)


async def test_a_node_that_has_just_returned_is_a_witness_at_once(three, work, monkeypatch):
    ash, birch, cedar = three
    monkeypatch.setattr("omcore.leases.home.LOOK_S", 600.0)
    ash.node.jobs.leases._able = ash.node.context.now(), [birch.node.me]
    await counting(ash, birch, work)
    assert [lease.witness for lease in task_at(ash).meta.leases] == [cedar.node.me]


def keeps_its_lease(runner):
    """Give a runner's jobs the deadline that they seem to have after a pause in which its clocks stood still."""
    for held in runner.node.jobs.holder._held.values():
        held.set(lease.now_ns() + 600 * 10**9)


async def test_a_copy_whose_clock_stood_still_freezes_as_soon_as_its_witness_refuses(three, work):
    ash, birch, cedar = three
    job, pid = await counting(ash, birch, work)
    await witnessed(cedar)
    with cut(birch, ash):
        with cut(birch, cedar):
            await until(lambda: procfs.state(pid) == "t")
            keeps_its_lease(birch)
            await counts(work)
            hasten(ash, cedar)
            await until(lambda: row(ash, job).queue.waiting)
        await until(lambda: procfs.state(pid) == "t")


@pytest.mark.parametrize("old_copy", ["runs", "has ended", "is buried"])
async def test_a_task_is_not_done_if_its_old_copy_has_run_beside_it(three, work, old_copy):
    ash, birch, cedar = three
    line = "mkdir first && until test -e stop; do echo x >>log; sleep 0.05; done; true"
    job = await submit(ash, work, [line], wishes=("only", "birch"))
    await counts(work)
    await witnessed(cedar)
    await ash.client.set_job(job, ("only", "any"))
    (held,) = birch.node.jobs.holder._held.values()
    with cut(birch, ash, cedar):
        await until(held.stands_since_ns)
        keeps_its_lease(birch)
        hasten(ash, cedar)
        assert (await wait(ash, job)).status == 0
        if old_copy != "runs":
            (work / "stop").touch()
            await until(lambda: held.ended_ns)
        if old_copy == "is buried":  # its home confirms the end before it tells of the revocation
            ash.node.jobs.leases._telling.add(birch.node.me)
    if old_copy == "is buried":
        await until(lambda: is_gone(birch, held.job))
        ash.node.jobs.leases._telling.clear()
    await until(lambda: row(ash, job).status == 1)
    await until(lambda: is_gone(birch, held.job))
    assert "old copy of sweep.1 on birch has run after the restart" in (await tasks(ash, job, "failed"))[0].note


@pytest.mark.parametrize("paused", [True, pytest.param(False, marks=pytest.mark.long)])
async def test_a_restarted_job_fails_only_if_its_old_copy_has_run_beside_it(three, work, paused):
    ash, birch, cedar = three
    run = spec(sys.executable, "-S", "-c", NOTICES.replace("log.write", "len"), on="birch", detach=True)
    run = replace(run, name="sim", cwd=str(work), checkpoints=CheckpointPolicy(600), restart="always")
    job = (await ash.client.start(run)).job
    await until((work / "log").exists)
    await ash.client.checkpoint(job)
    await witnessed(cedar)
    pid, home = birch.node.jobs.copies[job].root_pid(), ash.node.jobs.homes[job]
    with cut(birch, ash, cedar):
        await until(lambda: procfs.state(pid) == "t")
        if paused:
            keeps_its_lease(birch)
        hasten(ash, cedar)
        await until(lambda: home.end is None and home.runner != birch.node.me)
    await until(lambda: procfs.state(pid) in "XZ" and not birch.node.jobs.copies and bool(home.meta.spoiled) == paused)
    (work / "go").touch()
    ended = await wait(ash, job)
    assert (ended.status, "old copy of sim on birch has run after the restart" in ended.note) == (int(paused), paused)


@pytest.mark.parametrize(
    ("status", "retries", "told_by"),
    [
        (0, 0, "lease"),
        pytest.param(7, 1, "lease", marks=pytest.mark.long),
        pytest.param(0, 0, "checkpoints", marks=pytest.mark.long),
    ],
)
async def test_a_task_that_has_resumed_and_ended_is_failed_by_its_old_copy(
    three, work, monkeypatch, status, retries, told_by
):
    ash, birch, cedar = three
    if told_by == "checkpoints":
        monkeypatch.setattr(birch.node.jobs.holder, "_obsolete", lambda held: None)
    waits = 'import os, time\nopen("up", "w").close()\nwhile not os.path.exists("go"): time.sleep(0.02)\n'
    (work / "waits.py").write_text(f"{waits}raise SystemExit({status})")
    more = {"checkpoints": CheckpointPolicy(600), "retries": retries}
    job = await submit(ash, work, [f"exec {sys.executable} -S waits.py"], wishes=("only", "birch"), **more)
    await until((work / "up").exists)
    await ash.client.checkpoint((home := task_at(ash)).id)
    await witnessed(cedar)
    await ash.client.set_job(job, ("only", "any"))
    (held,) = birch.node.jobs.holder._held.values()
    pid = birch.node.jobs.copies[home.id].root_pid()
    with cut(birch, ash, cedar):
        await until(held.stands_since_ns)
        keeps_its_lease(birch)
        await until(lambda: not held.stands_since_ns())
        os.kill(pid, signal.SIGSTOP)  # it may run, as far as its node knows, but does not end
        hasten(ash, cedar)
        await until(lambda: home.end is None and home.runner != birch.node.me)
        (work / "go").touch()
        assert (await wait(ash, job)).status == bool(status)
    await until(lambda: "old copy" in row(ash, job).note)
    (task,) = await tasks(ash, job)
    assert (task.state, task.status, task.runs) == ("failed", status or 1, 1 + retries)
    assert "old copy of sweep.1 on birch has run after the restart" in task.note


class _Network:
    def __init__(self, place):
        self._place = str(place)

    def kind_at(self, path):
        return "nfs" * path.startswith(self._place)
