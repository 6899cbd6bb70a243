"""The README's first example and the guide's first pages, typed into the terminal of an ordinary user who has no CRIU.

Two hosts are namespaces with an sshd on the loopback, each with its own home and without the checkout. Left out:

- `make`, and the installation with git, apt and pipx (see test_install.py). omview is installed as `add` does it.
- Debian's mirror: one in a directory has this machine's CRIU, and the hosts trust its key.
"""

import contextlib
import os
import shlex
import shutil
import socket
import subprocess
import tempfile
from pathlib import Path

import pytest

from omcore.common.paths import find_paths
from omcore.common.ssh import Session
from omcore.host.criu import find_criu
from omcore.host.private_criu import dotted, prefix_version
from omcore.setup.local.criu.suite import KEYRINGS
from omcore.setup.remote.install import bring, command
from tests.support import covering
from tests.support.addkit import MARKS, PRIVSEP, SSHD
from tests.support.common_python import NEEDS_COMMON_PYTHON
from tests.support.debian_mirror import gpg, publish
from tests.support.sshkit import is_listening
from tests.support.transcript import BASHRC, Terminal, steps
from tests.support.userkit import OPEN_FUSE
from tests.support.waiting import wait_for

pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(600),
    *MARKS,
    pytest.mark.criu,
    pytest.mark.lab,
    pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("gpg-agent"), reason="it takes root, and gpg"),
    NEEDS_COMMON_PYTHON,
]

PROJECT = Path(__file__).parents[2]
UID = 61237


def sh(script, place):
    subprocess.run(["sh", "-ec", script], cwd=place, check=True, stdout=subprocess.DEVNULL)


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


@pytest.fixture
def hosts(monkeypatch):
    """The hosts `desk` and `ash`, which ssh reaches. Their homes are the directories of these names."""
    with tempfile.TemporaryDirectory(prefix="omv", dir="/var/tmp") as name, contextlib.ExitStack() as stack:
        top = Path(name)
        if not find_paths().criu.is_dir() or find_criu({"HOME": name}):
            pytest.skip("it takes `make criu`, and a system without CRIU")
        write(top / "passwd", f"{Path('/etc/passwd').read_text()}newcomer:*:{UID}:{UID}::{top}/home:/bin/bash\n")
        write(top / "group", f"{Path('/etc/group').read_text()}newcomer:x:{UID}:\n")
        write(top / "bin/ssh", f'#!/bin/sh\nexec {shutil.which("ssh")} -F {top}/ssh "$@"\n')
        publish(top / "debian", "forky", dotted(prefix_version(find_paths().criu)), criu=find_paths().criu / "root")
        (top / "keyrings").mkdir()
        (top / "keyrings" / KEYRINGS[0].name).write_bytes(gpg("--export"))
        sh("mkdir home; chmod -R a+rX .; chmod 755 bin/*", top)
        sh(f"for key in host me; do ssh-keygen -q -t ed25519 -N '' -f $key; done; chown {UID} me*", top)
        ports = "".join(start(top, host, number, stack) for number, host in enumerate(("desk", "ash"), 1))
        write(top / "known", f"* {(top / 'host.pub').read_text()}")
        write(
            top / "ssh",
            f"{ports}Host *\nHostName 127.0.0.1\nUser newcomer\nIdentityFile {top}/me\nIdentitiesOnly yes\n"
            f"BatchMode yes\nUserKnownHostsFile {top}/known\nLogLevel ERROR\n",
        )
        sh("chmod 644 known ssh", top)
        monkeypatch.setenv("PATH", f"{top}/bin:{os.environ['PATH']}")
        yield top


def start(top, host, number, stack):
    """Start a host, all of whose processes end with it; return its lines for ssh's configuration."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    write(top / host / ".config/omview/config.toml", f'listen = ["127.0.0.{number}"]\nport = 0\n')
    write(top / host / ".bashrc", BASHRC)
    sh(f"mkdir -m 700 {host}/run; chown -R {UID}:{UID} {host}", top)
    write(
        top / f"sshd.{host}",
        f"ListenAddress 127.0.0.1:{port}\nHostKey {top}/host\nAuthorizedKeysFile {top}/me.pub\nPidFile none\n"
        "StrictModes no\nUsePAM no\nPasswordAuthentication no\nKbdInteractiveAuthentication no\n"
        f"SetEnv PATH={top}/home/.local/bin:{top}/bin:/usr/bin:/bin XDG_RUNTIME_DIR={top}/home/run LANG=C.UTF-8"
        f" PIP_CONFIG_FILE=/dev/null PIP_NO_INDEX=1 OMVIEW_DEBIAN_MIRROR=file:{top}/debian\n",
    )
    PRIVSEP.mkdir(mode=0o755, exist_ok=True)
    steps = [OPEN_FUSE, covering.accounts(str(top)), f"hostname {host}", f"mount --bind {host} home"]
    steps += [f"mount --bind keyrings {KEYRINGS[0].parent}"]
    steps += [f"mount -t tmpfs none {shlex.quote(str(place))}" for place in (PROJECT, "/dev/shm", "/var/log")]
    script = " && ".join([*steps, f"exec {SSHD} -D -q -f {top}/sshd.{host}"])
    words = ["unshare", "-mup", "--mount-proc", "--kill-child", "sh", "-c", script]
    server = stack.enter_context(subprocess.Popen(words, cwd=top, stdout=subprocess.PIPE))
    stack.callback(server.communicate)
    stack.callback(server.kill)
    wait_for(lambda: is_listening(port))
    return f"Host {host}\nPort {port}\n"


def log_in(stack):
    """A shell on `desk`, in a directory that stands for the clone and that `ash` lacks."""
    shell = "mkdir -p omview; cd omview; stty cols 120 rows 40; TERM=dumb exec bash"
    return Terminal(stack, ["ssh", "-tt", "desk", shell])


def follow(page):
    with contextlib.ExitStack() as stack:
        terminal = log_in(stack)
        for line, shown in steps(page):
            terminal.check(line, shown)


def follow_readme():
    *lines, kill = quick_start()
    with contextlib.ExitStack() as stack:
        terminal = log_in(stack)
        for line in lines:
            assert terminal.type(line)[0] == 0, line
        terminal.expect(r"ash\r")
        assert terminal.type(kill)[0] == 0


def quick_start():
    blocks = (PROJECT / "README.md").read_text("utf-8").split("```")[1::2]
    block = next(block for block in blocks if "omview add" in block)
    return block.partition("pipx install")[2].splitlines()[1:]


async def test_the_tutorial_and_the_quick_start_work_as_typed(hosts):
    session = await Session.open("desk", command(), alone=True)
    await bring(session, ("version",), lambda _: None)
    await session.process.wait()
    await session.close()

    criu = hosts / "desk/.local/share/omview/criu"
    assert not criu.exists()
    follow("tutorial")
    shutil.rmtree(criu)
    follow("install")
    follow_readme()
