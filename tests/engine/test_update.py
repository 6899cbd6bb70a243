"""Engines of another version, and machines that are set up in unusual ways."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from omcore.common import ssh
from omcore.host.linux.available_memory import available_bytes
from omcore.protocol.messages import NeedsChecked
from omcore.runtime.peer_text import marked
from omcore.types import Check
from tests.support.hostkit import OMVIEW, Remote

pytestmark = pytest.mark.io


def omview(remote: Remote, *words: str, **env: str) -> str:
    done = subprocess.run([OMVIEW, *words], env=remote.env | env, stdin=subprocess.DEVNULL, capture_output=True)
    return (done.stdout + done.stderr).decode("latin-1")


HELD_START = """
import os
from omcore.engine.node.node import Node
from omview.__main__ import main
renew = Node._renew
Node._renew = lambda node: (print(flush=True), os.read(0, 1), renew(node))
main()
"""
STOP_THAT_LETS_IT_ON = """
import os
from omcore.engine import replace_engine
from omview.__main__ import main
running = replace_engine.running
replace_engine.running = lambda system: (running(system), os.write(2, b"."))[0]
main()
"""


@pytest.mark.long
def test_an_engine_that_is_just_starting_is_stopped(remote: Remote) -> None:
    words = [sys.executable, "-c", HELD_START, "serve"]
    stop = [sys.executable, "-c", STOP_THAT_LETS_IT_ON, "serve", "--stop"]
    with subprocess.Popen(words, env=remote.env, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as engine:
        try:
            assert engine.stdout.readline()
            assert subprocess.check_output(stop, env=remote.env, stderr=engine.stdin) == b"The engine has ended.\n"
            assert engine.wait() == 0
        finally:
            engine.kill()


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("change", ["omcore.FULL_VERSION = '0.2.0+other'", "omcore.protocol.codec.PROTO = 4"])
def test_an_old_engine_is_named_and_replaced_and_its_job_goes_on(remote_engine: Remote, change: str) -> None:
    omview(remote_engine, "run", "-d", "--", "sleep", "100")
    (before,) = json.loads(omview(remote_engine, "jobs", "--json"))
    omview(remote_engine, "serve", "--stop")
    code = f"import omcore.protocol.codec; {change}; from omview.__main__ import main; main()"
    with subprocess.Popen([sys.executable, "-c", code, "serve", "--name=elm"], env=remote_engine.env) as old:
        try:
            while "No engine" in (said := omview(remote_engine, "nodes")):
                assert old.poll() is None
            assert "omview serve --restart" in said
            assert "runs now" in omview(remote_engine, "serve", "--restart")
            assert old.wait() == 0
            assert "--restart" not in omview(remote_engine, "nodes")
            while not (after := json.loads(omview(remote_engine, "jobs", "--json"))[0])["pid"]:  # not measured yet
                assert after["name"] == "sleep"
            assert (after["pid"], after["node"]) == (before["pid"], "elm")
        finally:
            omview(remote_engine, "kill", "sleep")
            old.kill()


def test_a_login_may_print_and_nothing_crashes_there(remote_engine: Remote) -> None:
    script = remote_engine.place / "bin/ssh"
    script.write_text(script.read_text().replace("exec env", "printf Welcome; exec env"))
    assert json.loads(remote_engine.omview("nodes", "--json").stdout)[0]["name"] == "cedar"
    assert not list(remote_engine.place.rglob("crash.log"))
    assert json.loads(omview(remote_engine, "--agentless", "cedar", "nodes", "--json"))[0]["state"] == "up"


def test_a_remote_command_in_the_ssh_config_gives_way(tmp_path: Path) -> None:
    (tmp_path / "config").write_text("RemoteCommand tmux attach\n")
    only_print = ["ssh", "-G", "-F", str(tmp_path / "config")]
    assert b"tmux" not in subprocess.check_output([*only_print, *ssh.options()[1:], "127.0.0.1", "true"])


def test_a_foreign_library_on_pythonpath_is_not_ours_but_the_jobs(remote_engine: Remote, tmp_path: Path) -> None:
    (tmp_path / "click.py").touch()
    assert omview(remote_engine, "run", "printenv", "PYTHONPATH", PYTHONPATH=str(tmp_path)) == f"{tmp_path}\n"


def test_signs_that_latin_1_lacks_are_replaced(remote_engine: Remote) -> None:
    assert omview(remote_engine, "can-move", "--name", "é→", PYTHONIOENCODING="latin-1").startswith("unknown: é>")


def test_caches_are_available_on_old_kernels_and_with_zfs() -> None:
    old = "MemFree: 10 kB\nBuffers: 20 kB\nSwapCached: 999 kB\nCached: 40 kB\nShmem: 5 kB\n"
    assert available_bytes(old) == 65 << 10
    assert available_bytes(old + "MemAvailable: 1 kB\n", "c_min   4  100\nl2_size 4 9\nsize  4  700\n") == 1624


def test_a_destination_is_named_where_it_says_here() -> None:
    check = Check(False, True, "", "There is no CRIU on this node in /opt/here", "Run here: omview doctor --fix")
    (told,) = marked(NeedsChecked((check,), 0, ()), "birch").checks
    assert told.text == "There is no CRIU on birch in /opt/here"
    assert told.hint.endswith("Run on birch: omview doctor --fix")
