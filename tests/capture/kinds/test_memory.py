"""Memory arrives exactly, a rollback leaves it as it was, and the death of a stale copy changes nothing."""

import os
import signal
import subprocess
import sys
import tempfile
import threading
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from omcore.capture.kinds.memory import contents, nameless
from omcore.capture.kinds.memory.calls_inside import AgentSession
from omcore.host.linux import procfs
from tests.support.adoptkit import CAN_ADOPT, adopted
from tests.support.engines.kit import pair
from tests.support.engines.parts import job as job_with_parts
from tests.support.pods.kit import CRIU, PYTHON
from tests.support.pods.rootless import AS_USER, run_as_user
from tests.support.scenes import memorykit
from tests.support.scenes.memorykit import FILES, MUTEXES, TOOLS
from tests.support.userkit import as_nobody
from tests.support.waiting import until

LONG = pytest.mark.long
SCENES = {
    "files": [],
    "locks": [],
    "attributes": [],
    "mutexes": [],
    "segments": [],
    "held_outside": [],
    "wide": [pytest.mark.skipif(Path("/proc/sys/vm/overcommit_memory").read_text() == "2\n", reason="no overcommit")],
    "all_locked": [LONG],
    "sparse": [LONG],
    "many": [LONG],
    "huge_pages": [LONG],
}
pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]

UNTIL_STOP = """
import time
def serve():
    global turn
    print("rea" + "dy", os.getpid(), flush=True)
    while not os.path.exists("stop"):
        time.sleep(0.02)
    turn = 100
    # In one write: Python's warning about fork() comes on the other stream, and may be shown between two.
    os.write(1, f"failed: {[name for name, check in checks.items() if not check()]} end\\n".encode())
"""


@pytest.mark.parametrize("scene", [pytest.param(scene, marks=marks) for scene, marks in SCENES.items()])
async def test_memory_is_exact(scene):
    await getattr(memorykit, scene)()


@pytest.mark.parametrize("scene", [pytest.param(scene, marks=[*marks, *AS_USER]) for scene, marks in SCENES.items()])
def test_an_ordinary_users_memory_is_exact(scene):
    run_as_user("memorykit", scene)


@pytest.mark.parametrize("scene", [pytest.param("updated", marks=AS_USER)])
def test_a_file_that_an_update_removes_goes_along(scene):
    with tempfile.TemporaryDirectory(dir="/var/tmp") as place:
        cache, pipe = Path(place, "cache"), Path(place, "pipe")
        cache.write_bytes(b"\1" * 4096 + b"\2" * 4096)
        os.mkfifo(pipe)
        for path in (place, cache, pipe):
            os.chmod(path, 0o755)

        def update():
            with pipe.open("wb"):
                cache.unlink()

        threading.Thread(target=update, daemon=True).start()
        run_as_user("memorykit", f"{scene} {place}")


async def test_a_part_keeps_its_memory_and_mutexes(root, ash, birch):
    await pair(ash, birch)
    (root / "part.py").write_text(TOOLS + UNTIL_STOP + FILES.removesuffix("serve()\n") + MUTEXES)
    async with job_with_parts(ash, root, f"cd $1; {sys.executable} part.py $1 & echo $! >part.pid; wait") as job:
        await until(lambda: b"ready" in job.said)
        await job.send("part", "birch")
    assert b"failed: [] end" in job.said


@LONG
@pytest.mark.skipif(os.geteuid() != 0, reason="as an ordinary user the test before is this")
def test_an_ordinary_users_part_keeps_them():
    words = [sys.executable, "-m", "pytest", "-n", "0", "-q", "-p", "no:cacheprovider", __file__, "-k", "a_part_keeps"]
    done = as_nobody(words, Path(__file__).parents[3], 300)
    assert done.returncode == 0, done.stdout[-5000:] + done.stderr[-2000:]


@pytest.mark.parametrize("program", [pytest.param(MUTEXES, marks=CAN_ADOPT, id="mutexes")])
async def test_an_adopted_process_keeps_them(program, root, ash, birch, shell):
    await pair(ash, birch)
    (root / "holds.py").write_text(TOOLS + UNTIL_STOP + program)
    await adopted(ash, await shell.run(f"{PYTHON} holds.py ."), "birch")
    (root / "stop").touch()
    assert "failed: [] end" in await shell.see(r"failed: .* end")


@contextmanager
def stopped(program):
    """A child that has run the program and stopped itself; it goes on afterwards, and must end well."""
    with subprocess.Popen([sys.executable, "-c", TOOLS + program, "/"]) as child:
        os.waitpid(child.pid, os.WUNTRACED)
        try:
            yield child.pid
        finally:
            child.send_signal(signal.SIGCONT)
    assert child.returncode == 0


def test_the_file_of_a_frozen_process_is_read_from_its_mappings():
    program = (
        "fd = numbered(os.memfd_create('x'), 4); mapped(fd, 9, 2, NONE); put(mapped(fd, 3, 0, how=PRIVATE) + P, 9)"
    )
    with stopped(f"{program}; os.close(fd); signal.raise_signal(signal.SIGSTOP)") as pid:
        (file,) = nameless.find({pid: procfs.smaps(pid)}).values()
        pages = {}
        reading = contents.PageReader(True, lambda at, data: pages.update(enumerate(data[::4096], at // 4096)))
        reading.read(file, SimpleNamespace(agent=lambda pid: None))
    assert (reading.size, pages) == (4 * 4096, {0: 1, 2: 3, 3: 4})


def test_an_injected_call_leaves_an_ignored_sigtrap_ignored():
    program = "signal.signal(5, signal.SIG_IGN); signal.raise_signal(signal.SIGSTOP); signal.raise_signal(5)"
    with stopped(program) as pid, AgentSession(pid) as agent:
        agent.call("personality", 2**32 - 1)
