"""Processes of a job that go on on another node: their parent, their siblings and their log notice nothing."""

from __future__ import annotations

import os
import re
import signal
import sys
from collections import Counter
from pathlib import Path
from random import Random
from typing import Any

import pytest

from omcore.errors import CheckpointFailed, NotMovable, OmError, Refused
from omcore.host.linux import procfs
from omcore.host.linux.proc import tree
from omcore.moves.parts.tunnel import Tunnels
from omcore.pods.control.part import Departure, inner_pid
from omcore.pods.control.pod import Pod
from omcore.preflight.preflight import DEPUTY
from tests.support.adoptkit import parent_of, pss_bytes
from tests.support.engines.kit import Engine, meet, pair, seen, spec
from tests.support.engines.locking import spoil_rehearsals
from tests.support.engines.parts import SCRIPT, WORKS, job, the_part
from tests.support.userkit import as_nobody
from tests.support.waiting import until
from tests.support.workers.kit import needs_forwarding, parts_leave_as

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.slow, pytest.mark.shares_engines]

FAMILY = f"""
cd $1
({sys.executable} works.py bb; echo "inner $?"; exit 43) &
wait $!; echo "status $?"
"""
JOINED = f"""
cd $1
exec 7> >(cat >/dev/null)
{sys.executable} works.py bb </dev/null
echo over
"""
MOST_DEPUTY_BYTES = 80 << 10


def deputy_of(pid: int) -> bool:
    return Path(f"/proc/{pid}/comm").read_text().strip() == DEPUTY


def nothing_runs(engine: Engine) -> bool:
    return not any(copy.root_pid() for copy in engine.node.jobs.copies.values())


@pytest.mark.smoke
async def test_a_child_goes_on_elsewhere_and_comes_home(root: Path, ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    async with job(ash, root) as made:
        pid = await made.works("bb")
        inner = int((root / "bb.pid").read_text())
        result = await ash.client.move_part(made.id, inner, "birch")  # by its own number, as $! said it
        assert (result.ok, result.source, result.dest) == (True, "ash", "birch")
        assert deputy_of(pid)
        assert pss_bytes(pid) <= MOST_DEPUTY_BYTES
        assert the_part(ash).meta.name == f"{ash.node.jobs.homes[made.id].meta.name}/{inner}"
        await made.goes_on("bb")
        os.kill(pid, signal.SIGUSR1)
        await until(lambda: b"bb heard" in made.said)
        assert (await ash.client.migrate(made.id, "home")).dest == "ash"
        assert the_part(ash).runner == ash.node.me
        await made.goes_on("bb")
        assert (await ash.client.adopt(pid, "birch")).ok  # its deputy's PID means it, too
        await made.goes_on("bb")
    assert made.complete("a", "bb", "ccc") == ["bb heard", "status 1", "status 2", "status 3"]


@pytest.mark.long
async def test_the_rest_moves_while_parts_are_away(root: Path, ash: Engine, birch: Engine, cedar: Engine) -> None:
    await meet(ash, birch, cedar)
    async with job(ash, root) as made:
        await made.works("bb")
        await made.works("ccc")
        await made.send("bb", "birch")
        await ash.client.migrate(made.id, "cedar")
        await made.goes_on("bb")
        await made.send("ccc", "birch")  # out of a guest
        for to in ("birch", "ash", "cedar"):
            await ash.client.migrate(made.id, to)
            await made.goes_on("ccc")
        await cedar.revive()
        await made.goes_on("bb")
        await ash.client.migrate(made.id, "home")
        assert [home.runner for home in ash.node.jobs.homes.values()] == [ash.node.me] * 3
        await ash.client.migrate(made.id, "birch")
    assert made.complete("a", "bb", "ccc") == ["status 1", "status 2", "status 3"]
    await until(lambda: list(ash.node.jobs.homes) == [made.id])


@pytest.mark.long
async def test_parts_have_parts_and_the_lock_of_the_job_holds_them(root: Path, ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    async with job(ash, root, FAMILY) as made:
        pid = await made.works("bb")
        inner = inner_pid(pid)
        shell = await ash.client.adopt(parent_of(pid), "birch")
        child = await ash.client.move_part(shell.job, inner, "ash")
        await made.goes_on("bb")
        await ash.client.lock(made.id, True)
        with pytest.raises(Refused, match="bash is locked"):
            await ash.client.migrate(child.job, "birch")
    assert made.complete("bb") == ["inner 2", "status 43"]


async def test_the_reboot_of_its_node_ends_its_job_as_lost(root: Path, ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    script = f"cd $1; {sys.executable} -c 'import subprocess as s, sys; print(\"status\", s.call(sys.argv[1:]))' "
    async with job(ash, root, f"{script} {sys.executable} works.py bb; true") as made:
        await ash.client.adopt(tree(await made.works("bb"))[-1], "birch")
        await birch.reboot()
        await until((home := ash.node.jobs.homes[made.id]).ended.is_set)
    assert (made.status, home.view().state_word, home.view().end) == (None, "lost", "lost")
    assert home.view().note.endswith("is gone: birch was rebooted")
    assert b"status" not in made.said  # its parent has not continued without it


@pytest.mark.long
@pytest.mark.parametrize("kind", ["plain", pytest.param("live", marks=needs_forwarding)])
async def test_a_stopped_deputy_stops_its_part_and_moves_with_its_job(root, ash, birch, kind, monkeypatch):
    parts_leave_as(kind, monkeypatch)

    def stands():
        """With a live /tmp it may be in a call that the deputy does not answer, and then the stop is pending."""
        status = procfs.status(birch.node.jobs.copies[the_part(ash).id].root_pid())
        return the_part(ash).streams.stopped or (kind == "live" and int(status["ShdPnd"], 16) >> signal.SIGSTOP - 1 & 1)

    await pair(ash, birch)
    async with job(ash, root, SCRIPT) as made:
        pid = await made.works("bb")
        await made.send("bb", "birch")
        os.kill(pid, signal.SIGSTOP)
        await until(stands)
        await ash.client.migrate(made.id, "birch")
        await made.goes_on("a")
        assert stands()
        await ash.client.signal(made.id, signal.SIGCONT)
        await until(lambda: not the_part(ash).streams.stopped)
        await made.goes_on("bb")
    assert made.complete("a", "bb", "ccc") == ["status 1", "status 2", "status 3"]


@pytest.mark.long
async def test_lost_pieces_lose_no_line_and_no_signal(root: Path, ash: Engine, birch: Engine, monkeypatch: Any) -> None:
    await pair(ash, birch)
    dice, received = Random(1), Tunnels.received
    monkeypatch.setattr(Tunnels, "received", lambda *all: dice.random() < 0.1 or received(*all))
    monkeypatch.setattr("omcore.moves.parts.tunnel.ALIVE_S", 0.0)
    async with job(ash, root) as made:
        pid = await made.works("bb")
        await made.send("bb", "birch")
        for count in range(1, 16):
            os.kill(pid, signal.SIGUSR1)
            await until(lambda count=count: made.said.count(b"bb heard") == count)  # type: ignore[misc]
    assert made.complete("a", "bb", "ccc") == [*["bb heard"] * 15, "status 1", "status 2", "status 3"]


@pytest.mark.long
async def test_a_child_goes_with_all_below_it(root: Path, ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    async with job(ash, root, FAMILY) as made:
        shell = parent_of(await made.works("bb"))
        assert (await ash.client.adopt(shell, "birch")).ok
        await made.goes_on("bb")
        assert not made.find("bb")
    assert made.complete("bb") == ["inner 2", "status 43"]


async def test_its_end_is_that_of_the_part_and_the_other_way_round(root: Path, ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    async with job(ash, root) as made:
        for name in ("a", "bb", "ccc"):
            pid = await made.works(name)
            assert (await ash.client.adopt(pid, "birch")).ok
            if name == "a":
                os.kill(pid, signal.SIGTERM)
                await seen(birch, lambda: nothing_runs(birch))
            elif name == "bb":
                os.kill(pid, signal.SIGKILL)
                await seen(birch, lambda: nothing_runs(birch))
        await ash.client.signal(made.id, signal.SIGKILL)
        await seen(birch, lambda: nothing_runs(birch))
    assert made.status == -signal.SIGKILL


async def test_what_is_shared_stays_where_nothing_can_be_forwarded(root, ash, birch, monkeypatch) -> None:
    monkeypatch.setattr("omcore.moves.parts.runner.MACHINE", "another")
    await pair(ash, birch)
    async with job(ash, root, f"cd $1; {sys.executable} pool.py") as made:
        await until(lambda: len(tree(ash.node.jobs.copies[made.id].root_pid())) > 3)
        worker = tree(ash.node.jobs.copies[made.id].root_pid())[-1]
        with pytest.raises(NotMovable, match=r"cannot leave its job: .*(shares memory with|is a pipe to) ") as refused:
            await ash.client.adopt(worker, "birch")
        assert refused.value.hint
    assert made.said == b"sum 20000100000\n"
    (root / "stop").unlink()
    async with job(ash, root, JOINED) as made:
        pid = await made.works("bb")
        with pytest.raises(NotMovable, match=rf"Descriptor 7 of python\S* {pid} is a pipe to cat \d+"):
            await ash.client.adopt(pid, "birch")
    assert made.complete("bb") == ["over"]


@pytest.mark.long
async def test_a_child_that_made_a_terminal_is_refused_beforehand(root: Path, ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    async with job(ash, root, f"cd $1; {sys.executable} works.py bb 7<>/dev/ptmx; echo over") as made:
        with pytest.raises(NotMovable, match="has made a terminal of its own"):
            await ash.client.adopt(await made.works("bb"), "birch")
    assert made.complete("bb") == ["over"]


@pytest.mark.long
async def test_a_child_of_a_job_with_a_semaphore_is_refused_beforehand(root: Path, ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    script = f"cd $1; ipcmk --semaphore 1 >/dev/null; {sys.executable} works.py bb; echo over"
    async with job(ash, root, script) as made:
        with pytest.raises(NotMovable, match="cannot leave its job: its job uses System V"):
            await ash.client.adopt(await made.works("bb"), "birch")
    assert made.complete("bb") == ["over"]


@pytest.mark.long
async def test_a_blocked_sigcont_is_still_pending_elsewhere(root: Path, ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    blocks = "import atexit, os, signal as s; s.pthread_sigmask(s.SIG_BLOCK, [18]); os.kill(os.getpid(), 18)"
    tells = 'atexit.register(lambda: print(*map(int, s.sigpending()))); exec(open("works.py").read())'
    async with job(ash, root, f"cd $1; {sys.executable} -c '{blocks}; {tells}' bb; echo over") as made:
        assert (await ash.client.adopt(await made.works("bb"), "birch")).ok
    assert made.complete("bb") == ["18", "over"]


async def test_who_stays_was_not_touched(root: Path, ash: Engine, birch: Engine, monkeypatch: Any) -> None:
    """Whatever fails until its deputy stands lets it go on where it was."""
    await pair(ash, birch)
    async with job(ash, root) as made:
        pid = await made.works("bb")

        async def fail(*_: object, **__: object) -> None:
            raise CheckpointFailed("a test forbids it")

        for what, name in ((Departure, "save"), (Departure, "replace"), (Pod, "part")):
            with monkeypatch.context() as patch:
                patch.setattr(what, name, fail)
                with pytest.raises(OmError, match="a test forbids it"):
                    await ash.client.adopt(pid, "birch")
            assert not deputy_of(pid)
            assert [view.id for view in (await ash.client.snapshot()).jobs] == [made.id]
            await until(lambda: list(ash.node.jobs.homes) == [made.id])
            assert list(ash.node.jobs.jobs.roots().values()) == [made.id]
            await made.goes_on("bb")
        await seen(birch, lambda: nothing_runs(birch))
        assert (await ash.client.adopt(pid, "birch")).ok
    assert made.complete("a", "bb", "ccc") == ["status 1", "status 2", "status 3"]


async def test_a_destination_that_fails_gives_it_back(root: Path, ash: Engine, birch: Engine, monkeypatch: Any) -> None:
    """Its deputy stands by then, so it goes on here from its images."""
    await pair(ash, birch)
    async with job(ash, root) as made:
        pid = await made.works("bb")
        restore = Pod.restore

        async def refuse(pod: Pod, images: Path, timeout: float, *more: bool) -> float:
            if birch.places.runtime in pod.directory.parents:
                raise CheckpointFailed("a test forbids it")
            return await restore(pod, images, timeout, *more)

        with monkeypatch.context() as patch:
            patch.setattr(Pod, "restore", refuse)
            with pytest.raises(OmError, match="stays on ash: a test forbids it"):
                await ash.client.adopt(pid, "birch")
        assert deputy_of(pid)
        await made.goes_on("bb")
        assert (await ash.client.adopt(pid, "birch")).ok
        await made.goes_on("bb")
    assert made.complete("a", "bb", "ccc") == ["status 1", "status 2", "status 3"]


@pytest.mark.long
async def test_it_is_not_replaced_if_its_copy_would_differ(root, ash, birch, monkeypatch) -> None:
    await pair(ash, birch)
    async with job(ash, root) as made:
        pid = await made.works("bb")
        spoil_rehearsals(monkeypatch)
        with pytest.raises(OmError, match="umask"):
            await ash.client.adopt(pid, "birch")
        assert not deputy_of(pid)
        await made.goes_on("bb")
    assert made.complete("a", "bb", "ccc") == ["status 1", "status 2", "status 3"]


async def test_it_outlives_the_engine_of_its_home(root: Path, ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    (root / "run.sh").write_text(SCRIPT.replace("cd $1", f"cd {root}; exec >log"))
    (root / "works.py").write_text(WORKS)
    started = await ash.client.start(spec("bash", str(root / "run.sh"), detach=True))
    log = root / "log"
    await until(lambda: log.exists() and "bb 9 " in log.read_text())
    assert (await ash.client.move_part(started.job, int((root / "bb.pid").read_text()), "birch")).ok
    await ash.revive()
    before = log.read_text().count("bb ")
    await until(lambda: log.read_text().count("bb ") > before + 20)
    (root / "stop").touch()
    await until(lambda: "status 3" in log.read_text())
    lines = log.read_text().splitlines()
    assert re.findall(r"status (\d)", log.read_text()) == ["1", "2", "3"]
    assert [line.split()[1] for line in lines if line.startswith("bb ")] == list(
        map(str, range(int((root / "bb").read_text())))
    )


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0, reason="as an ordinary user all the other tests are this")
def test_an_ordinary_user_needs_no_privilege() -> None:
    place, which = Path(__file__).parents[3], "elsewhere_and_comes_home or the_rest_moves"
    words = [sys.executable, "-m", "pytest", "-n", "0", "-q", "-p", "no:cacheprovider", __file__, "-k", which]
    done = as_nobody(words, place, 300)
    assert done.returncode == 0, done.stdout[-5000:] + done.stderr[-2000:]


@pytest.mark.long
async def test_a_child_stays_whose_named_pipe_its_job_may_open_later(root: Path, ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    script = f"cd $1; mkfifo orders; {sys.executable} works.py bb 7<>orders & echo $! >bb.pid; wait"
    async with job(ash, root, script) as made:
        await made.works("bb")
        with pytest.raises(NotMovable, match="has the named pipe .*/orders open"):
            await made.send("bb", "birch")
    assert made.complete("bb") == []


async def test_a_child_with_both_ends_of_a_connection_is_refused_beforehand(
    root: Path, ash: Engine, birch: Engine
) -> None:
    await pair(ash, birch)
    door = "import socket; door = socket.create_server(('127.0.0.1', 0))"
    ends = "ends = socket.create_connection(door.getsockname()), door.accept()"
    (root / "talks.py").write_text(f"{door}\n{ends}\nimport works")
    async with job(ash, root, f"cd $1; {sys.executable} talks.py bb & echo $! >bb.pid; wait") as made:
        await made.works("bb")
        with pytest.raises(NotMovable, match="TCP connection inside the program"):
            await made.send("bb", "birch")
    assert made.complete("bb") == []


HEARS = """
import os, signal, time
name = "child" if os.fork() else "grandchild"
for number in (signal.SIGUSR1, signal.SIGUSR2):
    signal.signal(number, lambda number, _: os.write(1, f"{name} {signal.Signals(number).name}\\n".encode()))
os.write(1, b"ready\\n")
while not os.path.exists("stop"):
    time.sleep(0.01)
"""


async def test_a_signal_reaches_the_process_or_the_group_that_it_was_for(root, ash, birch, cedar) -> None:
    await meet(ash, birch, cedar)
    (root / "hears.py").write_text(HEARS)
    async with job(ash, root, f"cd $1; setsid {sys.executable} hears.py & wait") as made:
        await until(lambda: made.said.count(b"ready") == 2)
        await ash.client.adopt(made.find("hears.py"), "birch")
        for turn, runner in enumerate((ash, cedar), 1):
            deputy = next(filter(deputy_of, tree(runner.node.jobs.copies[made.id].root_pid())))
            await until(lambda deputy=deputy: len(tree(deputy)) == 2)
            os.killpg(deputy, signal.SIGUSR1)
            await until(lambda turn=turn: made.said.count(b"child SIGUSR1") == 3 * turn - 1)
            os.kill(deputy, signal.SIGUSR1)
            os.killpg(deputy, signal.SIGUSR2)
            await until(lambda turn=turn: made.said.count(b"child SIGUSR2") == 2 * turn)
            if runner is ash:
                await ash.client.migrate(made.id, "cedar")
    told = {"child SIGUSR1": 4, "grandchild SIGUSR1": 2, "child SIGUSR2": 2, "grandchild SIGUSR2": 2}
    assert Counter(made.said.decode().splitlines()) == {"ready": 2, **told}


@pytest.mark.parametrize(
    ("script", "said"),
    [
        ("{ sh closes.sh 'echo last; exec >&-' | { cat; touch seen; }; } 2>&1", [b"last"]),
        ("{ yes; echo status $? >&2; touch seen; } | sh closes.sh 'exec <&-'", [b"status", b"141"]),
    ],
    ids=["output", "input"],
)
async def test_the_other_end_sees_a_pipe_closed_before_the_part_ends(root, ash, birch, script, said) -> None:
    await pair(ash, birch)
    waits = "until [ -e {} ]; do sleep 0.05; done"
    (root / "closes.sh").write_text(f"{waits.format('go')}; eval $1; {waits.format('seen')}")
    async with job(ash, root, f"cd $1; {script}".replace("closes.sh", "$PWD/closes.sh")) as made:
        await until(lambda: made.find(f"{root}/closes.sh"))
        await ash.client.adopt(made.find(f"{root}/closes.sh"), "birch")
        (root / "go").touch()
    assert made.said.split() == said


async def test_output_that_closes_on_exec_reaches_the_job(root, ash, birch):
    await pair(ash, birch)
    like_node = "import os, runpy; [os.set_inheritable(fd, False) for fd in (0, 1, 2)]; runpy.run_path('works.py')"
    async with job(ash, root, f'cd $1; {sys.executable} -c "{like_node}" bb; echo status $?') as made:
        await ash.client.adopt(await made.works("bb"), "birch")
        await made.goes_on("bb")
    assert made.complete("bb") == ["status 2"]
