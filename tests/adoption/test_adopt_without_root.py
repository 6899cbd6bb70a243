"""Adoption by the engine of an ordinary user, in the machine's own user namespace."""

import os
import random
import signal
import sys
import tempfile
from pathlib import Path

import pytest

from omcore.errors import NotMovable, OmError, UsageError
from omcore.host.forking.client import OPTIONS
from omcore.host.linux import procfs
from omcore.host.linux.kernel import yama
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.moves.adopting.hold import Hold
from omcore.types import ProcKey, replace
from tests.support.adoptkit import CAN_ADOPT, adopted, asking, goes_on, is_deputy, job_on
from tests.support.engines.kit import pair
from tests.support.scenes import fault_sweep
from tests.support.userkit import as_nobody
from tests.support.waiting import until

pytestmark = [pytest.mark.io, *CAN_ADOPT]
HERE = Path(__file__).parent
FAULTY_SHIM = str(HERE.parent / "support/scenes/faulty_shim.py")
FILTERED = """
import ctypes, struct, threading
def filtered():
    libc, allow = ctypes.CDLL(None), ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0x7FFF0000))
    libc.prctl(38, 1, 0, 0, 0), libc.prctl(22, 2, struct.pack("HP", 1, ctypes.addressof(allow)), 0, 0)
    done.set(), threading.Event().wait()
done = threading.Event()
threading.Thread(target=filtered, daemon=True).start(), done.wait()
import asking
"""


@pytest.mark.skipif(bool(os.geteuid() or yama.scope()), reason="an ordinary user runs those tests directly")
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("which", ["not long", pytest.param("long", marks=pytest.mark.long)])
def test_all_of_it_works_without_a_privilege(which):
    ends = ["", *"_carried _crashes _deputy _hints _holdings _inner _siblings _starts _surroundings".split()]
    ends += ["_terminals", "_without_root"]
    files = [f"{HERE}/test_adopt{end}.py" for end in ends] + [f"{HERE}/test_whole_terminal.py"]
    words = [sys.executable, "-m", "pytest", "-n0", "-q", "-p", "no:cacheprovider", "-m", which, *files]
    # A move copies the files in /dev/shm, so a second writer of one would be a loss.
    with tempfile.TemporaryDirectory(prefix="omview-home-", dir="/var/cache") as home:
        os.chmod(home, 0o1777)
        done = as_nobody(words, HERE.parents[1], 1750, home=home)
    assert done.returncode == 0, done.stdout[-8000:] + done.stderr[-2000:]


async def test_another_node_asks_for_it(root, ash, birch, shell):
    await pair(ash, birch)
    pid = await shell.run(asking(root))
    key = ProcKey(ash.node.cluster.me.number, pid, procfs.stat(pid).start)
    assert not any(check.fatal for check in await birch.client.adoptable(key))
    plan = await birch.client.plan_process_at(key)
    assert (plan.source, any("sudo" in check.text for check in plan.checks)) == (key.node, os.geteuid() != 0)
    with pytest.raises(UsageError, match="has ended"):
        await birch.client.adopt_at(replace(key, start=key.start - 1), "birch")
    assert (await birch.client.adopt_at(key, "birch")).ok
    assert job_on(ash, birch.node.cluster.me.number)
    shell.type("quit\n")
    await shell.ends_with("42")


async def test_a_node_that_may_not_have_its_memory_cannot_ask(root, ash, birch, shell, monkeypatch):
    await pair(ash, birch)
    pid = await shell.run(asking(root))
    monkeypatch.setattr(ash.node.jobs.jobs.permissions, "may_pull", lambda *_: False)
    with pytest.raises(OmError, match="may_host"):
        await birch.client.adopt_at(ProcKey(ash.node.cluster.me.number, pid, procfs.stat(pid).start), "home")
    await goes_on(ash, pid, shell)


@pytest.mark.skipif(os.geteuid() == 0, reason="the CRIU of root saves such a filter")
async def test_the_filter_of_one_thread_is_not_hidden(root, ash, shell):
    (root / "filtered.py").write_text(FILTERED)
    pid = await shell.run(asking(root).replace("asking", "filtered"))
    with pytest.raises(NotMovable, match="seccomp"):
        await ash.client.adopt(pid, "home")
    await goes_on(ash, pid, shell)


async def test_a_killed_holder_costs_only_the_adoption(root, ash, shell, monkeypatch):
    async def kill(hold, *words, real=Hold.replace_with):
        hold.kill()
        return await real(hold, *words)

    pid = await shell.run(asking(root))
    monkeypatch.setattr(Hold, "replace_with", kill)
    with pytest.raises(OmError, match="No deputy"):
        await ash.client.adopt(pid, "home")
    await goes_on(ash, pid, shell)


@pytest.mark.timeout(1500)
@pytest.mark.parametrize("count", [3, pytest.param(None, marks=pytest.mark.long)])
async def test_no_fault_of_the_holder_harms_the_program(root, ash, shell, monkeypatch, count):
    async def attempt(order):
        (root / "failed").unlink(missing_ok=True)
        (root / "order").write_text(order)
        with pytest.raises(OmError):
            await ash.client.adopt(pid, "home")

    async def is_unharmed(turn):
        os.kill(pid, signal.SIGUSR1)
        await until(lambda: output.read_text().count("\n") > turn)
        return output.read_text().splitlines()[-1] == f"{turn} []"

    async def refuse(*_):
        raise OmError("roll back")

    (root / "family.py").write_text(fault_sweep.PROGRAM)
    (output := root / "output").touch()
    pid = await shell.run(
        f"set -b; {sys.executable} -S family.py family >output 2>errors & echo ready $!.", r"ready (\d+)\."
    )
    await until(output.read_text)
    with monkeypatch.context() as patch:
        patch.setattr("omcore.moves.adopting.hold.HOLDER", (*OPTIONS, FAULTY_SHIM, str(root)))
        patch.setattr(LocalCopy, "adopt", refuse)
        await attempt("list")
        steps, met = (root / "steps").read_text().splitlines(), 0
        steps = random.Random(1).sample(steps, count or len(steps))
        for turn, step in enumerate(steps, 1):
            await attempt(f"fail {step}")
            met += (root / "failed").exists()
            assert await is_unharmed(turn), step
    assert (met > len(steps) / 2, is_deputy(pid)) == (True, False)
    await adopted(ash, pid, "home")
    assert await is_unharmed(len(steps) + 1)
    shell.type("echo $((6 * 7))\n")
    assert "Stopped" not in await shell.see("42\r")
