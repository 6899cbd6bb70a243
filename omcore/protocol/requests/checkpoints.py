"""Requests that take, list and restore checkpoints."""

from __future__ import annotations

import msgspec

from omcore.types import CheckpointView, JobId


class Checkpoint(msgspec.Struct, frozen=True):
    """Take a checkpoint of a job now; answers one `Text` when it is kept."""

    job: JobId


class ListCheckpoints(msgspec.Struct, frozen=True):
    """Which checkpoints do all nodes keep, or this one alone?"""

    here: bool = False


class Checkpoints(msgspec.Struct, frozen=True):
    """The stored checkpoints, newest first.  Answers `ListCheckpoints`."""

    found: tuple[CheckpointView, ...]


class Restore(msgspec.Struct, frozen=True):
    """Restore a lost job from a checkpoint; answers a `RestorePlan`."""

    job: JobId
    number: int = 0  # 0: the newest
    on: str = ""  # "": where it ran, else at home, else on a keeper
    sure: bool = False  # a person vouches for the plan's risk
    as_is: bool = False  # logs that were rotated or replaced since are taken as they are
    dry: bool = False  # change nothing
    put_back: bool = False  # inputs and logs that were changed since are set aside, and the old ones put back
