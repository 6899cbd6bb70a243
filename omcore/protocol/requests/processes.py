"""Requests about processes, of a job or not."""

from __future__ import annotations

import msgspec

from omcore.types import Files, JobId, ProcKey, ProcSection
from omcore.types.losses import Accepted


class FollowProcesses(msgspec.Struct, frozen=True):
    """Send `ProcDelta`s of these nodes (none: all), once a second; `once` ends after one full list of each."""

    nodes: tuple[int, ...] = ()
    once: bool = False


class AskInside(msgspec.Struct, frozen=True):
    """Send what a process has (environment, files, sockets ...) as one `Inside`."""

    key: ProcKey


class Inside(msgspec.Struct, frozen=True):
    """Answer to `AskInside`: the details of a process."""

    sections: tuple[ProcSection, ...]


class SignalProcess(msgspec.Struct, frozen=True):
    """Signal any process of any node."""

    key: ProcKey
    signum: int


class Renice(msgspec.Struct, frozen=True):
    """Set the niceness of all threads of any process of any node."""

    key: ProcKey
    nice: int


class AskOutput(msgspec.Struct, frozen=True):
    """Send one `JobOutput`: each stream from its offset on, but no further back than `last_bytes` before its end."""

    job: JobId
    offsets: tuple[int, int, int]
    last_bytes: int


class AskAdoptable(msgspec.Struct, frozen=True):
    """Send one `MovePlan` without targets: the obstacles to adopting a process of any node."""

    key: ProcKey


class AskProcessAt(msgspec.Struct, frozen=True):
    """As `AskProcess`, for a process of any node."""

    key: ProcKey
    container: bool = False


class AdoptAt(msgspec.Struct, frozen=True):
    """As `Adopt`, for a process of any node.  That node becomes the job's home."""

    key: ProcKey
    to: str
    accept: Accepted = ()  # the losses that the user has accepted
    files: Files | None = None
    container: bool = False
    allow_unknown: bool = False
