"""Checkpoints: images of a running job from which it can be restored if its machine fails."""

from __future__ import annotations

from typing import Literal

import msgspec

from omcore.types.ids import JobId

Restart = Literal["auto", "ask"]
MOST_KEPT = 20


class CheckpointPolicy(msgspec.Struct, frozen=True):
    """What `omview run --checkpoint` asks for."""

    every_s: float
    restart: Restart = "auto"  # "auto": restart automatically if the old copy is proven gone
    keep: int = 2


class Protection(msgspec.Struct, frozen=True):
    """How well checkpoints protect a job, as its home reports."""

    policy: CheckpointPolicy
    age_s: float | None = None  # of the newest checkpoint; None: there is none
    failed: bool = False  # the last attempt at one; the job's note says why
    always: bool = False  # it also restarts when its node is silent


class CheckpointView(msgspec.Struct, frozen=True):
    """One checkpoint, as reported by the responding nodes that store it."""

    job: JobId
    name: str
    number: int
    age_s: float
    size_bytes: int  # on each disk
    freeze_s: float
    kept_on: tuple[str, ...]
    goes_on: tuple[str, ...]  # those of them that could run the job now
    why_not: str = ""  # of one that could not


class RestorePlan(msgspec.Struct, frozen=True):
    """What `omview restore` does, or would do, in sentences."""

    text: str
    risk: str = ""  # what a person must vouch for; "": the old copy is proven gone
