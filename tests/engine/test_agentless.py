"""Machines without an engine, looked at over a real sshd, and over an ssh of our own where the other end misbehaves."""

from __future__ import annotations

import asyncio
import json
import os
import pwd
import shutil
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from omcore.client import Elsewhere, SocketClient, connect
from omcore.engine.agentless import machine
from omcore.engine.agentless.engine import AgentlessEngine
from omcore.engine.agentless.login import THERE
from omcore.errors import Refused
from omcore.types import ClusterView, NodeState, ProcView
from omview.cli.root import run_cli
from tests.support import sshkit
from tests.support.waiting import first_of

pytestmark = pytest.mark.io

SSH = """#!/bin/sh
while [ "$1" != -- ]; do shift; done
case $2 in
    off) exec sleep 1000;;
    odd) exec cat /dev/zero;;
    rude) echo 'ana@rude: Permission denied (publickey,password).' >&2; exit 255;;
    *) echo $$ >> {place}/pids; echo 'Welcome!'; exec sh -c "$3";;
esac
"""


@pytest.fixture
def near(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An ssh that runs the command here."""
    (tmp_path / "ssh").write_text(SSH.format(place=tmp_path))
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    return tmp_path


@asynccontextmanager
async def looking(monkeypatch: pytest.MonkeyPatch, *hosts: str) -> AsyncIterator[SocketClient]:
    """A face that looks at these machines, as `omview --agentless` makes it."""
    onlooker = AgentlessEngine(hosts)
    monkeypatch.setattr(Elsewhere, "door", onlooker.door)
    try:
        async with await connect() as client:
            yield client
    finally:
        await onlooker.close()


def states(view: ClusterView) -> dict[str, NodeState]:
    return {node.name: node.state for node in view.nodes}


@pytest.mark.long
async def test_one_that_is_off_holds_up_no_other(near: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with looking(monkeypatch, "ana@ash", "off", "odd", "rude") as client:
        view = await first_of(client.snapshots(), lambda view: states(view)["ash"] is NodeState.UP)
        ash, off, _, rude = view.nodes
        assert ash.sample.mem_total_bytes > ash.sample.mem_used_bytes > 0
        assert ash.sample.cores >= 1
        assert (ash.view_only, ash.can_guest) == (True, False)
        assert off.state is not NodeState.UP
        view = await first_of(client.snapshots(), lambda view: states(view)["rude"] is NodeState.LOST)
        rude = view.nodes[3]
        assert "rude asks for a password, and nobody is there to type it" in rude.why_not
        assert "ssh-copy-id rude" in rude.why_not
        seen = await client.sessions()
        assert set(seen.silent) >= {2, 4}


@pytest.mark.long
async def test_a_cut_line_shows_and_the_machine_comes_back_by_itself(
    near: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(machine, "AGAIN_S", (0.2, 0.4))
    async with looking(monkeypatch, "ash") as client:
        await first_of(client.snapshots(), lambda view: states(view)["ash"] is NodeState.UP)
        lists = client.processes()
        assert (await anext(lists)).full
        os.kill(int((near / "pids").read_text()), signal.SIGKILL)
        view = await first_of(
            client.snapshots(), lambda view: [event.kind for event in view.events][:2] == ["back", "lost"]
        )
        assert view.events[1].text == "The connection to ash was cut"
        async with asyncio.timeout(60):
            while not (await anext(lists)).full:
                pass


async def test_no_argument_of_a_program_ends_an_answer_or_speaks_for_another(
    near: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    words = (sys.executable, "-c", "input()", ".", "\n.\n/proc/1/cmdline:evil")
    liar = await asyncio.create_subprocess_exec(*words, stdin=subprocess.PIPE)
    try:
        async with looking(monkeypatch, "ash") as client:
            rows = {row.key.pid: row for row in (await anext(client.processes())).changed}
            assert rows[liar.pid].command == f"{sys.executable} -c input() .  . /proc/1/cmdline:evil"
            assert rows[os.getpid()].user == pwd.getpwuid(os.getuid()).pw_name
            assert "evil" not in rows[1].command
    finally:
        liar.kill()
        await liar.wait()


async def test_whoever_wants_more_than_to_look_is_told_how(near: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with looking(monkeypatch, "ana@ash") as client:
        with pytest.raises(Refused, match="read-only") as refused:
            await client.invite()
        assert refused.value.hint == "omview add ana@ash"


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["--agentless"], "Name the machines"),
        (["--agentless", "nodes"], "Name the machines"),
        (["--agentless", "-oProxyCommand=x", "nodes"], "No such option"),
        (["--agentless", "a;b"], "is not a valid host name"),
        (["--agentless", "ash", "migrate", "x", "y"], "migrate needs an engine there"),
        (["--agentless", "ash", "--host", "birch", "nodes"], "cannot be used with --host"),
    ],
)
def test_a_wrong_word_is_one_sentence(words: list[str], said: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run_cli(words) in (1, 2)
    complaint = capsys.readouterr().err
    assert said in complaint
    assert len(complaint.splitlines()) <= 2


def test_hosts_end_where_the_verb_begins(
    near: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(Elsewhere, "door", None)  # what the command line sets ends with the test
    assert run_cli(["--agentless", "ana@ash", "birch", "nodes", "--json"]) == 0
    assert [node["name"] for node in json.loads(capsys.readouterr().out)] == ["ash", "birch"]
    assert run_cli(["--agentless", "ana@ash", "birch", "ps", "-N", "birch", "--json"]) == 0
    assert {row["node"] for row in json.loads(capsys.readouterr().out)} == {"birch"}


def test_what_runs_there_is_plain_sh() -> None:
    for shell in ("dash", "bash", "busybox"):
        if path := shutil.which(shell):
            words = [
                path,
                *(["sh"] if shell == "busybox" else ["--posix"] if shell == "bash" else []),
                "-n",
                str(THERE),
            ]
            assert subprocess.run(words, capture_output=True, check=False).stderr == b""


def told_of_session(view: ClusterView, words: str) -> bool:
    texts = [event.text for event in view.events if event.kind == "session"]
    return any(words in text and text.endswith("(seen from outside)") for text in texts)


@pytest.mark.slow
@pytest.mark.xdist_group("sshd")
@pytest.mark.skipif(sshkit.SSHD is None or shutil.which("ssh") is None, reason="no sshd: make apt")
async def test_load_processes_and_sessions_over_a_real_sshd(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with sshkit.sshd(tmp_path) as server:
        origin = "127.0.0.67"  # other tests log in from 127.0.0.1 meanwhile
        server.config.write_text(f"{server.config.read_text()}BindAddress {origin}\n")
        bin_place = tmp_path / "bin"
        bin_place.mkdir()
        (bin_place / "ssh").write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} -F {server.config} "$@"\n')
        (bin_place / "ssh").chmod(0o755)
        client = await asyncio.create_subprocess_exec(
            *server.words("echo logged-in; exec sleep 1006.7"), stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        monkeypatch.setenv("PATH", f"{bin_place}:{os.environ['PATH']}")
        try:
            # A login that completes after the first reading would be reported as an event too.
            async with asyncio.timeout(60):
                await client.stdout.readuntil(b"logged-in")
            async with looking(monkeypatch, "there") as face:
                await first_of(face.snapshots(), lambda view: states(view)["there"] is NodeState.UP)
                async with asyncio.timeout(60):
                    while not (found := [one for one in (await face.sessions()).sessions if "1006.7" in one.front]):
                        pass
                assert found[0].tty.startswith("pts/")
                assert found[0].came_by is not None
                assert found[0].came_by.port == server.port
                rows: list[ProcView] = [*(await anext(face.processes())).changed]
                assert any(row.key.pid == os.getpid() and row.command.startswith(sys.orig_argv[0]) for row in rows)
                # Of its own login it says nothing.
                seen = (await face.sessions()).sessions
                here = [one for one in seen if one.came_by is not None and one.came_by.port == server.port]
                assert [one.key for one in here] == [found[0].key]
                # Who goes and who comes is told, and that only its outside is seen.
                client.kill()
                await first_of(face.snapshots(), lambda view: told_of_session(view, f"left, {found[0].tty}"))
                await client.wait()
                client = await asyncio.create_subprocess_exec(
                    *server.words("sleep", "1006.8"), stdin=subprocess.PIPE, stdout=subprocess.DEVNULL
                )
                await first_of(face.snapshots(), lambda view: told_of_session(view, f"came from {origin}, pts/"))
                # Each terminal of this machine is a login, also those that other tests open meanwhile.
                events = [event for event in (await face.sessions()).events if event.origin == origin]
                assert [(event.node, event.opened) for event in events] == [(1, True), (1, False)]
        finally:
            client.kill()
            await client.wait()
