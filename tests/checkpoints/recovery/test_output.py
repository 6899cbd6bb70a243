"""What `omview run` has passed on is there once after a restart, or its status says that it is not."""

from __future__ import annotations

import asyncio
import gzip
import os
import sys

import pytest

from tests.support.engines.kit import meet
from tests.support.recoverykit import STEPPER, Job
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.criu]

NOISE = "import random; chance = random.SystemRandom()"
PACKER = """
import gzip
packed = gzip.GzipFile(fileobj=sys.stdout.buffer, mode="wb")
def print(value, flush):
    if not packed.closed:
        packed.write(f"{value}\\n".encode())
        packed.flush()
    sys.stdout.flush()
"""


async def restarted(ash, birch, work, redirection, setup, steps, restart="auto"):
    """Run the steps with a checkpoint before them, lose them, and let them happen again; returns the status."""
    await meet(ash, birch)
    (runtime := ash.places.runtime.parent / "xdg").mkdir(mode=0o700)
    (runtime / "omview").mkdir(mode=0o700)
    os.link(ash.places.socket, runtime / "omview/engine.sock")
    places = {f"XDG_{name}_HOME": str(runtime / name) for name in ("STATE", "CONFIG", "DATA")}
    options = f"--name sim --on birch --checkpoint 1h --restart {restart}"
    line = f'set -o pipefail; "$0" -m omview run {options} -- "$0" -S -c "$1" '
    shell = await asyncio.create_subprocess_exec(
        *("bash", "-c", line + redirection, sys.executable, STEPPER.format(setup=setup)),
        cwd=work,
        env={**os.environ, **places, "XDG_RUNTIME_DIR": str(runtime)},
        stdin=asyncio.subprocess.PIPE,
        start_new_session=True,
    )
    await until(lambda: ash.node.jobs.homes or shell.returncode is not None)
    job = Job(ash, next(iter(ash.node.jobs.homes)))
    terminal = job.home.terminal
    await until(lambda: terminal.received("out") and job.home.streams.heard)
    await job.checkpoint()
    for step in steps:
        before = terminal.received("out")
        shell.stdin.write(step.encode() + b"\n")
        await until(lambda before=before: terminal.received("out") > before)
    await birch.reboot()
    await job.back()
    shell.stdin.close()
    async with asyncio.timeout(60):
        return await shell.wait()


async def test_a_file_with_both_streams_is_cut_back_to_what_was_in_it(ash, birch, work):
    (work / "out").write_text("older\n")
    steps = ["os.write(2, b'error %d\\n' % chance.getrandbits(60)) and 'x' * chance.randrange(99)"] * 3
    assert await restarted(ash, birch, work, ">>out 2>&1", NOISE, steps) == 0
    logs = next(iter(ash.node.jobs.homes.values())).terminal.logs
    words = (logs["out"].read(0, 9999) + logs["err"].read(0, 9999)).split()
    older, rest = (work / "out").read_bytes().split(b"\n", 1)
    assert (older, sorted(rest.split())) == (b"older", sorted(words))


@pytest.mark.long
async def test_compressed_output_is_whole(ash, birch, work):
    assert await restarted(ash, birch, work, ">out", PACKER, ["os.urandom(9).hex()", "packed.close()"]) == 0
    assert len(gzip.decompress((work / "out").read_bytes()).split()) == 2


@pytest.mark.long
async def test_a_pipe_gets_nothing_twice(ash, birch, work):
    assert await restarted(ash, birch, work, "| cat >out", "", ["1", "2"]) == 0
    assert (work / "out").read_text() == "ready\n1\n2\n"


@pytest.mark.long
async def test_a_pipe_that_got_other_bytes_fails_the_command(ash, birch, work):
    assert await restarted(ash, birch, work, "2>err | cat >out", NOISE, ["1", "chance.getrandbits(60)"]) == 1
    assert "the reader gets both versions" in (work / "err").read_text()
    assert len((work / "out").read_text().split()) == 4


@pytest.mark.long
async def test_attach_continues_the_file_of_a_run_that_gave_up(ash, birch, work):
    then = '"$0" -m omview restore --yes sim && "$0" -m omview attach --new-input sim >>out'
    assert await restarted(ash, birch, work, f">out || {{ {then}; }}", "", ["1", "2"], "ask") == 0
    assert (work / "out").read_text() == "ready\n1\n2\n"
