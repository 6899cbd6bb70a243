"""An ordinary user adopts a program under each scope of Yama, in the machine's own user namespace."""

import asyncio
import contextlib
import os
import signal
import subprocess
from pathlib import Path

import pytest

from omcore.adoption.yama import permission
from omcore.errors import NotMovable
from omcore.host.linux import procfs
from omcore.host.linux.kernel import rseq, yama
from tests.support.adoptkit import Shell, asking, is_deputy
from tests.support.engines.service import Service, struck_at
from tests.support.waiting import until

SWITCH = Path("/run/ptrace_scope")
pytestmark = [pytest.mark.criu, pytest.mark.skipif(not SWITCH.exists(), reason="for make test-kernels")]


async def set_scope(scope):
    SWITCH.write_text(f"{scope}\n")  # noqa: ASYNC240
    await until(lambda: yama.scope() == scope)


@pytest.fixture
async def service(root, monkeypatch):
    if not rseq.can_be_saved():
        monkeypatch.setenv("GLIBC_TUNABLES", "glibc.pthread.rseq=0")
    with contextlib.closing(Service(root)) as made:
        yield made
    await set_scope(1)


def with_the_line(root):
    (root / "bashrc").write_bytes(subprocess.check_output(["omview", "shell"]))
    return contextlib.closing(Shell(root))


def may_trace(pid):
    """Ask as a process that is not its ancestor."""
    return not subprocess.run(["sh", "-c", f"</proc/{pid}/mem"], capture_output=True, check=False).returncode


async def answers_and_ends(shell, pid):
    shell.type("word\n")
    await shell.see(f"got word {pid}")
    shell.type("quit\n")
    await shell.ends_with("42")


async def test_each_scope(root, service):
    async with await service.start() as client:
        with contextlib.closing(Shell(root)) as shell:
            pid = await shell.run(asking(root))
            with pytest.raises(NotMovable, match="ptrace_scope is 1") as refusal:
                await client.adopt(pid, "home")
            assert refusal.value.hint.endswith("omview shell")
            await set_scope(0)
            assert ((await client.adopt(pid, "home")).ok, is_deputy(pid)) == (True, True)
            await answers_and_ends(shell, pid)
        await set_scope(1)
        with with_the_line(root) as shell:
            pid = await shell.run(asking(root))
            assert (bool(permission.ancestor_of(pid)), may_trace(pid)) == (True, False)
            await set_scope(2)
            with pytest.raises(NotMovable, match="ptrace_scope is 2"):
                await client.adopt(pid, "home")
            await set_scope(1)
            assert not any(check.fatal for check in (await client.plan_process(pid)).checks)
            assert ((await client.adopt(pid, "home")).ok, is_deputy(pid)) == (True, True)
            await until(lambda: not may_trace(pid) and not may_trace(procfs.stat(pid).ppid))
            await answers_and_ends(shell, pid)


async def test_a_stop_that_ends_with_the_work_of_the_ancestor_is_no_obstacle(root, service):
    async with await service.start() as client:
        with with_the_line(root) as shell:
            pid = await shell.run("sh -c 'echo ready $$; until [ -e go ]; do sleep 1; done' &")
            os.kill(pid, signal.SIGSTOP)
            await until(lambda: procfs.stat(pid).state == "T")
            with permission.await_turn(pid):
                answer = asyncio.create_task(client.adopt(pid, "home"))
                await asyncio.wait([answer], timeout=2)  # it must not answer yet
                os.kill(pid, signal.SIGCONT)
            assert (await answer).ok
            (root / "go").touch()
            await until(lambda: procfs.state(pid) in "ZX")


async def test_a_program_that_its_user_has_stopped_stays_so_until_fg(root, service):
    async with await service.start() as client:
        with with_the_line(root) as shell:
            pid = await shell.run(asking(root))
            shell.type("\x1a")
            await shell.see(r"Stopped[^$]*\$ ")
            assert (await client.adopt(pid, "home")).ok
            assert is_deputy(pid)
            await until(lambda: procfs.state(pid) == "T")  # the ancestor traces it to withdraw its permission
            shell.type("fg\n")
            await shell.see("asking.py")
            await answers_and_ends(shell, pid)


@pytest.mark.long
async def test_a_script_under_nohup_is_adopted_after_the_logout(root, service):
    (root / "count").write_text("until [ -e stop ]; do expr $((n += 1)); sleep 0.2; done; echo end")
    with with_the_line(root) as shell:
        pid = await shell.run("nohup sh count >out 2>&1 & sleep 1; echo ready $!.", r"ready (\d+)\.")
        shell.hang_up()
        await until(lambda: procfs.stat(pid).ppid == permission.ancestor_of(pid))
        async with await service.start() as client:
            assert (await client.adopt(pid, "home")).ok
            (root / "stop").touch()
            await until(lambda: not procfs.stats([pid]))
    _, *numbers, last = (root / "out").read_text().splitlines()
    assert (list(map(int, numbers)), last) == (list(range(1, len(numbers) + 1)), "end")


@pytest.mark.long
async def test_a_killed_engine_leaves_it_running_and_protected(root, service):
    with with_the_line(root) as shell:
        pid = await shell.run(asking(root))
        async with await struck_at("source.adopt.armed", service, pid):
            await until(lambda: not may_trace(pid))
            assert not is_deputy(pid)
            await answers_and_ends(shell, pid)
