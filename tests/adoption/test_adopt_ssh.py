"""Adopting in an SSH session, from a real sshd: the server stays, and the program or the whole login goes."""

from __future__ import annotations

import asyncio
import re
import shutil
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from omcore.errors import NotMovable
from tests.support import sshkit
from tests.support.adoptkit import asking, is_deputy, may_adopt, parent_of
from tests.support.engines.kit import pair, seen
from tests.support.lab.cluster import Screen

pytestmark = [
    pytest.mark.io,
    pytest.mark.long,
    pytest.mark.criu,
    pytest.mark.slow,
    may_adopt,
    pytest.mark.skipif(sshkit.SSHD is None or shutil.which("ssh") is None, reason="no sshd: make apt"),
]

LOGIN = "cd {}; export PS1='$ '; exec bash --norc --noprofile -i"


@pytest.fixture
async def login(root: Path) -> AsyncIterator[Screen]:
    place = root / "ssh"
    place.mkdir(mode=0o700)
    with sshkit.sshd(place) as server:
        made = Screen(server.words(LOGIN.format(root)))
        yield made
        made.close()


@pytest.mark.parametrize("whole", [False, True], ids=["its program", "its shell"])
async def test_what_runs_in_an_ssh_session_moves(root, ash, birch, login, whole):
    async def see(pattern: str) -> re.Match[str]:
        found = re.search(pattern, await asyncio.to_thread(login.wait, pattern, 30.0))
        assert found is not None
        return found

    await pair(ash, birch)
    await see(r"\$ ")
    login.type(f"{asking(root)}\n")
    pid = int((await see(r"ready (\d+)"))[1])
    shell = parent_of(pid)
    with pytest.raises(NotMovable, match="SSH server"):
        await ash.client.adopt(parent_of(shell), "birch")
    assert (await ash.client.adopt(shell if whole else pid, "birch")).ok
    assert is_deputy(shell) if whole else (is_deputy(pid), parent_of(pid)) == (True, shell)
    login.type("far\n")
    await see(rf"got far {pid} 80 24")
    login.resize(30, 90)
    login.type("wide\n")
    await see(rf"got wide {pid} 90 30")
    login.type("quit\n")
    await see(r"\$ ")
    login.type("echo status=$?.; exit\n")
    await see(r"status=42\.")
    await seen(ash, lambda: all(home.ended.is_set() for home in ash.node.jobs.homes.values()))
