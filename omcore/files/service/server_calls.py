"""What an engine asks of its home's server.  A server outlives updates, so these only gain fields."""

from __future__ import annotations

import msgspec

from omcore.types import HomeDoor


class Grant(msgspec.Struct, frozen=True, tag=True):
    """Lets one copy of a job use home's files from `node`, for as long as the file `lease` exists."""

    job: str
    epoch: tuple[int, int]
    node: str
    lease: str
    host: str  # home's address, as that node knows it
    ports: tuple[int, ...] = ()
    tmp_since_ns: int = 0  # if the job has home's /tmp: when it began
    pipes: tuple[str, ...] = ()  # named pipes that it has made at home, and may open on any node
    tmp_named: tuple[str, ...] = ()  # the trees in /tmp that its command names
    tmp_erased: bool = False  # by a reboot, and nobody knows what the job had there; the server sets it


def pipe_name(path: bytes) -> str:
    """Return a path as `Grant.pipes` has it.  A grant is stored as JSON, and a path need not be text."""
    return path.decode(errors="backslashreplace")


class Fence(msgspec.Struct, frozen=True, tag=True):
    """Ends a job's grants up to this epoch for good.  After the reply, none of their changes takes effect."""

    job: str
    epoch: tuple[int, int]


class Review(msgspec.Struct, frozen=True, tag=True):
    """Ends the grants whose leases are gone now, and not within a second."""


class DepositLocks(msgspec.Struct, frozen=True, tag=True):
    """Passes open files of a frozen job at home, whose flock() and OFD locks its next copy may take over."""

    job: str


class SettleLocks(msgspec.Struct, frozen=True, tag=True):
    """Drops what was deposited for a job that stays at home."""

    job: str


class TakeConnection(msgspec.Struct, frozen=True, tag=True):
    """Passes a connection that the engine has made to a node.  The view at its other end proves its key as usual."""


class AskUnkept(msgspec.Struct, frozen=True, tag=True):
    """Asks for something in /tmp that jobs may need, and that is too large to be kept over a reboot."""


class Stop(msgspec.Struct, frozen=True, tag=True):
    """Has the server put all changes on the disk and exit, as SIGTERM does."""


ServerCall = Grant | Fence | Review | DepositLocks | SettleLocks | TakeConnection | AskUnkept | Stop


class ServerReply(msgspec.Struct, frozen=True):
    """The reply to any call."""

    error: int = 0
    text: str = ""
    door: HomeDoor | None = None
