"""Sessions of a real sshd, as an engine sees them: where they come from, what runs in them, who came and went."""

from __future__ import annotations

import asyncio
import os
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from omcore.errors import OmError, UsageError
from omcore.host.linux.proc import stat
from omcore.host.sensors.session_scan import SessionSensor, parse_connection
from omcore.protocol.requests import SessionsSeen
from omcore.types import Connection, SessionView, replace
from omview import disconnecting
from omview.disconnecting import end_session
from omview.model.session_groups import paths, to_move
from tests.support.addkit import OMVIEW
from tests.support.engines.kit import Engine, pair
from tests.support.logins import NEEDS_SSHD, logged_in, running, seen
from tests.support.sshkit import Sshd

pytestmark = NEEDS_SSHD


def deepest(answer: SessionsSeen) -> list[SessionView]:
    return [one for one in answer.sessions if one.front == "sleep 1001.7" and one.key.node == 1]


async def test_a_session_and_the_one_that_was_made_from_it(ash: Engine, birch: Engine, there: Sshd) -> None:
    await pair(ash, birch)
    inner = shlex.join(there.words("sleep", "1001.7"))
    async with logged_in(*there.words(inner)):
        answer = await seen(birch, lambda answer: deepest(answer) and deepest(answer)[0].tty)
        deep = deepest(answer)
        assert len(deep) == 1
        assert deep[0].tty.startswith("pts/")
        assert deep[0].ssh
        assert deep[0].idle_s is not None
        assert deep[0].rss_bytes > 0
        assert deep[0].procs[0].front
        assert deep[0].came_by is not None
        assert (deep[0].came_by.port, deep[0].came_by.far_address) == (there.port, "127.0.0.1")
        view = await birch.client.snapshot()
        (hops,) = [path.hops for path in paths(answer, view) if path.session == deep[0]]
        (outer,) = [one for one in answer.sessions if one.key == hops[-2].session]  # the tests may run in a third
        assert [hop.name for hop in hops[-2:]] == ["ash", "ash"]
        assert (outer.front.startswith("ssh "), outer.came_by.port) == (True, there.port)


async def logins_until(there: Sshd, done) -> list[SessionView]:
    """All that the readings of the sensor show of this sshd, until one of them is as wished."""
    sensor, found = SessionSensor(), []
    while not (found and done(found[-1])):
        views = await asyncio.to_thread(sensor.read, 1, 0.0)
        ours = [one for one in views if one.came_by and one.came_by.port == there.port]
        assert len(ours) <= 1
        found += ours
    return found


@pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("strace"), reason="needs root and strace")
@pytest.mark.parametrize("call", ["clone", "setsid", "execve"])
async def test_a_login_that_is_still_getting_its_terminal_never_shows_without(there: Sshd, call: str) -> None:
    delay = ("-f", "-o", os.devnull, "-e", f"trace={call}", "-e", f"inject={call}:delay_enter=300000")
    tracer = await asyncio.create_subprocess_exec("strace", *delay, "-p", str(there.pid), stderr=subprocess.PIPE)
    try:
        assert b"attached" in await tracer.stderr.readline()
        async with logged_in(*there.words("sleep", "1011.7")), asyncio.timeout(30):
            found = await logins_until(there, lambda one: one.front == "sleep 1011.7")
    finally:
        tracer.terminate()
        await tracer.communicate()
    assert {(one.key, one.tty[:4]) for one in found} == {(found[-1].key, "pts/")}


async def test_without_a_terminal_there_is_a_session_too_and_nobody_idles_in_it(ash: Engine, there: Sshd) -> None:
    async with logged_in(*there.words("exec -a cat1002 cat", terminal=False)):
        answer = await seen(ash, lambda answer: running(answer, "cat1002"))
        (one,) = running(answer, "cat1002")
        assert (one.tty, one.idle_s, one.count) == ("", None, 1)


MARK = f"1004.{os.getpid()}7"  # tests that run side by side see each other's sessions
HEAVY = f"{sys.executable} -Sc 'import time; data = b\"x\" * (40 << 20); time.sleep({MARK})'"


def heavy(answer: SessionsSeen, detached: bool) -> list[SessionView]:
    found = (one for one in answer.sessions if MARK in one.front and one.rss_bytes > 40 << 20)
    return [one for one in found if one.detached is detached and one.movable is not None]


@pytest.mark.parametrize("kind", ["tmux", "screen"])
async def test_a_session_includes_its_tmux_or_screen_which_keeps_a_row_when_detached(
    ash: Engine, there: Sshd, root: Path, kind: str
) -> None:
    if not shutil.which(kind):
        pytest.skip(f"no {kind}: make apt")
    (root / "screens").mkdir(mode=0o700)
    (root / "work.sh").write_text(f"{HEAVY}\ntrue\n")
    program = f"tmux -f /dev/null -S {root}/tmux" if kind == "tmux" else f"env SCREENDIR={root}/screens screen"
    start, attach, end = ("new -d", "attach", "kill-server") if kind == "tmux" else ("-dm", "-r", "-X quit")
    await asyncio.to_thread(subprocess.run, f"{program} {start} sh {root}/work.sh".split(), check=True)
    try:
        (alone,) = heavy(await seen(ash, lambda answer: heavy(answer, True)), True)
        assert (alone.inside, alone.tty) == (kind, "")
        async with logged_in(*there.words(f"TERM=xterm {program} {attach}")):
            answer = await seen(ash, lambda answer: heavy(answer, False))
            (one,) = heavy(answer, False)
            assert (one.inside, heavy(answer, True)) == (kind, [])
            assert MARK in to_move(one).command
            assert to_move(one).outlives
        answer = await seen(ash, lambda answer: heavy(answer, True))
        assert not [event for event in answer.events if event.origin == "detached"]
    finally:
        await asyncio.to_thread(subprocess.run, f"{program} {end}".split(), check=False)
    await seen(ash, lambda answer: not any(MARK in one.front for one in answer.sessions))


async def test_work_that_a_login_has_left_in_the_background_has_a_row(ash: Engine, there: Sshd) -> None:
    async with logged_in(*there.words(f"nohup {HEAVY} >/dev/null 2>&1 </dev/null &", terminal=False)):
        (one,) = heavy(await seen(ash, lambda answer: heavy(answer, True)), True)
    os.kill(one.key.pid, signal.SIGKILL)
    assert (one.inside, one.count, to_move(one).key) == ("nohup", 1, one.key)


def test_such_work_has_its_row_before_its_shell_was_reaped() -> None:
    line = "trap '' HUP; sleep 600 >/dev/null 2>&1 </dev/null & echo $!"
    with subprocess.Popen(["sh", "-c", line], start_new_session=True, stdout=subprocess.PIPE) as shell:
        left = int(shell.stdout.read())
        try:
            os.waitid(os.P_PID, shell.pid, os.WEXITED | os.WNOWAIT)
            assert [one.inside for one in SessionSensor().read(1, 0.0) if one.key.pid == left] == ["nohup"]
        finally:
            os.kill(left, signal.SIGKILL)


async def test_who_comes_and_goes_is_told(ash: Engine, there: Sshd) -> None:
    await seen(ash, lambda answer: True)
    async with logged_in(*there.words("sleep", "1003.7")):
        answer = await seen(ash, lambda answer: running(answer, "sleep 1003.7"))
        (one,) = running(answer, "sleep 1003.7")
        opened = [event for event in answer.events if event.opened and event.tty == one.tty]
        assert opened
        assert opened[0].user == one.user
    answer = await seen(ash, lambda answer: any(not e.opened and e.tty == one.tty for e in answer.events))
    assert not running(answer, "sleep 1003.7")
    assert any(event.kind == "session" for event in (await ash.client.snapshot()).events)


async def test_what_runs_as_a_job_is_called_by_its_own_name_and_not_by_what_stands_for_it(
    ash: Engine, there: Sshd, root: Path
) -> None:
    (root / "faces").mkdir()
    (root / "faces/omview").symlink_to(ash.places.runtime)
    run = f"XDG_RUNTIME_DIR={root}/faces {OMVIEW} run -- sleep 1009.7"
    async with logged_in(*there.words(run)):
        # An earlier look at the session may still hold programs of the shell's start-up files.
        answer = await seen(
            ash, lambda answer: [one for one in answer.sessions if one.front == "sleep 1009.7" and one.count == 1]
        )
        (one,) = [one for one in answer.sessions if one.front == "sleep 1009.7"]
        assert [proc.command for proc in one.procs if proc.front][-1:] == ["sleep 1009.7"]
        (job,) = (await ash.client.snapshot()).jobs
        await ash.client.signal(job.id, 9)  # its terminal ends with it, and waits for no engine that is gone
        await seen(ash, lambda answer: not [one for one in answer.sessions if one.front == "sleep 1009.7"])


async def test_a_line_appears_in_its_terminal_and_a_disconnect_ends_it(ash: Engine, birch: Engine, there: Sshd) -> None:
    await pair(ash, birch)
    async with logged_in(*there.words("sleep", "1005.7"), stdout=subprocess.PIPE) as client:
        answer = await seen(birch, lambda answer: [one for one in running(answer, "sleep 1005.7") if one.key.node == 1])
        one = next(one for one in running(answer, "sleep 1005.7") if one.key.node == 1)
        assert await birch.client.tell(one.key, "the node goes down at \x1b[2Jsix")  # by the other node
        assert client.stdout is not None
        async with asyncio.timeout(20):
            line = await client.stdout.readuntil(b"six")
        assert b"on birch, " in line
        assert b"\x1b" not in line
        with pytest.raises(UsageError, match="has ended"):
            await ash.client.tell(replace(one.key, start=one.key.start + 1), "x")
        await end_session(birch.client, one, "ash")
        async with asyncio.timeout(20):
            assert await client.wait() != 0


@pytest.mark.skipif(os.geteuid() != 0, reason="only the sshd of a login by root catches SIGTERM")
@pytest.mark.skipif(not shutil.which("strace"), reason="needs strace")
async def test_a_disconnect_ends_an_sshd_that_overlooks_the_first_signal(ash: Engine, there: Sshd) -> None:
    async with logged_in(*there.words("sleep", "1006.7"), stdout=subprocess.PIPE) as client, asyncio.timeout(50):
        (one,) = running(await seen(ash, lambda answer: running(answer, "sleep 1006.7")), "sleep 1006.7")
        # Holds sshd between sending the line and waiting again, as a busy machine does now and then.
        delay = ("-o", os.devnull, "-e", "inject=write:delay_exit=1500000:when=1", "-p", str(one.holder.pid))
        tracer = await asyncio.create_subprocess_exec("strace", *delay, stderr=subprocess.PIPE)
        assert b"attached" in await tracer.stderr.readline()
        await ash.client.tell(one.key, "six")
        await client.stdout.readuntil(b"six")
        await end_session(ash.client, one, "ash")
        assert await client.wait() != 0
        await tracer.wait()


async def test_a_disconnect_that_has_no_effect_says_so(ash: Engine, there: Sshd, monkeypatch) -> None:
    monkeypatch.setattr(disconnecting, "WAIT_S", 0.3)
    async with logged_in(*there.words("exec -a cat1007 cat", terminal=False)) as client, asyncio.timeout(50):
        (one,) = running(await seen(ash, lambda answer: running(answer, "cat1007")), "cat1007")
        os.kill(one.holder.pid, signal.SIGSTOP)
        try:
            await seen(ash, lambda answer: stat(one.holder.pid).state == "T")
            with pytest.raises(OmError, match="on ash has not ended") as failure:
                await end_session(ash.client, one, "ash")
            assert client.returncode is None
        finally:
            os.kill(one.holder.pid, signal.SIGKILL)
        assert failure.value.hint == f"On ash: kill -KILL {one.holder.pid}"
        assert await client.wait() != 0


async def test_a_process_that_only_calls_itself_so_is_no_session(ash: Engine) -> None:
    liar = await asyncio.create_subprocess_exec(
        "bash", "-c", f"exec -a 'sshd: root@pts/77' sleep {MARK}", stdin=subprocess.DEVNULL
    )
    try:
        answer = await seen(ash, lambda answer: True)
        assert not any(MARK in one.front for one in answer.sessions)
        assert not any(one.holder.pid == liar.pid for one in answer.sessions)
    finally:
        liar.kill()
        await liar.wait()


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("10.0.0.7 50000 10.0.0.1 22", Connection("10.0.0.1", 22, "10.0.0.7", 50000)),
        ("::ffff:10.0.0.7 50000 ::1 22", Connection("::1", 22, "10.0.0.7", 50000)),
        ("", None),
        ("10.0.0.7 50000 10.0.0.1", None),
        ("10.0.0.7 0 10.0.0.1 22", None),
        ("10.0.0.7 99999 10.0.0.1 22", None),
        ("\x1b[2J 1 2 3", None),
        ("10.0.0.7 x 10.0.0.1 22", None),
    ],
)
def test_what_a_session_says_of_its_connection(text: str, line: Connection | None) -> None:
    assert parse_connection(text) == line
