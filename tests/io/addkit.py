"""Another machine behind a real sshd on the loopback, with places of its own, and `omview add` that reaches it."""

from __future__ import annotations

import os
import pwd
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from omcore.client import SocketClient, connect
from omcore.common.paths import SHARED_MEMORY, find_paths
from omview.cli import add
from tests.io.enginekit import Engine, note_speed

SSHD = shutil.which("sshd", path="/usr/sbin:/usr/bin:/sbin")
OMVIEW = str(Path(sys.executable).parent / "omview")
PRIVSEP = Path("/run/sshd")

MARKS = [
    pytest.mark.slow,
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
    pytest.mark.skipif(SSHD is None or shutil.which("ssh") is None, reason="no sshd: make apt"),
    pytest.mark.xdist_group("sshd"),  # they share /run/sshd
]


@dataclass
class There:
    """The other machine: its environment, and what went over ssh in both directions."""

    place: Path
    env: dict[str, str]

    @property
    def socket(self) -> Path:
        return find_paths(self.env).socket

    @property
    def state(self) -> Path:
        return find_paths(self.env).state

    @property
    def releases(self) -> list[Path]:
        """What `omview add` installed there."""
        place = self.place / "data/omview/releases"
        return sorted(path for path in place.iterdir() if path.name != ".lock") if place.exists() else []

    @property
    def omview(self) -> Path:
        """The program that it put into the PATH there."""
        return self.place / ".local/bin/omview"

    def crossed(self) -> bytes:
        return (self.place / "to").read_bytes() + (self.place / "from").read_bytes()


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


def begin(there: There) -> None:
    """Its engine runs already."""
    subprocess.run([OMVIEW, "serve", "--daemon"], env=elsewhere(there.env), check=True, capture_output=True)


def elsewhere(env: dict[str, str]) -> dict[str, str]:
    """What a program of ours finds that plays one of the other machine."""
    return {**os.environ, **env, "PATH": os.environ["PATH"]}


@pytest.fixture
def mine(ash: Engine, monkeypatch: pytest.MonkeyPatch) -> Engine:
    """Ash, as the engine that `omview add` finds on this machine."""

    async def found() -> SocketClient:
        return await connect(ash.places.socket)

    monkeypatch.setattr(add, "connect_or_start", found)
    return ash


async def admit(again: bool = False, program: str | None = OMVIEW, host: str = "cedar") -> str:
    return await add._add(host, again, False, program)
