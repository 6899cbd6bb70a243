"""A list's lines are as private as those of a script."""

import asyncio
import os
import secrets
import subprocess

import pytest

from omcore.capture import task_line
from omcore.capture.temp_files.home_search import named_by
from omcore.checkpoints.recovery.files.executor import make_aside
from omcore.types.queue import LONGEST_COMMAND
from omview.cli.run_each import _write_new
from tests.support.queuekit import GATE, output, submit, wait
from tests.support.waiting import until


@pytest.mark.criu
async def test_no_command_line_shows_a_line_of_a_list_and_its_programs_do_not_inherit_it(ash, work):
    token = secrets.token_hex(8)
    line = f"TOKEN={token}; env | grep -c {token[:8]}; touch up; {GATE}; echo $TOKEN"
    job = await submit(ash, work, ["true", "true", line], at_once=1)
    await until((work / "up").exists)
    assert token.encode() not in await asyncio.to_thread(subprocess.check_output, ["ps", "-eww", "-o", "args"])
    (work / "go").touch()
    assert (await wait(ash, job)).status == 0
    assert await output(ash, job, 3) == (f"0\n{token}\n".encode(), b"")


@pytest.mark.io
@pytest.mark.parametrize("shell", ["/bin/sh", "/bin/bash"])
def test_the_longest_line_runs_hidden_and_a_move_finds_the_files_that_it_names(shell):
    line = "echo $# /tmp/input; read x; exit 3 #x"
    line += "ü" * ((LONGEST_COMMAND - len(line)) // 2)
    command, environment = task_line.hidden([shell, "-c", line], dict(os.environb))
    with subprocess.Popen(command, env=environment, cwd="/", stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline() == b"0 /tmp/input\n"
        assert named_by([process.pid]) == {"/tmp/input"}
    assert process.returncode == 3


def test_the_failed_lines_of_a_pipe_are_private_and_replace_no_file(tmp_path):
    (theirs := tmp_path / "failed").write_text("my notes")
    assert _write_new(str(theirs), b"false\n") == f"{theirs}.2"
    assert (theirs.read_text(), os.stat(f"{theirs}.2").st_mode & 0o077) == ("my notes", 0)


def test_what_is_set_aside_is_private_also_in_an_older_directory(tmp_path):
    (tmp_path / "old").mkdir(0o755)
    for name in ("old", "new"):
        make_aside(tmp_path / name)
        assert (tmp_path / name).stat().st_mode & 0o777 == 0o700
