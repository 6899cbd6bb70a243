"""The balancer offers a process on an old or a sibling's inspection, but takes it only after one of its own."""

import asyncio
import itertools
import os
import signal
import sys
import time
from types import SimpleNamespace

import pytest

from omcore.adoption.balancer_rules import TALKS
from omcore.decisions.facts import Candidate
from omcore.host.linux.proc import stat, tree
from omcore.moves.parts.leaver import Leaver
from omcore.moves.parts.runner import PartRunner
from omcore.preflight import workers
from omcore.scheduling.driver import busy_processes
from omcore.scheduling.driver.child_checks import NOT_COUNTED
from tests.forwarding.kit import POOL
from tests.support.engines.balancing import balanced
from tests.support.engines.kit import meet
from tests.support.waiting import until
from tests.support.workers.kit import MARKS, job

pytestmark = MARKS
BUSY = "import os\nwhile not os.path.exists('stop'): pass\n"
CHANGES = f"""import os, signal, sys
signal.signal(signal.SIGUSR1, lambda *_: os.execvp("env", ["env", *sys.argv[1:], sys.executable, "second.py"]))
{BUSY}"""
SECOND = f"import os\nopen('changed', 'w').close()\n{BUSY}"
WATCHES = f"import ctypes\nlibc = ctypes.CDLL(None)\nlibc.inotify_add_watch(libc.inotify_init(), b'/etc', 2)\n{SECOND}"


@pytest.fixture(autouse=True)
def soon(monkeypatch):
    monkeypatch.setattr(busy_processes, "LEAST_CPU_S", 0.3)


def script(ash, root, line, **files):
    (root / "work").mkdir()
    for name, text in files.items():
        (root / "work" / f"{name}.py").write_text(text)
    return job(ash, root, "sh", "-c", line, sys.executable)


async def offered(ash, count):
    """The processes that the balancer would offer, if it were not told to keep them."""
    await ash.client.set_node("ash", ("stay", "on"))
    await balanced(ash, 6.0)
    processes = ash.node.balancer._processes
    await until(lambda: [one.why_stays for one in processes._known.values()] == [""] * count)
    return sorted(processes._known.values(), key=lambda one: int(one.name))


@pytest.mark.long
@pytest.mark.parametrize("when", ["before the move", "before the freeze"])
@pytest.mark.parametrize(
    ("second", "setting", "why"),
    [(WATCHES, "", "inotify"), (SECOND, "OMVIEW_STAY=1", "OMVIEW_STAY=1")],
    ids=["watch", "stay"],
)
async def test_a_process_that_has_become_another_program_stays(
    root, ash, birch, monkeypatch, when, second, setting, why
):
    await meet(ash, birch)
    line = f"$0 first.py {setting} & $0 first.py & wait"
    async with script(ash, root, line, first=CHANGES, second=second) as made:
        (one, _), save = await offered(ash, 2), Leaver.save

        async def change(*words, **named):
            os.kill(one.unit.pid, signal.SIGUSR1)
            await until((made.place / "changed").exists)
            return await save(*words, **named) if words else None

        if when == "before the move":
            await change()
        else:
            monkeypatch.setattr(Leaver, "save", change)
        await ash.node.balancer._move(one.id, birch.node.info.number)
        assert why in one.why_stays
        assert await made.end() == (0, [])


@pytest.fixture
def looks(monkeypatch):
    monkeypatch.setattr("omcore.scheduling.driver.child_checks.STANDS_FOR_S", 600.0)
    looks, look = [], PartRunner.look
    monkeypatch.setattr(PartRunner, "look", lambda *words, **more: looks.append(words) or look(*words, **more))
    return looks


@pytest.mark.long
async def test_a_pool_of_short_tasks_is_inspected_once(root, ash, looks):
    async with job(ash, root, sys.executable, "-c", POOL, "0.001") as made:
        await balanced(ash, 6.0)
        processes = ash.node.balancer._processes
        await until(lambda: [one.why_stays for one in processes._known.values()].count(TALKS) >= 2)
        assert len(looks) == 1
        assert await made.end() == (0, [])


@pytest.mark.long
async def test_one_calm_sample_does_not_decide_for_a_pool(root, ash, monkeypatch):
    """On a busy machine no worker may run while the semaphores are sampled."""
    samples = iter([0.0])
    monkeypatch.setattr(workers, "unrest", lambda _: next(samples, 1.0))
    async with job(ash, root, sys.executable, "-c", POOL, "0.1", "takes a semaphore all the time") as made:
        await balanced(ash, 6.0)
        processes = ash.node.balancer._processes
        await until(lambda: [one.why_stays for one in processes._known.values()].count(TALKS) >= 2, 30)
        assert await made.end() == (0, [])


async def test_semaphores_are_sampled_until_the_workers_have_run(root, ash, monkeypatch):
    """Stopped workers stand for those that a crowded node does not run during the first hundred samples."""
    async with job(ash, root, sys.executable, "-c", POOL, "0.1", "takes a semaphore all the time") as made:
        await until(lambda: "here" in made.said)
        (parent,), samples = ash.node.jobs.jobs.roots(), itertools.count()
        pool = tree(parent)[1:]

        def send(signum):
            for pid in pool:
                os.kill(pid, signum)

        def pause(seconds):
            if next(samples) == 100:
                send(signal.SIGCONT)
            time.sleep(seconds)

        send(signal.SIGSTOP)
        await until(lambda: all(stat(pid).state == "T" for pid in pool))
        monkeypatch.setattr(workers, "time", SimpleNamespace(sleep=pause))
        assert await asyncio.to_thread(workers.unrest, pool[0]) > 0
        assert await made.end() == (0, [])


LATER_WORKER = f"""import os, time
def start():
    if not os.fork():
        exec({BUSY!r})
        os._exit(0)
start(), start()
while not os.path.exists("go"):
    time.sleep(0.1)
os.pipe()
start()
os.wait(), os.wait(), os.wait()
"""


async def test_a_worker_does_not_leave_on_the_inspection_of_a_plain_sibling(root, ash, birch, looks):
    await meet(ash, birch)
    async with script(ash, root, "exec $0 first.py", first=LATER_WORKER) as made:
        await offered(ash, 2)
        (made.place / "go").touch()
        *_, worker = await offered(ash, 3)
        assert len(looks) == 1
        await ash.node.balancer._move(worker.id, birch.node.info.number)
        assert NOT_COUNTED in worker.why_stays
        assert await made.end() == (0, [])


async def test_one_inspection_stands_for_siblings_until_they_leave(root, ash, birch, looks):
    await meet(ash, birch)
    line = "$0 first.py & $0 first.py & until [ -e go ]; do sleep 0.2; done; $0 second.py & wait"
    async with script(ash, root, line, first=BUSY, second=WATCHES) as made:
        await offered(ash, 2)
        (made.place / "go").touch()
        _, like, unlike = await offered(ash, 3)
        assert len(looks) == 1
        await ash.node.balancer._move(unlike.id, birch.node.info.number)
        assert "inotify" in unlike.why_stays
        assert "inotify" in await ash.node.balancer._processes._why_stays(unlike)
        await ash.node.balancer._move(part := like.id, birch.node.info.number)
        assert ash.node.jobs.homes[part].runner == birch.node.me
        assert await made.end() == (0, [])


@pytest.mark.long
async def test_saving_a_process_does_not_count_as_load_of_its_job(root, ash):
    async with script(ash, root, "$0 first.py & $0 first.py & wait", first=BUSY) as made:
        one, _ = await offered(ash, 2)

        def rest(load):
            return ash.node.balancer._processes.beside([Candidate(made.id, load=load)], ash.node.now())[-1].load

        before, one.leaving = rest(3.0), True
        assert rest(5.0) == before
        one.leaving = False
        assert rest(5.0) == pytest.approx(before + 2)
        assert await made.end() == (0, [])
