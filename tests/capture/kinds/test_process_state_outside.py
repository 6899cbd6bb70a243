"""The programs of test_process_state.py as adopted processes and as parts of a job."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from tests.support.adoptkit import CAN_ADOPT, Shell, adopted
from tests.support.engines.kit import Engine, pair
from tests.support.engines.parts import job
from tests.support.scenes import process_state as scenes
from tests.support.waiting import until

pytestmark = [pytest.mark.io, *CAN_ADOPT, pytest.mark.long]

ONCE = """
import os, time
steps = scene()
next(steps)
print("ready", os.getpid(), flush=True)
while not os.path.exists(os.path.dirname(__file__) + "/go"):
    time.sleep(0.01)
print("found", next(steps), "end", flush=True)
"""
CONTINUED_PART = """
import os, signal, sys, time
if not (child := os.fork()):
    os.execv(sys.executable, [sys.executable, "-c", "import os, time\\nwhile True: time.sleep(1)", "leaver"])
while b"leaver" not in open(f"/proc/{child}/cmdline", "rb").read().split(b"\\0"):
    time.sleep(0.01)
os.kill(child, signal.SIGSTOP)
os.waitpid(child, os.WUNTRACED)
os.kill(child, signal.SIGCONT)
print("ready", flush=True)
while not os.path.exists("go"):
    time.sleep(0.01)
print("found", os.WIFCONTINUED(os.waitpid(child, os.WCONTINUED | os.WNOHANG)[1]), flush=True)
os.kill(child, signal.SIGKILL)
"""
QUEUED = """
import os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, {40, 41, 42})
def scene():
    for number in (40, 40):
        os.kill(os.getpid(), number)
    signal.raise_signal(41)
    yield
    signal.sigwait({42})
    yield sorted(info.si_signo for info in iter(lambda: signal.sigtimedwait({40, 41}, 0), None))
"""
PROGRAMS = {
    "epoll": (scenes.EPOLL, scenes.EPOLL_FINDS),
    "stops": (scenes.STOPS, scenes.STOPS_FINDS),
    "psutil": (scenes.PSUTIL, scenes.PSUTIL_FINDS),
    "finished_connection": (scenes.SHUT_DOWN, scenes.SHUT_DOWN_FINDS),
}
ADOPTED = PROGRAMS | {
    "terminal_files": (scenes.TERMINAL_FILES, scenes.TERMINAL_FILES_FINDS),
    # In a frozen cgroup nothing can be done about SIGTTIN, which CRIU refuses, or about SIGTRAP
    "stops": (
        scenes.STOPS.replace("child(SIGTTIN)", "child(SIGSTOP)").replace("os.kill(os.getpid(), signal.SIGTRAP)", ""),
        [(19, True) if one == (21, True) else one for one in scenes.STOPS_FINDS],
    ),
}


@pytest.mark.parametrize("name", ADOPTED)
async def test_an_adopted_process_has_it(name: str, root: Path, ash: Engine, birch: Engine, shell: Shell) -> None:
    await pair(ash, birch)
    program, expected = ADOPTED[name]
    (root / "scene.py").write_text(program + ONCE)
    await adopted(ash, await shell.run(f"{sys.executable} scene.py"), "birch")
    (root / "go").touch()
    assert f"found {expected} end" in await shell.see(r"found .* end")


@pytest.mark.parametrize("name", PROGRAMS)
async def test_a_part_has_it(name: str, root: Path, ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    program, expected = PROGRAMS[name]
    (root / "scene.py").write_text(program + ONCE)
    async with job(ash, root, f"cd $1; {sys.executable} scene.py; echo over") as made:
        await until(lambda: b"\n" in made.said)
        assert (await ash.client.move_part(made.id, int(made.said.split()[1]), "birch")).ok
        (root / "go").touch()
    assert made.said.decode().splitlines()[1:] == [f"found {expected} end", "over"]


async def test_the_parent_still_learns_that_a_part_was_continued(root: Path, ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    (root / "scene.py").write_text(CONTINUED_PART)
    async with job(ash, root, f"cd $1; exec {sys.executable} scene.py") as made:
        await until(lambda: b"\n" in made.said)
        assert (await ash.client.adopt(made.find("leaver"), "birch")).ok
        (root / "go").touch()
    assert made.said == b"ready\nfound True\n"


async def test_a_deputy_does_not_pass_on_signals_that_went_along(root: Path, ash: Engine, birch: Engine) -> None:
    """It passes signals on in the order of their numbers, so the last one shows that all have come."""
    await pair(ash, birch)
    (root / "scene.py").write_text(QUEUED + ONCE)
    async with job(ash, root, f"cd $1; {sys.executable} scene.py; echo over") as made:
        await until(lambda: b"\n" in made.said)
        pid = made.find("scene.py")
        assert (await ash.client.adopt(pid, "birch")).ok
        os.kill(pid, 42)
        (root / "go").touch()
    assert made.said.decode().splitlines()[1:] == ["found [40, 40, 41] end", "over"]
