"""`omview --host` and `omview stdio`: an ssh of our own that runs the command here, with another machine's places.

That a real sshd carries it is tested in `test_add.py`, which goes the same way.
"""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import pytest

from omcore.cluster.protocol.requests import Failed, Hello
from omcore.common.paths import SHARED_MEMORY
from omcore.engine.runtime.control_socket import frame
from omcore.setup.remote import stdio

OMVIEW = str(Path(sys.executable).parent / "omview")
SSH = """#!/bin/sh
while [ "$1" != -- ]; do
    echo "$1" >> {place}/options
    shift
done
echo "$2" >> {place}/hosts
{deed}
"""

pytestmark = pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs")


@dataclass
class There:
    """Another machine, and the ssh that leads there."""

    place: Path
    here: dict[str, str]
    env: dict[str, str]

    def leads_to(self, deed: str) -> None:
        """What ssh does with its command, which is $3."""
        ssh = self.place / "bin/ssh"
        ssh.write_text(SSH.format(place=self.place, deed=deed))
        ssh.chmod(0o755)

    def omview(self, *words: str, host: str = "cedar") -> subprocess.CompletedProcess[bytes]:
        return subprocess.run(
            [OMVIEW, "--host", host, *words],
            env=self.here,
            capture_output=True,
            timeout=60,
            check=False,
            stdin=subprocess.DEVNULL,
        )


def places(root: Path) -> dict[str, str]:
    for name in ("run", "state", "config/omview", "data"):
        (root / name).mkdir(mode=0o700, parents=True, exist_ok=True)
    return {
        "HOME": str(root),
        "XDG_RUNTIME_DIR": str(root / "run"),
        "XDG_STATE_HOME": str(root / "state"),
        "XDG_CONFIG_HOME": str(root / "config"),
        "XDG_DATA_HOME": str(root / "data"),
    }


@pytest.fixture
def there() -> Iterator[There]:
    place = Path(tempfile.mkdtemp(prefix="omhost", dir=SHARED_MEMORY))
    (place / "bin").mkdir()
    env = places(place / "there")
    (place / "there/config/omview/config.toml").write_text('name = "cedar"\nlisten = ["127.0.0.1"]\nport = 0\n')
    path = f"{place}/bin:{Path(OMVIEW).parent}:{os.environ['PATH']}"
    here = {**os.environ, **places(place / "here"), "PATH": path}
    made = There(place, here, {**os.environ, **env, "PATH": path})
    words = " ".join(f"{name}={value}" for name, value in env.items())
    made.leads_to(f'exec env {words} sh -c "$3"')
    yield made
    shutil.rmtree(place)


@pytest.fixture
def cedar(there: There) -> Iterator[There]:
    """There with an engine."""
    subprocess.run([OMVIEW, "serve", "--daemon"], env=there.env, check=True, capture_output=True)
    yield there
    subprocess.run([OMVIEW, "serve", "--stop"], env=there.env, check=True, capture_output=True)


def complaint(said: subprocess.CompletedProcess[bytes]) -> str:
    """The one sentence, with its hint."""
    assert said.returncode in (1, 2)
    assert said.stdout == b""
    assert b"Traceback" not in said.stderr
    lines = said.stderr.decode().splitlines()
    assert len(lines) <= 2
    assert len(said.stderr) < 600
    return " ".join(lines)


def test_a_verb_shows_the_cluster_there(cedar: There) -> None:
    said = cedar.omview("nodes", "--json")
    assert [node["name"] for node in json.loads(said.stdout)] == ["cedar"]
    assert (cedar.place / "hosts").read_text() == "cedar\n"
    options = (cedar.place / "options").read_text().split()
    assert {"-T", "-a", "-x", "ClearAllForwardings=yes"} <= set(options)


def test_a_job_is_run_there_and_its_status_comes_back(cedar: There) -> None:
    said = cedar.omview("run", "--", "sh", "-c", "echo $OMVIEW_TEST out of there; exit 7")
    assert (said.returncode, said.stdout) == (7, b"out of there\n")


def test_without_an_engine_there_it_says_where_to_start_one(there: There) -> None:
    said = complaint(there.omview("nodes"))
    assert "No engine of yours runs on cedar." in said
    assert "ssh cedar omview serve --daemon" in said


@pytest.mark.parametrize("verb", ["serve", "lab", "sim"])
def test_what_is_about_this_machine_is_refused(there: There, verb: str) -> None:
    assert f"{verb} works only locally" in complaint(there.omview(verb))


@pytest.mark.parametrize(
    "host", ["-oProxyCommand=touch x", "a\nb", "$(id)", "a b", "", "a@", "@a", "ana@-a", "a" * 300, "a;b", "../a"]
)
def test_what_is_no_host_name_is_refused(there: There, host: str) -> None:
    """Attack case 35."""
    assert "is not a valid host name" in complaint(there.omview("nodes", host=host))
    assert not (there.place / "hosts").exists()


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
def test_whatever_it_answers_one_bounded_sentence(there: There, what: str) -> None:
    """Attack case 36."""
    (there.place / "answer").write_bytes(GARBAGE[what])
    there.leads_to(f"exec cat {there.place}/answer")
    said = there.omview("nodes")
    assert said.returncode == 1
    assert said.stdout == b""
    assert b"\x1b" not in said.stderr
    assert b"Traceback" not in said.stderr
    assert 1 <= len(said.stderr.splitlines()) <= 2
    assert len(said.stderr) < 3000


def test_a_stream_without_end_is_cut(there: There) -> None:
    """Attack case 36: after the greeting, as fast as it can."""
    (there.place / "answer").write_bytes(frame(0, Hello()))
    there.leads_to(f"cat {there.place}/answer; exec cat /dev/zero")
    assert there.omview("nodes").returncode == 1


@pytest.mark.long
def test_who_may_only_look_changes_nothing(cedar: There) -> None:
    words = " ".join(f"{name}={value}" for name, value in places(cedar.place / "there").items())
    cedar.leads_to(f"exec env {words} {OMVIEW} stdio --read-only")
    looked = cedar.omview("nodes", "--json")
    assert [node["name"] for node in json.loads(looked.stdout)] == ["cedar"]
    assert "read-only" in complaint(cedar.omview("invite"))
    assert "read-only" in complaint(cedar.omview("leave", "--yes"))
    assert [node["name"] for node in json.loads(cedar.omview("nodes", "--json").stdout)] == ["cedar"]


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
