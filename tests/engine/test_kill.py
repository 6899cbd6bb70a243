"""`omview kill` ends what it names, and the job's record says why it has ended."""

import itertools
import os
import signal
import sys
from pathlib import Path

import pytest

from omcore.errors import PeerUnreachable
from omcore.host.linux import procfs
from omcore.host.linux.proc import tree
from omcore.protocol import requests
from omcore.setup.lab import cgroups
from omcore.types import ProcKey, replace
from omview.cli.jobs import kill
from tests.support import queuekit
from tests.support.engines.faults import lost
from tests.support.engines.kit import attached, pair, spec
from tests.support.pods.kit import CRIU
from tests.support.queuekit import row, wait
from tests.support.waiting import until

pytestmark = pytest.mark.io
NOTES_SIGNALS = """
import os, signal, sys, time
name = sys.argv[1]
def note(number, _):
    with open(name, "a") as file:
        print(number, file=file)
for number in (signal.SIGUSR1, signal.SIGTERM):
    signal.signal(number, note)
open(name + ".pid", "w").write(str(os.getpid()))
while not os.path.exists("stop"):
    time.sleep(0.02)
"""
NOTER = f"{sys.executable} -S notes.py"


async def start(at, place, script, *names, **more):
    (place / "notes.py").write_text(NOTES_SIGNALS)
    job = (await at.client.start(replace(spec("sh", "-c", script, detach=True), cwd=str(place), **more))).job
    await until(lambda: all((place / f"{name}.pid").exists() for name in names))
    return job


def noted(place, name):
    return [int(word) for word in (place / name).read_text().split()] if (place / name).exists() else []


async def test_each_process_gets_the_signal_once_whatever_its_group(ash, birch, work):
    await pair(ash, birch)
    names = ("first", "session")
    job = await start(ash, work, f"setsid {NOTER} session & exec {NOTER} first", *names, on="birch")
    for count, number in enumerate((signal.SIGUSR1, signal.SIGTERM), 1):
        await ash.client.signal(job, number)
        await until(lambda count=count: all(len(noted(work, name)) >= count for name in names))
    (work / "stop").touch()
    ended = await wait(ash, job)
    assert [noted(work, name) for name in names] == [[signal.SIGUSR1, signal.SIGTERM]] * 2
    assert (ended.status, ended.cancelled) == (-signal.SIGTERM, True)


async def test_a_task_under_timeout_gets_sigterm(ash, work):
    (work / "notes.py").write_text(NOTES_SIGNALS)
    job = await queuekit.submit(ash, work, [f"cd . && timeout 2h {NOTER} task >log"])
    await until((work / "task.pid").exists)
    await ash.client.signal(job, signal.SIGTERM)
    await until(lambda: signal.SIGTERM in noted(work, "task"))
    (work / "stop").touch()
    assert (await wait(ash, job)).cancelled


@pytest.mark.criu
@pytest.mark.skipif(CRIU is None, reason="no CRIU")
async def test_the_groups_of_a_part_get_the_signal_once(ash, birch, work):
    await pair(ash, birch)
    script = f"sh -c 'setsid {NOTER} inner & exec {NOTER} part' & exec {NOTER} first"
    job = await start(ash, work, script, *(names := ("first", "part", "inner")))
    await until((work / "part.pid").read_text)
    await ash.client.move_part(job, int((work / "part.pid").read_text()), "birch")
    await ash.client.signal(job, signal.SIGUSR1)
    await until(lambda: all(noted(work, name) for name in names))
    (work / "stop").touch()
    await wait(ash, job)
    assert [noted(work, name) for name in names] == [[signal.SIGUSR1]] * 3


async def test_a_terminal_continues_all_that_kill_has_stopped_and_signals_only_the_first_group(ash, work):
    job = await start(ash, work, f"setsid {NOTER} session & exec {NOTER} first", "first", "session")
    pids = tree(ash.node.jobs.copies[job].root_pid())
    await ash.client.signal(job, signal.SIGSTOP)
    await until(lambda: [procfs.stat(pid).state for pid in pids] == ["T", "T"])
    terminal = ash.client.attach(requests.Attach(job))
    await attached(terminal)
    terminal.send(requests.SendSignal(signal.SIGCONT))
    terminal.send(requests.SendSignal(signal.SIGUSR1))
    await until(lambda: noted(work, "first"))
    (work / "stop").touch()
    assert "killed" not in (await wait(ash, job)).note
    assert noted(work, "session") == []


async def test_kill_goes_on_after_a_job_that_has_ended_and_the_others_are_cancelled(ash, work, monkeypatch, capsys):
    over = await start(ash, work, "exit 3", name="over")
    await wait(ash, over)
    jobs = [
        await start(ash, work, "exec sleep 600", name="plain"),
        await start(ash, work, "trap 'exit 1' TERM; touch tidy.pid; sleep 600 & wait", "tidy", name="tidy"),
    ]
    monkeypatch.setattr("omview.cli.jobs.with_client", lambda session: session(ash.client))
    assert await kill.main(["over", "plain", "tidy"], standalone_mode=False) == 1
    out, err = capsys.readouterr()
    assert err == "omview: over has ended.\n"
    assert out == "sent SIGTERM to plain\nsent SIGTERM to tidy\n"
    assert [(await wait(ash, job)).status for job in jobs] == [-signal.SIGTERM, 1]
    await ash.again()
    assert [row(ash, job).cancelled for job in (over, *jobs)] == [False, True, True]
    assert row(ash, jobs[0]).note == "it was cancelled"


@pytest.fixture
def little_memory():
    """A file to which a process writes 0 to be limited to 32 MiB."""
    for hierarchy in cgroups.hierarchies():
        group = Path(hierarchy.upwards[0]) / f"omview-test-{os.getpid()}"
        try:
            group.mkdir()
        except OSError:
            continue
        limits = [group / name for name in ("memory.limit_in_bytes", "memory.memsw.limit_in_bytes", "memory.max")]
        try:
            if [limit.write_text(str(32 << 20)) for limit in limits if limit.exists()]:
                if (group / "memory.swap.max").exists():
                    (group / "memory.swap.max").write_text("0")
                yield group / "cgroup.procs"
                return
        finally:
            group.rmdir()
    pytest.skip("no control group can limit memory here")


@pytest.mark.long
async def test_a_job_that_the_kernel_kills_for_lack_of_memory_says_so(ash, work, little_memory):
    suicide = await wait(ash, await start(ash, work, "kill -9 $$"))
    assert (suicide.status, suicide.note, suicide.cancelled) == (-signal.SIGKILL, "", False)
    greedy = f"{sys.executable} -S -c 'import os; os.urandom(200 << 20)'"
    for script, note in (
        (f"exec {greedy}", "the kernel of ash killed it for lack of memory"),
        (f"{greedy}; exit $?", "the kernel of ash killed one of its processes for lack of memory"),
    ):
        job = await start(ash, work, f"echo 0 >{little_memory} && {script}")
        assert (await wait(ash, job)).note == note


async def test_only_a_sigkill_from_nobody_else_is_put_down_to_memory(ash, work, monkeypatch):
    monkeypatch.setattr("omcore.host.sensors.memory_kills.oom_kills", itertools.count(1 << 40).__next__)
    killed = await start(ash, work, "exec sleep 600")
    await ash.client.signal(killed, signal.SIGKILL)
    jobs = [killed, await start(ash, work, "kill $$"), await start(ash, work, "kill -9 $$")]
    notes = [(await wait(ash, job)).note for job in jobs]
    assert notes == ["it was cancelled", "", "the kernel of ash killed it for lack of memory"]


async def test_a_command_for_a_lost_node_is_refused_at_once(ash, birch):
    await pair(ash, birch)
    client, process = ash.client, ProcKey(birch.node.info.number, 1, 1)
    await birch.close()
    await lost(ash, "birch")
    for command in (
        lambda: client.start(spec("true", on="birch", detach=True)),
        lambda: anext(client.drain_node("birch", "drain")),
        lambda: client.set_node("birch", ("block",)),
        lambda: client.hardware(process.node),
        lambda: client.inside(process),
        lambda: client.renice(process, 5),
        lambda: client.adopt_at(process, "ash"),
    ):
        with pytest.raises(PeerUnreachable, match="birch is lost"):
            await command()
    assert not ash.node.jobs.homes
