"""A real sshd on the loopback with keys of the test, and the words with which ssh reaches it."""

from __future__ import annotations

import os
import pwd
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.waiting import wait_for

SSHD = shutil.which("sshd", path="/usr/sbin:/usr/bin:/sbin")
PRIVSEP = Path("/run/sshd")


@dataclass(frozen=True, slots=True)
class Sshd:
    """Where it listens, and what to call it by."""

    config: Path
    port: int
    pid: int

    def words(self, *command: str, terminal: bool = True) -> list[str]:
        """`ssh` with a command to run there."""
        return ["ssh", "-F", str(self.config), *(["-tt"] if terminal else []), "there", *command]


@contextmanager
def sshd(place: Path) -> Iterator[Sshd]:
    """Keys and settings in `place`, and the server as long as the context lasts."""
    assert SSHD is not None
    for name in ("host", "me"):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", place / name], check=True)
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    (place / "sshd").write_text(
        f"ListenAddress 127.0.0.1:{port}\nHostKey {place}/host\nAuthorizedKeysFile {place}/me.pub\n"
        "PidFile none\nStrictModes no\nUsePAM no\nPasswordAuthentication no\nKbdInteractiveAuthentication no\n"
        f"PermitRootLogin yes\nSetEnv HOME={place}\n"  # the start-up files of whoever runs the tests must not count
    )
    (place / "known").write_text(f"[127.0.0.1]:{port} {(place / 'host.pub').read_text()}")
    config = place / "config"
    config.write_text(
        f"Host there\nHostName 127.0.0.1\nPort {port}\nUser {pwd.getpwuid(os.geteuid()).pw_name}\n"
        f"IdentityFile {place}/me\nIdentitiesOnly yes\nUserKnownHostsFile {place}/known\n"
        "StrictHostKeyChecking yes\nBatchMode yes\nLogLevel ERROR\n"
    )
    if os.geteuid() == 0:  # as Debian's own unit makes it; it stays, for another run may need it just now
        PRIVSEP.mkdir(mode=0o755, exist_ok=True)
    server = subprocess.Popen([SSHD, "-D", "-e", "-f", place / "sshd"], stderr=subprocess.DEVNULL)
    try:
        wait_for(lambda: is_listening(port))
        yield Sshd(config, port, server.pid)
    finally:
        server.terminate()
        server.wait()


def is_listening(port: int) -> bool:
    try:
        socket.create_connection(("127.0.0.1", port), 1).close()
    except OSError:
        return False
    return True
