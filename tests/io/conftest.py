"""Fixtures that several files of these tests use."""

from __future__ import annotations

import functools
import os
import pwd
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from omcore.client import SocketClient, connect
from omcore.common.paths import SHARED_MEMORY, find_paths
from omcore.host.linux.kernel import rseq
from omcore.setup.remote import wheels
from omview.cli import add
from tests.io.addkit import OMVIEW, PRIVSEP, SSHD, There, elsewhere
from tests.io.adoptkit import Shell
from tests.io.enginekit import Engine, note_speed
from tests.io.hostkit import Remote, places

OWN, DEPENDENCIES = functools.cache(wheels.own_wheel), functools.cache(wheels.own_dependencies)


@pytest.fixture
def there(root: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[There]:
    """A real sshd, and `ssh` in the PATH that finds it under the name cedar and keeps what crosses."""
    place = root / "there"
    env = {"HOME": str(place), "XDG_RUNTIME_DIR": str(place / "run")}
    env |= {f"XDG_{name}_HOME": str(place / name.lower()) for name in ("STATE", "CONFIG", "DATA")}
    # No registry but the directory `links`, and a PATH whose first place is the test's.
    env |= {"PIP_CONFIG_FILE": "/dev/null", "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(place / "links")}
    env |= {"PATH": f"{place}/tools:/usr/bin:/bin"}
    for path in (place, place / "links", place / "tools", place / "run", place / "bin", place / "config/omview"):
        path.mkdir(mode=0o700, parents=True)
    (place / "tools/apt-get").write_text("#!/bin/sh\necho 'E: no mirror for tests' >&2\nexit 100\n")
    (place / "tools/apt-get").chmod(0o755)
    (place / "config/omview/config.toml").write_text('name = "cedar"\nlisten = ["127.0.0.9"]\nport = 0\n')
    note_speed(find_paths(env))
    for name in ("host", "me", "other"):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", place / name], check=True)
    shutil.copy(place / "me.pub", place / "authorized")
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    settings = " ".join(f"{name}={value}" for name, value in env.items())
    (place / "sshd").write_text(
        f"ListenAddress 127.0.0.1:{port}\nHostKey {place}/host\nAuthorizedKeysFile {place}/authorized\n"
        f"PidFile none\nStrictModes no\nUsePAM no\nPasswordAuthentication no\nKbdInteractiveAuthentication no\n"
        f"PermitRootLogin yes\nSetEnv {settings}\n"
    )
    public = (place / "host.pub").read_text()
    (place / "known").write_text(f"[127.0.0.1]:{port} {public}")
    user = pwd.getpwuid(os.geteuid()).pw_name
    for name in ("me", "other"):
        (place / f"config.{name}").write_text(
            f"Host cedar\nHostName 127.0.0.1\nPort {port}\nUser {user}\nIdentityFile {place}/{name}\n"
            f"IdentitiesOnly yes\nUserKnownHostsFile {place}/known\nStrictHostKeyChecking yes\nBatchMode yes\n"
        )
    shim = place / "bin/ssh"
    shim.write_text(
        f'#!/bin/bash\nexec {shutil.which("ssh")} -F {place}/config.${{WHO:-me}} "$@"'
        f" < <(exec tee -a {place}/to) > >(exec tee -a {place}/from)\n"
    )
    shim.chmod(0o755)
    monkeypatch.setenv("PATH", f"{place}/bin:{os.environ['PATH']}")
    if os.geteuid() == 0:  # as Debian's own unit makes it; it stays, for another run may need it just now
        PRIVSEP.mkdir(mode=0o755, exist_ok=True)
    assert SSHD is not None
    server = subprocess.Popen([SSHD, "-D", "-e", "-f", place / "sshd"], stderr=subprocess.DEVNULL)
    try:
        _wait_for(port)
        yield There(place, env)
    finally:
        server.terminate()
        server.wait()
        subprocess.run([OMVIEW, "serve", "--stop"], env=elsewhere(env), capture_output=True, check=False)


def _wait_for(port: int) -> None:
    end = time.monotonic() + 10
    while True:
        try:
            socket.create_connection(("127.0.0.1", port), 1).close()
            return
        except OSError:
            assert time.monotonic() < end
            time.sleep(0.02)


@pytest.fixture
def mine(ash: Engine, monkeypatch: pytest.MonkeyPatch) -> Engine:
    """Ash, as the engine that `omview add` finds on this machine."""

    async def found() -> SocketClient:
        return await connect(ash.places.socket)

    monkeypatch.setattr(add, "connect_or_start", found)
    return ash


@pytest.fixture
def source(tmp_path: Path) -> Path:
    path = tmp_path / "source"
    path.mkdir(mode=0o700)
    (path / "pages-1.img").write_bytes(os.urandom(3_000_001))
    (path / "core-7.img").write_bytes(b"core")
    (path / "empty.img").write_bytes(b"")
    return path


@pytest.fixture
def dest(tmp_path: Path) -> Path:
    path = tmp_path / "dest"
    path.mkdir(mode=0o700)
    return path


@pytest.fixture
def packed_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Wheels are made once, not for each test."""
    monkeypatch.setattr(wheels, "own_wheel", OWN)
    monkeypatch.setattr(wheels, "own_dependencies", DEPENDENCIES)


@pytest.fixture
async def shell(root: Path) -> AsyncIterator[Shell]:
    made = Shell(root)
    yield made
    made.close()


@pytest.fixture
def remote() -> Iterator[Remote]:
    place = Path(tempfile.mkdtemp(prefix="omhost", dir=SHARED_MEMORY))
    (place / "bin").mkdir()
    env = places(place / "there")
    (place / "there/config/omview/config.toml").write_text('name = "cedar"\nlisten = ["127.0.0.1"]\nport = 0\n')
    path = f"{place}/bin:{Path(OMVIEW).parent}:{os.environ['PATH']}"
    here = {**os.environ, **places(place / "here"), "PATH": path}
    made = Remote(place, here, {**os.environ, **env, "PATH": path})
    words = " ".join(f"{name}={value}" for name, value in env.items())
    made.leads_to(f'exec env {words} sh -c "$3"')
    yield made
    shutil.rmtree(place)


@pytest.fixture
def remote_engine(remote: Remote) -> Iterator[Remote]:
    """Remote with an engine."""
    subprocess.run([OMVIEW, "serve", "--daemon"], env=remote.env, check=True, capture_output=True)
    yield remote
    subprocess.run([OMVIEW, "serve", "--stop"], env=remote.env, check=True, capture_output=True)


@pytest.fixture(autouse=True)
def _plain_processes_as_in_a_pod():
    """Where the kernel cannot save rseq, that would be a further reason in every preflight of a plain process."""
    with pytest.MonkeyPatch.context() as patch:
        if not rseq.can_be_saved():
            patch.setenv("GLIBC_TUNABLES", "glibc.pthread.rseq=0")
        yield
