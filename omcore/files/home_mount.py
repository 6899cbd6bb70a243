"""Serves a home's file system as the root of a job's pods on other nodes, and prepares those pods to mount it.

The server (`home_worker.py`) is a separate process that outlives the engine.  It runs as long as its lease, a file
beside the job's journal, exists.  It starts `sftp-server` as the job's owner, in a mount namespace that hides the
engine's directories and whatever guests may not see.
"""

from __future__ import annotations

import asyncio
import functools
import json
import os
import pwd
import secrets
import shutil
import socket
import subprocess
from collections.abc import Sequence
from pathlib import Path

from omcore.common import build, remedies
from omcore.errors import PodError, Refused
from omcore.host.criu import Criu
from omcore.host.forking.client import standalone
from omcore.types import Check, HomeDoor

WORKER = standalone("files.home_worker")
LEASE = "door-"
"""The name prefix of lease files, which are stored beside the journal."""
CALLS = "calls.sock"
"""The socket in the runtime directory through which a mount asks its engine to have the home connect back."""
_START_S = 20.0
_WORKER_FD = 5  # as the shim passes it
_SFTP = ("/usr/lib/openssh/sftp-server", "/usr/libexec/openssh/sftp-server", "/usr/lib/ssh/sftp-server")
_GUEST_HIDE = (".ssh", ".gnupg", ".netrc", ".pgpass", ".docker", ".aws", ".kube")


def sftp_server() -> str:
    """Return the path of sftp-server, or "" if it is not installed."""
    return next((path for path in _SFTP if os.access(path, os.X_OK)), "")


def mount_checks(criu: Criu | None) -> tuple[Check, ...]:
    """Return the reasons why this node cannot mount a home's files."""
    checks = []
    if shutil.which("sshfs", path="/usr/local/bin:/usr/bin:/bin") is None:
        checks.append(
            Check.refusal("sshfs_missing", "There is no sshfs on this node", f"There, {remedies.install('sshfs')}")
        )
    if not os.access("/dev/fuse", os.R_OK | os.W_OK):
        text = "This node cannot use FUSE: /dev/fuse is missing or not allowed"
        checks.append(Check.refusal("fuse_missing", text, "As root there: modprobe fuse"))
    if criu is not None and not prefix_of(criu):
        text = "The CRIU of this node is the system's, which is not seen from home's files"
        checks.append(Check.refusal("criu_system", text, "Run there: omview doctor --fix"))
    return tuple(checks)


def hidden(own: tuple[str, ...]) -> list[str]:
    """Return the paths at home that appear empty to guests: the engine's directories and the owner's keys."""
    home = pwd.getpwuid(os.geteuid()).pw_dir
    return [*own, *(os.path.join(home, name) for name in _GUEST_HIDE)]


async def start_file_server(lease: Path, host: str, ports: Sequence[int], hide: list[str]) -> HomeDoor:
    """Serve home's files on the first free one of these ports, for as long as `lease` exists; raises `Refused`."""
    build.check_files()
    sftp = sftp_server()
    if not sftp:
        raise Refused("There is no sftp-server at home.", "Install openssh-sftp-server there.")
    server_id, key = secrets.token_bytes(16), secrets.token_bytes(32)
    await asyncio.to_thread(lease.touch, 0o600)
    task = {
        "role": "serve", "listen": [host, 0], "ports": list(ports), "door": server_id.hex(), "key": key.hex(),
        "lease": str(lease), "hide": hide, "sftp": [sftp, "-e"],
        "hatch": _handover_address(server_id),
    }  # fmt: skip
    process = await asyncio.create_subprocess_exec(
        *WORKER,
        stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.DEVNULL,
        env={}, cwd="/", start_new_session=True,
    )  # fmt: skip
    assert process.stdin is not None
    assert process.stdout is not None
    try:
        process.stdin.write(json.dumps(task).encode() + b"\n")
        process.stdin.close()
        async with asyncio.timeout(_START_S):
            said = json.loads(await process.stdout.readline() or b'{"failed": "it died"}')
    except (OSError, TimeoutError, ValueError) as error:
        stop_file_server(lease)
        raise Refused("Home's files cannot be served: the server does not start.") from error
    if "failed" in said:
        stop_file_server(lease)
        raise Refused(f"Home's files cannot be served: {said['failed']}.")
    return HomeDoor(host, int(said["port"]), server_id, key)


def pass_to_file_server(server_id: bytes, connection: socket.socket) -> None:
    """Pass a connection to a home file server, which treats it like any client; raises OSError."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as handover:
        handover.connect(_handover_address(server_id))
        socket.send_fds(handover, [b"!"], [connection.fileno()])


def _handover_address(server_id: bytes) -> str:
    """Return the name of a file server's abstract socket, which disappears with the server and leaves no file."""
    return f"\0omview-door-{server_id.hex()}"


def stop_file_server(lease: Path) -> None:
    """Remove a file server's lease.  The server exits within two seconds, and pods lose access to home's files."""
    lease.unlink(missing_ok=True)


def root_of(endpoint: HomeDoor, criu: Criu | None, engine: str, closed: bool) -> dict[str, object]:
    """Return the parameters with which the shim mounts home's files as its root; raises `PodError`.

    `engine` is the socket on which the mount can request a connection from the home.  It tries that first if the
    home's port is known to be `closed`.
    """
    sshfs = shutil.which("sshfs", path="/usr/local/bin:/usr/bin:/bin")
    prefix = prefix_of(criu) if criu else ""
    if sshfs is None or not prefix:
        raise PodError("home's files cannot be mounted here", "This needs sshfs and omview's own CRIU.")
    task = {
        "role": "mount", "address": [endpoint.host, endpoint.port], "door": endpoint.door.hex(),
        "key": endpoint.key.hex(), "fd": _WORKER_FD, "engine": engine, "closed": closed,
    }  # fmt: skip
    return {
        "worker": list(WORKER),
        "task": json.dumps(task),
        "sshfs": [sshfs, ":/", "/dev/fd/{fuse}", "-f", "-o", _options(sshfs)],
        "criu": prefix,
    }


@functools.cache
def _options(sshfs: str) -> str:
    """Return the mount's options: a write is at home when it returns; others' changes show after two seconds.

    Symbolic links are left unchanged: the pod's whole root is the home's, so they resolve as they do there.
    """
    options = "passive,sshfs_sync,dcache_timeout=2"
    said = subprocess.run([sshfs, "--help"], capture_output=True, text=True, timeout=10, check=False)
    link = "no_contain_symlinks"  # since 2026 links that are absolute are refused without it
    return f"{options},{link}" if link in said.stdout + said.stderr else options


def prefix_of(criu: Criu) -> str:
    """Return the directory that holds this CRIU with its loader and libraries; "" for a system-wide CRIU."""
    head, marker, _ = criu.command[0].partition("/root/usr/")
    return head if marker else ""
