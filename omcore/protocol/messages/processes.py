"""Between nodes: process lists, what a process has, and signals to it."""

from __future__ import annotations

import msgspec

from omcore.types import Actor, Files, JobId, ProcDelta, ProcKey, ProcSection
from omcore.types.losses import Accepted


class WatchProcesses(msgspec.Struct, frozen=True):
    """Send me your process list: full once, then differences each second, for the next five seconds."""

    watch: int  # number of this watch; a new one starts with a full list
    have: int  # serial of the last page of this watch that arrived in order


class Processes(msgspec.Struct, frozen=True):
    """One page of a watched process list; pages are numbered without gaps."""

    watch: int
    serial: int
    delta: ProcDelta
    more: bool = False


class SignalHere(msgspec.Struct, frozen=True):
    """Asks a node to signal a process, as the engine's user or, on a system engine, as `actor`."""

    key: ProcKey
    signum: int
    actor: Actor | None = None
    receipt: bytes = b""  # see `omcore.runtime.receipts`


class LookInside(msgspec.Struct, frozen=True):
    """Requests a process's details, including its environment; needs permission to signal it."""

    key: ProcKey
    actor: Actor | None = None


class Inside(msgspec.Struct, frozen=True):
    """A process's files, sockets, environment and other details.  Answers `LookInside`."""

    sections: tuple[ProcSection, ...]


class ReniceHere(msgspec.Struct, frozen=True):
    """Asks a node to renice a process, with the same permissions as for a signal."""

    key: ProcKey
    nice: int
    actor: Actor | None = None


class CheckHere(msgspec.Struct, frozen=True):
    """Asks a node whether its process can move, and with `targets` also where to.  Answered by a `MovePlan`."""

    key: ProcKey
    targets: bool
    actor: Actor | None = None
    container: bool = False


class AdoptHere(msgspec.Struct, frozen=True):
    """Asks a node to adopt its process, and to move it to the node `to`.  Answered by a `MoveResult`."""

    key: ProcKey
    to: str
    actor: Actor | None = None
    receipt: bytes = b""  # see `omcore.runtime.receipts`
    accept: Accepted = ()  # the losses that the user has accepted
    files: Files | None = None
    container: bool = False
    allow_unknown: bool = False


class ReadOutput(msgspec.Struct, frozen=True):
    """Asks a job's home for the job's output on behalf of the user `actor`; answered by a `JobOutput`."""

    job: JobId
    offsets: tuple[int, int, int]
    last_bytes: int
    actor: Actor | None = None
