"""The requests from an engine to a relay: one request and one `Reply` per connection to the relay's socket.

A relay outlives updates of omview.  Fields are therefore only added, each with a default.
"""

from __future__ import annotations

import msgspec

from omcore.types import HomeDoor, JobId, JobPort, NodeId

MOST_BYTES = 128 * 1024


class PasstCommands(msgspec.Struct, frozen=True):
    """The commands for passt and for pesto, which changes a running passt's ports; `pesto` is () for an old passt."""

    passt: tuple[str, ...]
    pesto: tuple[str, ...]
    version: str  # its date, 2025-05-03


class Open(msgspec.Struct, frozen=True, tag=True):
    """Make a job's gateway, or bring its ports and rules up to date."""

    job: JobId
    program: PasstCommands
    ports: tuple[JobPort, ...] = ()
    home_ports: tuple[int, ...] = ()
    allow: tuple[str, ...] = ()  # `net_allow`
    name_servers: tuple[str, ...] = ()


class Admit(msgspec.Struct, frozen=True, tag=True):
    """Let a node connect to a job's gateway, at `host` and the first free port; the reply has its access ticket."""

    job: JobId
    node: NodeId
    host: str
    ports: tuple[int, ...] = ()


class Settle(msgspec.Struct, frozen=True, tag=True):
    """Revoke access to a job's gateway for all nodes except the one that runs the job."""

    job: JobId
    node: NodeId


class End(msgspec.Struct, frozen=True, tag=True):
    """Close the gateway of an ended job, once its last bytes have passed."""

    job: JobId


class Carry(msgspec.Struct, frozen=True, tag=True):
    """Connect a pod to its job's gateway: the one that `door` names, or a local one.  No frame passes before `Join`.

    The first request for a pod has descriptors attached: a pidfd of the shim, the tap, and /proc/net/tcp and tcp6.
    """

    pod: str
    job: JobId
    door: HomeDoor | None
    dials: bool = True  # else a `Knock` follows


class Knock(msgspec.Struct, frozen=True, tag=True):
    """Connect a pod to its gateway over the attached socket, which the home opened because it is unreachable."""

    pod: str
    door: HomeDoor


class Greet(msgspec.Struct, frozen=True, tag=True):
    """Accept the attached socket as a pod's connection to a gateway here; the runner's relay is sent a `Knock`."""


class Join(msgspec.Struct, frozen=True, tag=True):
    """Start forwarding a job's network traffic to and from this pod, where it now runs."""

    pod: str


class Cut(msgspec.Struct, frozen=True, tag=True):
    """Block all traffic to the job, before a dump."""

    pod: str
    patience: float = 1.0


class Leave(msgspec.Struct, frozen=True, tag=True):
    """Deliver the job's last frames, after a dump."""

    pod: str


class Reply(msgspec.Struct, frozen=True):
    """A relay's answer to any request."""

    error: str = ""
    hint: str = ""
    known: bool = True  # the relay has that gateway or carrier
    connected: bool = False  # the carrier has a line
    door: HomeDoor | None = None
    code: str | None = None  # `OmError.code`; None without an error


Order = Open | Admit | Settle | End | Carry | Knock | Greet | Join | Cut | Leave
