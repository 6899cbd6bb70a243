"""A part's signals and leftovers: each scene runs plainly and with a part, and must print the same."""

import asyncio
import os
import sys
from functools import partial
from pathlib import Path

import pytest

from omcore.forwarding import fuse
from omcore.host.linux import procfs
from omcore.host.linux.proc import tree
from tests.support.engines.kit import pair, spec
from tests.support.engines.parts import job
from tests.support.userkit import as_nobody
from tests.support.waiting import until
from tests.support.workers import kit

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.slow, pytest.mark.shares_engines]

START = """
import os, signal, sys, time
from signal import SIGCONT, SIGRTMIN, SIGSTOP, SIGTSTP, SIGUSR1, SIGUSR2
os.chdir(sys.argv[1])
def until(done):
    while not done():
        time.sleep(0.01)
def wait(name):
    until(lambda: os.path.exists(name))
def note(name, text=""):
    with open(name + ".new", "w") as file:
        file.write(str(text))
    os.rename(name + ".new", name)
def read(name):
    wait(name)
    return open(name).read()
def state(pid):
    return open(f"/proc/{pid}/stat").read().rpartition(")")[2].split()[0]
signal.pthread_sigmask(signal.SIG_BLOCK, [SIGUSR1, SIGUSR2, SIGRTMIN, SIGRTMIN + 1])
out, into = os.pipe()
if not (child := os.fork()):
    os.dup2(into, 1)
    os.closerange(3, 99)
    os.setpgid(0, 0)
    note("child", os.getpid())
    wait("go")
else:
    os.close(into)
"""
LATE_CHILD = """
if child:
    os.read(out, 1)
    note("half")
    wait("on")
    os.kill(child, SIGUSR1)
    os.killpg(child, SIGUSR2)
    os.wait()
    note("result", read("upper") + read("lower"))
else:
    if below := os.fork():
        print(flush=True)
    signal.sigwait([SIGUSR2])
    note("upper" if below else "lower", SIGUSR1 in signal.sigpending())
    below and os.wait()
"""
STOPS = """
if child:
    os.read(out, 1)
    note("half")
    wait("on")
    seen = []
    for send, number, wanted in (os.kill, SIGTSTP, "T-"), (os.kill, SIGSTOP, "T-"), (os.killpg, SIGSTOP, "TT"):
        send(child, number)
        seen.append(os.WSTOPSIG(os.waitpid(child, os.WUNTRACED)[1]))
        until(lambda: read("states") == wanted)
        send(child, SIGCONT)
        until(lambda: read("states") == "--")
    note("over")
    note("result", (seen, os.wait()[1]))
elif not (below := os.fork()):
    wait("over")
elif not (watcher := os.fork()):
    os.setpgid(0, 0)
    print(flush=True)
    while not os.path.exists("over"):
        note("states", "".join("T" if state(pid) == "T" else "-" for pid in (os.getppid(), below)))
        time.sleep(0.02)
else:
    os.waitpid(watcher, 0)
"""
TO_PARENT = """
if child:
    seen = [signal.sigwaitinfo([SIGRTMIN]).si_pid == child]
    note("half")
    os.wait()
    while info := signal.sigtimedwait([SIGUSR1, SIGRTMIN, SIGRTMIN + 1], 0):
        seen.append((info.si_signo, info.si_pid == child))
    note("result", seen)
else:
    os.kill(os.getppid(), SIGRTMIN)
    wait("on")
    for number in SIGRTMIN + 1, SIGRTMIN + 1, SIGUSR1:
        os.kill(os.getppid(), number)
    os._exit(0)
"""
CLEANS_UP = """
if child:
    note("half")
    note("result", (os.waitpid(child, 0)[1], os.read(out, 99)))
else:
    wait("on")
    parent = os.getpid()
    if not os.fork():
        until(lambda: os.getppid() != parent)
        time.sleep(0.2)
        os.write(1, b"last words")
    os._exit(3)
"""
SCENES = {"late_child": LATE_CHILD, "stops": STOPS, "to_parent": TO_PARENT, "cleans_up": CLEANS_UP}


@pytest.mark.parametrize("upset", [False, pytest.param(True, marks=pytest.mark.long)], ids=["calm", "upset"])
@pytest.mark.parametrize("scene", SCENES)
async def test_it_is_as_in_a_plain_run(root, ash, birch, scene, upset, monkeypatch):
    plain, spread = root / "plain", root / "spread"
    plain.mkdir()
    spread.mkdir()
    (root / "scene.py").write_text(START + SCENES[scene])
    words = sys.executable, str(root / "scene.py")
    (plain / "go").touch()
    (plain / "on").touch()
    assert await (await asyncio.create_subprocess_exec(*words, plain)).wait() == 0
    await pair(ash, birch)
    if scene == "stops":
        kit.parts_leave_as("plain", monkeypatch)  # a stopped deputy does not serve a live /tmp
    started = await ash.client.start(spec(*words, str(spread), detach=True))
    await until((spread / "child").exists)
    part = await ash.client.move_part(started.job, int((spread / "child").read_text()), "birch")
    (spread / "go").touch()
    await until((spread / "half").exists)
    if upset:
        await ash.client.migrate(part.job, "ash")
        await ash.client.migrate(started.job, "birch")
        await ash.revive()
    (spread / "on").touch()
    await until((spread / "result").exists)
    assert (spread / "result").read_text() == (plain / "result").read_text()


LIVE = pytest.param("live", marks=kit.needs_forwarding)


async def after_its_part(root, ash, birch, last_words):
    """Run a job whose part ends with these words, and return what the job has said and its last remark."""
    await pair(ash, birch)
    part = f"until [ -e go ]; do :; done; {last_words} & exit 7"
    async with job(ash, root, f"cd $1; sh -c '{part}' 2>/dev/null; echo status $?") as made:
        await until(lambda: made.find(part))
        await ash.client.adopt(made.find(part), "birch")
        home = ash.node.jobs.homes[made.id]
        (root / "go").touch()
    return made.said, home.with_remark("")


@pytest.mark.long
@pytest.mark.parametrize("kind", ["plain", LIVE])
@pytest.mark.parametrize("rest", ["(sleep 6; echo whole >result)", 'setsid sh -c "sleep 6; echo whole >result" >&-'])
async def test_what_a_part_leaves_in_the_background_is_not_killed(root, ash, birch, kind, rest, monkeypatch):
    kit.parts_leave_as(kind, monkeypatch)
    assert await after_its_part(root, ash, birch, rest) == (b"status 7\n", "")
    if kind == "plain" and "setsid" in rest:  # these nodes have the same files, so such a daemon outlives the job
        await until(lambda: (root / "result").exists() and (root / "result").read_text())
    assert (root / "result").read_text() == "whole\n"


SERVER = """
import select, socket
listener = socket.create_server(("127.0.0.1", 0))
open("listens", "w").close()
select.select([listener], [], [], 60)
"""


@pytest.mark.long
@kit.needs_forwarding
async def test_a_daemon_of_a_worker_does_not_keep_its_job(root, ash, birch, monkeypatch):
    kit.parts_leave_as("live", monkeypatch)
    (root / "serve.py").write_text(SERVER)
    said = await after_its_part(root, ash, birch, f"setsid {sys.executable} serve.py >/dev/null")
    assert (said[0], (root / "listens").exists()) == (b"status 7\n", True)


POOL = """
import multiprocessing, os
with multiprocessing.get_context("fork").Pool(2) as pool:
    print(*(f"worker {one.pid}" for one in multiprocessing.active_children()), sep="\\n", flush=True)
    while not os.path.exists("stop"):
        if os.path.exists("go"):
            assert pool.map(os.system, ["sleep 0.5"] * 4, 1) == [0] * 4
        pool.map(sum, [range(2000000)] * 8, 1)
"""


@pytest.mark.long
@pytest.mark.skipif(not fuse.may_mount() or os.uname().machine != "x86_64", reason="it takes /dev/fuse and x86-64")
async def test_a_pool_still_moves_when_its_workers_have_begun_to_start_programs(root, ash, birch):
    await pair(ash, birch)
    async with kit.job(ash, root, sys.executable, "-c", POOL) as made:
        first, second = await made.workers(2)
        await made.send(first, "birch")
        (made.place / "go").touch()
        below = partial(tree, ash.node.jobs.copies[made.id].root_pid())
        await until(lambda: any(one.name == "omview-witness" for one in procfs.stats(below())))
        (made.place / "go").unlink()
        await made.send(second, "birch")
        await ash.client.migrate(made.id, "birch")
        assert await made.end() == (0, [])


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0, reason="as an ordinary user all the other tests are this")
def test_an_ordinary_user_needs_no_privilege():
    words = [sys.executable, "-m", "pytest", "-n", "0", "-q", "-p", "no:cacheprovider", __file__, "-k", "calm"]
    done = as_nobody(words, Path(__file__).parents[3], 300)
    assert done.returncode == 0, done.stdout[-5000:] + done.stderr[-2000:]
