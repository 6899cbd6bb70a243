"""Where an engine keeps its file server and its views (`service/`), and what a pod needs to mount home's files."""

from __future__ import annotations

import os
import pwd
import socket

from omcore.common.paths import Paths
from omcore.errors import PodError, RemoteProtocolError
from omcore.files.service.control import FileServer, NodeView
from omcore.files.service.doors import handover_address
from omcore.files.service.process import ServerTask, ViewTask
from omcore.host.criu import Criu
from omcore.types import Check, HomeDoor

LEASE = "door-"
"""The name prefix of lease files, which are stored beside the journal.  A grant lasts as long as its lease."""
CACHES = "home-files"
"""The directory in the state directory that has the cache of each view."""
CALLS = "calls.sock"
"""The socket in the runtime directory through which a view asks its engine to have the home connect back."""
_GUEST_HIDE = (".ssh", ".gnupg", ".netrc", ".pgpass", ".docker", ".aws", ".kube")


def mount_checks(criu: Criu | None) -> tuple[Check, ...]:
    """Return the reasons why this node cannot mount a home's files."""
    checks = []
    if not os.access("/dev/fuse", os.R_OK | os.W_OK):
        text = "This node cannot use FUSE: /dev/fuse is missing or not allowed"
        checks.append(Check.refusal("fuse_missing", text, "As root there: modprobe fuse"))
    if criu is not None and not prefix_of(criu):
        text = "The CRIU of this node is the system's, which is not seen from home's files"
        checks.append(Check.refusal("criu_system", text, "Run there: omview doctor --fix"))
    return tuple(checks)


def check_door(door: HomeDoor) -> None:
    """Raise `RemoteProtocolError` unless the endpoint that a home has sent is well-formed."""
    if len(door.door) != 16 or len(door.key) != 32 or not 0 < door.port < 65536:
        raise RemoteProtocolError("invalid endpoint for home's files")


def file_server(paths: Paths, masks: tuple[str, ...]) -> FileServer:
    """Return this home's server.  It hides the engine's directories, `masks`, and the owner's keys."""
    home = pwd.getpwuid(os.geteuid()).pw_dir
    hide = (*masks, *(os.path.join(home, name) for name in _GUEST_HIDE))
    return FileServer(ServerTask(str(paths.runtime / "file-server"), str(paths.state / "file-server"), hide))


def view_of(paths: Paths, endpoint: HomeDoor, cache_bytes: int) -> NodeView:
    """Return this node's view of the home behind an endpoint."""
    name = endpoint.door.hex()
    place, cache = paths.runtime / f"view-{name}", paths.state / CACHES / name
    return NodeView(ViewTask(str(place), str(cache), cache_bytes, endpoint.door))


def pass_to_file_server(door: bytes, connection: socket.socket) -> None:
    """Pass a connection to the file server, which treats it like any client; raises OSError."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as handover:
        handover.connect(handover_address(door))
        socket.send_fds(handover, [b"!"], [connection.fileno()])


def root_of(endpoint: HomeDoor, view: NodeView | None, criu: Criu | None, engine: str, closed: bool) -> dict[str, str]:
    """Start the view, and return the parameters with which the shim mounts it as its root; raises `PodError`.

    `engine` is the socket on which the view can request a connection from the home.  It tries that first if the
    home's port is known to be `closed`.
    """
    if view is None or criu is None or not prefix_of(criu):
        raise PodError("home's files cannot be mounted here", "Run there: omview doctor --fix")
    if not endpoint.grant:
        raise PodError("home's files cannot be mounted again since the update", "Move the job home first.")
    try:
        view.admit(endpoint, engine, closed)
    except OSError as error:
        raise PodError(f"home's files cannot be mounted here: {error.strerror}", "Run there: omview doctor") from error
    return {"view": view.socket, "grant": endpoint.grant, "criu": prefix_of(criu)}


def prefix_of(criu: Criu) -> str:
    """Return the directory that holds this CRIU with its loader and libraries; "" for a system-wide CRIU."""
    head, marker, _ = criu.command[0].partition("/root/usr/")
    return head if marker else ""
