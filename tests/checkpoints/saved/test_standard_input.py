"""The commands around an image: a job gets each byte of its standard input once, and warnings reach the user."""

import asyncio
import os
import random
import signal
import sys

import pytest

from omcore.protocol.requests import Resume, Suspend
from tests.support.recoverykit import Job
from tests.support.savedkit import save, start
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.criu]

DATA = random.Random(1).randbytes(2_000_000)
FORWARDED = "--files check <../in"  # by default the job has that file itself
COPIER = """
import os, sys, time
first = sys.stdin.buffer.read(70_000)
print("paused", flush=True)
while not os.path.exists("../go"):
    time.sleep(0.05)
rest = sys.stdin.buffer.read()
with open("../copy", "wb") as file:
    file.write(first + rest)
"""


async def soon(awaitable):
    async with asyncio.timeout(90):
        return await awaitable


class User:
    """Types commands for one engine."""

    def __init__(self, engine, work):
        self.engine, self.work, self.shells = engine, work, []
        self.runtime = engine.places.runtime.parent / "xdg"
        for directory in (self.runtime, self.runtime / "omview", work / "job"):
            directory.mkdir(0o700)
        (work / "in").write_bytes(DATA)
        (work / "short").write_bytes(DATA[:-1])
        (work / "other").write_bytes(b"x" + DATA[1:])

    async def begin(self, line, stdin=asyncio.subprocess.DEVNULL):
        (socket := self.runtime / "omview/engine.sock").unlink(missing_ok=True)
        os.link(self.engine.places.socket, socket)
        places = {f"XDG_{name}_HOME": str(self.runtime / name) for name in ("STATE", "CONFIG", "DATA")}
        shell = await asyncio.create_subprocess_exec(
            *("bash", "-c", line.replace("omview", 'exec "$0" -m omview'), sys.executable, COPIER),
            cwd=self.work,
            env={**os.environ, **places, "XDG_RUNTIME_DIR": str(self.runtime)},
            stdin=stdin,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        self.shells.append(shell)
        return shell

    async def type(self, line, fails=False):
        shell = await self.begin(line)
        said = (await soon(shell.communicate()))[0].decode()
        assert bool(shell.returncode) == fails, said
        return said

    async def start(self, options=FORWARDED, piped=b""):
        line = f'cd job; omview run --name sim {options} -- "$0" -S -c "$1"'
        self.run = await self.begin(line, asyncio.subprocess.PIPE)
        self.run.stdin.write(piped)
        await soon(self.run.stdout.readuntil(b"paused"))
        return Job(self.engine, next(iter(self.engine.node.jobs.homes)))

    async def leave(self, job, signum=signal.SIGKILL):
        self.run.send_signal(signum)
        await self.run.wait()
        await until(lambda: not job.home.terminal.attached)

    async def finish(self, line, data=DATA):
        (self.work / "go").touch()
        said = await self.type(line)
        same = (self.work / "copy").read_bytes() == data
        assert same
        assert "no checksum" not in said


@pytest.fixture
async def user(ash, work):
    yield (user := User(ash, work))
    for shell in user.shells:
        if shell.returncode is None:
            shell.kill()
        await shell.communicate()


@pytest.mark.parametrize("reboot", [False, pytest.param(True, marks=pytest.mark.long)])
async def test_after_a_logout_attach_gives_the_rest(ash, user, reboot):
    job = await user.start()
    await ash.client.suspend(Suspend(job.id))
    await user.leave(job, signal.SIGHUP)
    if reboot:
        await ash.reboot()
    assert "omview attach sim <INPUT" in await ash.client.resume(Resume(job.id))
    if reboot:
        await ash.revive()
    assert "waits for its standard input" in await user.type("omview jobs")
    assert "differs" in await user.type("omview attach sim <other", fails=True)
    await user.finish("omview attach sim <in")


@pytest.mark.long
async def test_a_file_resumes_only_with_the_same_input(user, work):
    await save(await user.start(), work / "file")
    for wrong, why in {"-d <in": "waits", "</dev/null": "waits", "<short": "at least", "<other": "differs"}.items():
        assert why in await user.type(f"omview resume file {wrong}", fails=True)
    (work / "go").touch()
    said = await user.type("cat short | omview resume file", fails=True)  # a pipe shows its size only at its end
    await user.finish("cat in | " + said.partition("again: ")[2].partition("<INPUT")[0])


@pytest.mark.long
@pytest.mark.parametrize("again", ["", "<in"])
async def test_a_job_that_has_its_input_file_itself_needs_no_input_to_resume(user, work, again):
    await save(await user.start("<../in"), work / "file")
    await user.finish(f"omview resume file {again}")


@pytest.mark.long
async def test_a_detached_job_waits_for_the_rest_that_it_was_offered(ash, user, work):
    saved = await save(await user.start(), work / "file")
    (work / "rest").write_bytes(DATA[saved.skip_input_bytes :])
    said = await user.type("omview resume -d --new-input file <rest")
    assert "waits for its standard input" in said
    await user.finish(f"omview attach --new-input {said.split()[-1]} <rest")


@pytest.mark.long
async def test_a_writer_that_dies_with_the_logout_does_not_end_the_input(ash, user):
    job = await user.start("", piped=DATA[:80_000])
    await ash.client.suspend(Suspend(job.id))
    user.run.stdin.close()
    await until(lambda: job.home.terminal.eof_at)
    await user.leave(job, signal.SIGHUP)
    await ash.client.resume(Resume(job.id))
    await user.finish("omview attach sim <in")


@pytest.mark.long
async def test_a_terminal_that_stayed_is_the_only_source(ash, user):
    job = await user.start()
    await ash.client.suspend(Suspend(job.id))
    assert "input" not in await ash.client.resume(Resume(job.id))
    second = await user.begin("omview attach sim <in")
    assert b"another command" in await soon(second.stdout.readline())
    await user.finish("omview wait sim")


@pytest.mark.long
@pytest.mark.parametrize("restart", ["auto", "ask"])
async def test_after_a_reboot_of_its_home_it_asks_for_its_input(ash, user, work, restart):
    job = await user.start(f"--checkpoint 1h --restart {restart} {FORWARDED}")
    await job.checkpoint()
    await user.leave(job)
    await ash.reboot()
    if restart == "ask":
        await job.lost()
        assert "waits for its standard input" in (await job.restore()).text
    await job.back()
    (work / "go").touch()  # it reads what its image holds
    assert job.home.view().note_about == "input"
    await user.type("omview attach sim " + ("<other" if restart == "ask" else "</dev/null"), fails=True)
    await user.finish("omview attach sim <in")


@pytest.mark.long
async def test_an_input_that_had_ended_is_not_asked_for(ash, user, work):
    (work / "in").write_bytes(DATA[:80_000])
    job = await user.start(f"--checkpoint 1h {FORWARDED}")
    await until(lambda: job.home.meta.input.ended)
    await user.leave(job)
    await ash.revive()
    await job.back(0)
    await job.checkpoint()
    await ash.reboot()
    await job.back()
    assert not job.home.view().note_about
    await user.finish("omview attach sim", DATA[:80_000])


@pytest.mark.long
async def test_save_and_suspend_name_a_lock(ash, user, work):
    await start(ash, work / "job", "import fcntl; fcntl.flock(held := open('guarded', 'w'), fcntl.LOCK_EX)")
    assert "guarded" in await user.type("omview suspend sim")
    await user.type("omview resume sim")
    assert "guarded" in await user.type("omview save sim file")
