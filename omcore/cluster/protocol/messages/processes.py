"""Between nodes: process lists, what a process has, and signals to it."""

from __future__ import annotations

import msgspec

from omcore.types import Actor, JobId, ProcDelta, ProcKey, ProcSection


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
    """Signal a process of yours: as your own user, or on a node of all users as that actor."""

    key: ProcKey
    signum: int
    actor: Actor | None = None


class LookInside(msgspec.Struct, frozen=True):
    """Tell what a process of yours has, its environment too: to whom you would let signal it."""

    key: ProcKey
    actor: Actor | None = None


class Inside(msgspec.Struct, frozen=True):
    """The answer."""

    sections: tuple[ProcSection, ...]


class ReniceHere(msgspec.Struct, frozen=True):
    """Set the niceness of a process of yours, as whom you would signal it."""

    key: ProcKey
    nice: int
    actor: Actor | None = None


class ReadOutput(msgspec.Struct, frozen=True):
    """To a job's home: `requests.AskOutput` of this actor.  The answer is a `JobOutput`."""

    job: JobId
    offsets: tuple[int, int, int]
    last_bytes: int
    actor: Actor | None = None
