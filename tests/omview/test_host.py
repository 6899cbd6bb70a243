"""`omview --host` and `omview stdio`: an ssh of our own that runs the command here, with another machine's places.

That a real sshd carries it is tested in `test_add.py`, which goes the same way.
"""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
from types import SimpleNamespace

import pytest

from omcore.common.paths import SHARED_MEMORY
from omcore.protocol.requests import Failed, Hello
from omcore.runtime.control_socket import frame
from omcore.setup.remote import stdio
from tests.support.hostkit import OMVIEW, Remote, places

pytestmark = [pytest.mark.io, pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs")]


def complaint(said: subprocess.CompletedProcess[bytes]) -> str:
    """The one sentence, with its hint."""
    assert said.returncode in (1, 2)
    assert said.stdout == b""
    assert b"Traceback" not in said.stderr
    lines = said.stderr.decode().splitlines()
    assert len(lines) <= 2
    assert len(said.stderr) < 600
    return " ".join(lines)


def test_a_verb_shows_the_cluster_there(remote_engine: Remote) -> None:
    said = remote_engine.omview("nodes", "--json")
    assert [node["name"] for node in json.loads(said.stdout)] == ["cedar"]
    assert (remote_engine.place / "hosts").read_text() == "cedar\n"
    options = (remote_engine.place / "options").read_text().split()
    assert {"-T", "-a", "-x", "ClearAllForwardings=yes"} <= set(options)


def test_a_job_is_run_there_and_its_status_comes_back(remote_engine: Remote) -> None:
    said = remote_engine.omview("run", "--", "sh", "-c", "echo $OMVIEW_TEST out of there; exit 7")
    assert (said.returncode, said.stdout) == (7, b"out of there\n")


def test_without_an_engine_there_it_says_where_to_start_one(remote: Remote) -> None:
    said = complaint(remote.omview("nodes"))
    assert "No engine of yours runs on cedar." in said
    assert "ssh cedar omview serve --daemon" in said


@pytest.mark.parametrize("verb", ["serve", "lab", "sim"])
def test_what_is_about_this_machine_is_refused(remote: Remote, verb: str) -> None:
    assert f"{verb} works only locally" in complaint(remote.omview(verb))


@pytest.mark.parametrize(
    "host", ["-oProxyCommand=touch x", "a\nb", "$(id)", "a b", "", "a@", "@a", "ana@-a", "a" * 300, "a;b", "../a"]
)
def test_what_is_no_host_name_is_refused(remote: Remote, host: str) -> None:
    """Attack case 35."""
    assert "is not a valid host name" in complaint(remote.omview("nodes", host=host))
    assert not (remote.place / "hosts").exists()


GARBAGE = {
    "words": b"Welcome to cedar!\nYou have mail.\n",
    "escapes": b"\x1b]52;c;Zm9v\x07\x1b[2J" * 50,
    "a huge frame": b"\xff\xff\xff\xff\x00\x00\x00\x00" + b"x" * 1000,
    "another version": frame(0, Failed("ProtocolError", "This engine speaks another version of omview.")),
    "escapes in an error": frame(0, Failed("OmError", "\x1b[31mno\x1b]0;x\x07 [bold]" + "y" * 100_000, "z" * 9000)),
    "not a greeting": frame(0, Failed("EngineUnreachable", "x"))[:6] + b"\x00" * 4,
    "nothing": b"",
}


@pytest.mark.parametrize("what", GARBAGE)
def test_whatever_it_answers_one_bounded_sentence(remote: Remote, what: str) -> None:
    """Attack case 36."""
    (remote.place / "answer").write_bytes(GARBAGE[what])
    remote.leads_to(f"exec cat {remote.place}/answer")
    said = remote.omview("nodes")
    assert said.returncode == 1
    assert said.stdout == b""
    assert b"\x1b" not in said.stderr
    assert b"Traceback" not in said.stderr
    assert 1 <= len(said.stderr.splitlines()) <= 2
    assert len(said.stderr) < 3000


def test_a_stream_without_end_is_cut(remote: Remote) -> None:
    """Attack case 36: after the greeting, as fast as it can."""
    (remote.place / "answer").write_bytes(frame(0, Hello()))
    remote.leads_to(f"cat {remote.place}/answer; exec cat /dev/zero")
    assert remote.omview("nodes").returncode == 1


@pytest.mark.long
def test_who_may_only_look_changes_nothing(remote_engine: Remote) -> None:
    words = " ".join(f"{name}={value}" for name, value in places(remote_engine.place / "there").items())
    remote_engine.leads_to(f"exec env {words} {OMVIEW} stdio --read-only")
    looked = remote_engine.omview("nodes", "--json")
    assert [node["name"] for node in json.loads(looked.stdout)] == ["cedar"]
    assert "read-only" in complaint(remote_engine.omview("invite"))
    assert "read-only" in complaint(remote_engine.omview("leave", "--yes"))
    assert [node["name"] for node in json.loads(remote_engine.omview("nodes", "--json").stdout)] == ["cedar"]


async def test_a_read_only_login_passes_on_whole_frames_so_that_a_refusal_fits_between():
    engine, written, whole = asyncio.StreamReader(), [], frame(1, Failed("Refused", "x" * 100, ""))
    front_end = SimpleNamespace(write=written.append, drain=lambda: asyncio.sleep(0))
    passing = asyncio.create_task(stdio._whole_frames(engine, front_end))
    for byte in whole * 2:
        engine.feed_data(bytes([byte]))
        await asyncio.sleep(0)
    engine.feed_eof()
    await passing
    assert written == [whole, whole]
