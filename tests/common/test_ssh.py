"""Which words are host names, and how ssh is called; attack case 35."""

from __future__ import annotations

import asyncio
import os
import shlex
import signal
import subprocess
from pathlib import Path

import pytest

from omcore.cluster.discovery.address_book import AddressBook
from omcore.cluster.discovery.openmosix import parse_map
from omcore.common.ssh import Session, check_host, options, remote_command
from omcore.config import Config, parse_config
from omcore.errors import ConfigError, OmError, UsageError
from omcore.types import NodeId, NodeInfo

HOSTILE = [
    "-oProxyCommand=touch /tmp/x",
    "-oProxyCommand=x",
    "ana@-oProxyCommand=x",
    "-l@ash",
    "ash\n-oProxyCommand=x",
    "ash\n",
    "$(touch x)",
    "`x`",
    "ash;x",
    "ash x",
    "ash'",
    "a@b@c",
    "@ash",
    "ana@",
    "",
    "\x1b[2Jash",
    "größe",
    "a" * 256,
]


SHORT = [word for word in HOSTILE if word.isprintable() and " " not in word and 0 < len(word) < 99]


@pytest.mark.parametrize("host", HOSTILE)
async def test_what_is_no_host_name_is_refused_and_ssh_not_called(
    host: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    called = tmp_path / "called"
    shim = tmp_path / "ssh"
    shim.write_text(f"#!/bin/sh\ntouch {called}\n")
    shim.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    with pytest.raises(UsageError) as caught:
        await Session.open(host, "true")
    assert caught.value.text.isprintable()
    assert not called.exists()


@pytest.mark.parametrize("host", ["ash", "ana@ash.example.org", "10.0.0.1", "fe80::1%eth0", "a_b-c", "ana@10.0.0.1"])
def test_host_names_are_taken_as_they_are(host: str) -> None:
    assert check_host(host) == host


def test_no_agent_no_forwarding_and_the_host_is_never_an_option() -> None:
    assert options()[:6] == ("ssh", "-T", "-a", "-x", "-o", "ClearAllForwardings=yes")
    assert options(terminal=True)[:6] == ("ssh", "-t", "-a", "-x", "-o", "ClearAllForwardings=yes")
    assert options()[-1] == options(alone=True)[-1] == "--"
    assert ("BatchMode=yes" in options(alone=True)) is ("BatchMode=yes" not in options())


@pytest.mark.parametrize("shell", ["sh", "bash"])
def test_the_command_there_is_one_word_for_any_shell(shell: str, tmp_path: Path) -> None:
    program = tmp_path / "it's $(x) omview"
    program.write_text("#!/bin/sh\nprintf '<%s>' \"$@\"\n")
    program.chmod(0o755)
    done = subprocess.run(
        [shell, "-c", remote_command(str(program), "seat", "--again")], capture_output=True, check=True
    )
    assert done.stdout == b"<seat><--again>"
    assert len(shlex.split(remote_command("omview", "seat"))) == 4


@pytest.mark.parametrize("host", SHORT)
def test_maps_peers_and_gossip_bring_no_such_name_either(host: str) -> None:
    with pytest.raises(ConfigError):
        parse_map(f"1 {host} 1", "map")
    with pytest.raises(ConfigError):
        parse_config({"peers": [f"{host}:4632"]}, "config")
    node = NodeInfo(NodeId("1" * 64), 1, host, addresses=(f"{host}:4632",), serial=1)
    book = AddressBook(Config().peers)
    assert book.names == ()  # what gossip tells is never looked up, and ssh is given what a person typed
    assert book.dialled({node.id: node}, NodeId("2" * 64))


async def test_without_ssh_one_sentence(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(OmError, match="no ssh"):
        await Session.open("ash", "true")


@pytest.mark.parametrize(
    ("script", "sentence"),
    [
        ("echo 'Permission denied (publickey).' >&2; exit 255", "could not log in to ash: Permission denied"),
        ("exit 127", "omview was not found on ash"),
        ("printf '\\033]0;x\\007bad' >&2; exit 3", "ash reported an error: "),
        ("head -c 100000000 /dev/zero >&2", "ash reported an error: "),
    ],
)
async def test_whatever_ssh_says_is_one_clear_sentence(
    script: str, sentence: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shim = tmp_path / "ssh"
    shim.write_text(f"#!/bin/sh\n{script}\n")
    shim.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    session = await Session.open("ash", "true")
    async with asyncio.timeout(10):
        failure = await session.failure()
    assert sentence in failure.text
    assert failure.text.isprintable()
    assert len(failure.text) < 300
    await session.close()


@pytest.mark.parametrize(
    ("said", "alone", "sentence", "hint"),
    [
        (
            "@ WARNING: REMOTE HOST IDENTIFICATION HAS CHANGED! @\nHost key verification failed.",
            False,
            "is not the",
            "-R",
        ),
        ("Host key verification failed.", True, "does not know the host key of ash", "Log in once: ssh ash"),
        ("ana@ash: Permission denied (publickey,password).", True, "ash asks for a password", "ssh-copy-id ash"),
        ("ana@ash: Permission denied (publickey,password).", False, "could not log in to ash", "the right user?"),
        ("ana@ash: Permission denied (publickey).", True, "could not log in to ash", "the right user?"),
        (
            "ssh: Could not resolve hostname ash: no",
            True,
            "could not log in to ash: ssh: Could not resolve",
            "Try: ssh ash",
        ),
    ],
)
async def test_why_nobody_came_in_is_said_with_what_to_do(
    said: str, alone: bool, sentence: str, hint: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shim = tmp_path / "ssh"
    (tmp_path / "said").write_text(said + "\n")
    shim.write_text(f"#!/bin/sh\ncat {tmp_path}/said >&2\nexit 255\n")
    shim.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    session = await Session.open("ash", "true", alone=alone)
    failure = await session.failure()
    await session.close()
    assert sentence in failure.text
    assert hint in failure.hint


async def test_what_ssh_called_and_left_behind_holds_up_nobody(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("omcore.common.ssh.END_S", 0.2)
    script = tmp_path / "ssh"
    script.write_text("#!/bin/sh\nsleep 1003 &\necho $!\nexec sleep 1004\n")
    script.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    session = await Session.open("ash", "x")
    assert session.process.stdout is not None
    left = int(await session.process.stdout.readline())
    try:
        async with asyncio.timeout(20):
            await session.close()
        os.kill(left, 0)  # it lives on, and that is its own matter
    finally:
        os.kill(left, signal.SIGKILL)
