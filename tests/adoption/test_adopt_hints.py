"""A refusal gives a next step that works for a program that runs already."""

import asyncio
import re
import resource
import shutil
import socket
import subprocess
import sys

import pytest

from omcore.adoption.hints import for_running_program
from omcore.errors import NotMovable
from omcore.host.linux import procfs
from omcore.host.linux.proc import tree
from omcore.preflight.table import ROWS
from omcore.types import Check, ProcKey
from tests.support.adoptkit import CAN_ADOPT, asking
from tests.support.engines.kit import pair
from tests.support.startkit import Row, play, play_plainly
from tests.support.tiers import long_except

pytestmark = [pytest.mark.io, pytest.mark.shares_engines, *CAN_ADOPT]

WRITER = "import os, sim\nsim.pause()\nos.write(3, b'program\\n')\n"
PASSER = '$^F = 3; open LOG, ">log"; syswrite LOG, $ENV{FIRST}; system @ARGV; syswrite LOG, "parent\\n"'
SHARING = {
    "script": ("bash -c 'exec 3>log; timeout 1h python3 writer.py; echo parent >&3'", "bash"),
    "argument": ("perl passer.pl python3 writer.py --log-fd 3", "perl"),
    "variable": ("LOG_FD=3 perl passer.pl python3 writer.py", "perl"),
    "written": ("FIRST=first perl passer.pl python3 writer.py", "perl"),
}


@pytest.mark.parametrize("how", long_except([*SHARING], "script"))
async def test_the_ancestor_that_is_offered_moves(how, work, ash, birch):
    async def move(run):
        plan = await ash.client.plan_process(run.pid)
        with pytest.raises(NotMovable, match="in turns") as caught:
            await ash.client.adopt(run.pid, "birch")
        pid = plan.ancestor.key.pid
        assert caught.value.hint == f"Move it together with {name} {pid}: omview migrate {pid} birch"
        assert [one.hint for one in plan.checks if one.fatal] == [caught.value.hint.replace("birch", "NODE")]
        run.pid = pid
        assert (await ash.client.adopt_at(plan.ancestor.key, "birch")).ok

    line, name = SHARING[how]
    row = Row(how, line, "program\nparent", files={"writer.py": WRITER, "passer.pl": PASSER})
    await pair(ash, birch)
    assert await play(row, work / "moved", move) == await play_plainly(row, work)


async def test_the_only_child_that_is_offered_moves(root, ash, birch, shell):
    await pair(ash, birch)
    with socket.create_server(("127.0.0.1", 0)) as door:
        starter = f"import socket, subprocess, sys\nline = socket.create_connection({door.getsockname()})\n"
        (root / "starter.py").write_text(f"{starter}sys.exit(subprocess.call(sys.argv[1:]))")
        pid = await shell.run(f"{sys.executable} starter.py {asking(root)}")
        parent = procfs.stat(pid).ppid
        with pytest.raises(NotMovable) as caught:
            await ash.client.adopt(parent, "birch")
        assert re.fullmatch(rf"Move its child \S+ {pid} alone: omview migrate {pid} birch", caught.value.hint)
        key = ProcKey(ash.node.info.number, parent, procfs.stat(parent).start)
        hints = [one.hint for one in await birch.client.adoptable(key) if one.fatal]
        assert {hint.count("ash says: ") for hint in hints} == {1}
        with pytest.raises(NotMovable) as caught:
            await birch.client.adopt_at(key, "birch")
        assert caught.value.hint.endswith(f"omview migrate ash:{pid} birch")
        assert (await ash.client.adopt(pid, "birch")).ok
        shell.type("quit\n")
        await shell.ends_with("42")


async def test_neither_a_prompt_nor_an_ancestor_that_is_refused_too_is_offered(root, ash, shell):
    with socket.create_server(("127.0.0.1", 0)) as door:
        (root / "calling.py").write_text(
            f"import socket\nline = socket.create_connection({door.getsockname()})\nimport asking"
        )
        pid = await shell.run(f"timeout --foreground 1h {asking(root).replace('asking', 'calling')}")
        with door.accept()[0]:
            plan = await ash.client.plan_process(pid)
    assert plan.ancestor is None
    assert [one.hint for one in plan.checks if one.fatal] == [
        "It can move when that is closed. Next time, start it with: omview run --net home COMMAND"
    ]


@pytest.mark.long
async def test_the_command_that_raises_a_limit_works(root, ash, shell):
    pid = await shell.run(asking(root))
    resource.prlimit(pid, resource.RLIMIT_DATA, (1 << 20, resource.RLIM_INFINITY))
    (hint,) = (one.hint for one in (await ash.client.plan_process(pid)).checks if one.code == "limit")
    await asyncio.to_thread(subprocess.run, hint.removeprefix("Raise it: ").split(), check=True)
    assert "limit" not in [one.code for one in (await ash.client.plan_process(pid)).checks]


@pytest.mark.skipif(not shutil.which("valgrind"), reason="needs Valgrind")
async def test_a_program_that_no_job_could_move_either_is_not_sent_to_omview_run(root, ash):
    command = "valgrind", "-q", "--tool=none", "sh", "-c", "echo up; read line"
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    program = await asyncio.create_subprocess_exec("sh", "-c", '"$@"; :', "sh", *command, cwd=root, **pipes)
    try:
        await program.stdout.readline()
        refusals = [one for one in (await ash.client.plan_process(tree(program.pid)[-1])).checks if one.fatal]
    finally:
        await program.communicate(b"\n")
    assert refusals[0].code == "no_vdso", refusals
    assert not [one for one in refusals if "omview run" in one.hint]


def test_no_hint_of_preflight_takes_it_for_a_job_or_for_not_started():
    for row in ROWS:
        for hint in (row.hint, *row.hints.values()):
            hint = for_running_program(Check.refusal(row.code, "", hint, row.transient)).hint
            assert not re.search("omview lock|--tcp", hint)
            if re.search(r"omview run|\b[Ss]tart(ed)?\b|\b[Rr]un\b", hint):
                assert hint.startswith("Only a new start helps") or "Next time" in hint
