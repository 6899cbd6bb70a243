"""`omview add` from an ordinary user to an ordinary user, each with nothing but a login: a real sshd, a real omview
installed for them, engines that outlive the logins, and a program that goes there and back."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import socket
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from omcore.common.ssh import Session
from omcore.setup.remote.install import bring, command
from tests.support.addkit import MARKS, PRIVSEP, SSHD
from tests.support.common_python import NEEDS_COMMON_PYTHON
from tests.support.userkit import criu_for_all
from tests.support.waiting import wait_for

pytestmark = [
    pytest.mark.io,
    pytest.mark.long,
    *MARKS,
    pytest.mark.criu,
    pytest.mark.skipif(os.geteuid() != 0 or shutil.which("useradd") is None, reason="only root makes users"),
    NEEDS_COMMON_PYTHON,
    pytest.mark.usefixtures("packed_once"),
]

OMVIEW = ".local/bin/omview"
HOSTS = ("ash", "elm")


@dataclass
class Somebody:
    """A user with two machines: his home, and by another port of the same sshd another set of places in it."""

    home: Path
    config: Path

    def at(self, host: str, *words: str) -> subprocess.CompletedProcess[str]:
        """A command in a login of its own."""
        ssh = ["ssh", "-F", str(self.config), host, *words]
        return subprocess.run(ssh, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=200, check=False)

    def omview(self, host: str, *words: str) -> str:
        done = self.at(host, OMVIEW, *words)
        assert done.returncode == 0, done.stderr
        return done.stdout


@pytest.fixture
def ana(root: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Somebody]:
    """The user, whom sshd knows by a key that the test made."""
    assert SSHD is not None
    name, home = f"omview{os.getpid()}", root / "home"
    root.chmod(0o755)
    subprocess.run(["useradd", "-m", "-d", home, "-s", "/bin/sh", "-p", "*", name], check=True, capture_output=True)
    try:
        ports = []
        for _ in HOSTS:
            with socket.socket() as probe:
                probe.bind(("127.0.0.1", 0))
                ports.append(probe.getsockname()[1])
        criu = criu_for_all(root)
        keys = home / ".ssh"
        keys.mkdir(mode=0o700)
        for key in ("host", "me"):
            subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", keys / key], check=True)
        fixed = "PIP_CONFIG_FILE=/dev/null PIP_NO_INDEX=1" + (f" OMVIEW_CRIU={root}/criu" if criu else "")
        places = []
        for number, host in enumerate(HOSTS, 1):
            place = home / host
            for part in ("run", "state", "config/omview"):
                (place / part).mkdir(mode=0o700, parents=True)
            text = f'name = "{host}"\nlisten = ["127.0.0.{number}"]\nport = 0\n'
            (place / "config/omview/config.toml").write_text(text)
            xdg = f"XDG_RUNTIME_DIR={place}/run XDG_STATE_HOME={place}/state XDG_CONFIG_HOME={place}/config"
            places.append(f"Match LocalPort {ports[number - 1]}\nSetEnv {xdg} {fixed}\n")
        listen = "".join(f"ListenAddress 127.0.0.1:{port}\n" for port in ports)
        (root / "sshd").write_text(
            f"{listen}HostKey {keys}/host\nAuthorizedKeysFile {keys}/me.pub\nPidFile none\nStrictModes no\nUsePAM no\n"
            f"PasswordAuthentication no\nKbdInteractiveAuthentication no\n{''.join(places)}"
        )
        config = keys / "config"
        config.write_text(
            "".join(f"Host {host}\nPort {port}\n" for host, port in zip(HOSTS, ports, strict=True))
            + f"Host *\nHostName 127.0.0.1\nUser {name}\nIdentityFile {keys}/me\nIdentitiesOnly yes\nBatchMode yes\n"
            f"UserKnownHostsFile {keys}/known\nStrictHostKeyChecking accept-new\nLogLevel ERROR\n"
        )
        subprocess.run(["chown", "-R", f"{name}:", home], check=True)
        (root / "bin").mkdir()
        (root / "bin/ssh").write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} -F {config} "$@"\n')
        (root / "bin/ssh").chmod(0o755)
        monkeypatch.setenv("PATH", f"{root}/bin:{os.environ['PATH']}")
        PRIVSEP.mkdir(mode=0o755, exist_ok=True)
        server = subprocess.Popen([SSHD, "-D", "-e", "-f", root / "sshd"], stderr=subprocess.DEVNULL)
        somebody = Somebody(home, config)
        try:
            wait_for(lambda: not somebody.at("ash", "true").returncode)
            yield somebody
        finally:
            for host in HOSTS:
                somebody.at(host, OMVIEW, "serve", "--stop")
            server.terminate()
            server.wait()
    finally:
        subprocess.run(["userdel", "-f", name], check=True, capture_output=True)


async def test_two_machines_of_an_ordinary_user_are_one_cluster_after_one_command(ana: Somebody) -> None:
    session = await Session.open("ash", command(), alone=True)
    await bring(session, ("version",), lambda _: None)
    await session.process.wait()
    await session.close()

    done = await asyncio.to_thread(ana.at, "ash", OMVIEW, "add", "elm")
    assert (done.returncode, done.stdout) == (0, "elm: it is now node 2 of this cluster.\n"), done.stderr
    assert "installing" not in done.stderr  # it is there already: both have one home
    for host in HOSTS:  # the logins that started the engines are over
        nodes = json.loads(ana.omview(host, "nodes", "--json"))
        assert {(node["name"], node["state"]) for node in nodes} == {("ash", "up"), ("elm", "up")}

    ana.omview("ash", "run", "--detach", "--name", "count", "--", "sleep", "1008")
    try:
        if "OMVIEW_CRIU" in (ana.config.parents[2] / "sshd").read_text():
            assert "moved count  ash -> elm" in ana.omview("ash", "migrate", "count", "elm")
            assert "moved count  elm -> ash" in ana.omview("elm", "migrate", "count", "home")
    finally:
        ana.omview("ash", "kill", "count")
    assert "it has left, and its engine has ended" in ana.omview("ash", "remove", "--yes", "elm")
