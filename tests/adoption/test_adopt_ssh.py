"""Adopting in an SSH session, from a real sshd: the login and the server stay, the program in it goes."""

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
from tests.support.engines.kit import Engine, pair, seen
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


async def test_a_program_in_an_ssh_session(root: Path, ash: Engine, birch: Engine, login: Screen) -> None:
    async def see(pattern: str) -> re.Match[str]:
        found = re.search(pattern, await asyncio.to_thread(login.wait, pattern, 30.0))
        assert found is not None
        return found

    await pair(ash, birch)
    await see(r"\$ ")
    login.type(f"{asking(root)}\n")
    pid = int((await see(r"ready (\d+)"))[1])
    shell = parent_of(pid)
    for other, why in ((shell, "leads the session"), (parent_of(shell), "SSH server")):
        with pytest.raises(NotMovable, match=why):
            await ash.client.adopt(other, "birch")
    assert (await ash.client.adopt(pid, "birch")).ok
    assert (is_deputy(pid), parent_of(pid)) == (True, shell)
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
