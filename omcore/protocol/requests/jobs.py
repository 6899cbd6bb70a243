"""Requests about jobs: start, settings, signals."""

from __future__ import annotations

from typing import ClassVar

import msgspec

from omcore.types import JobId, RunSpec


class Run(msgspec.Struct, frozen=True):
    """Start a job; answers `Attached` and, unless detached, streams its terminal."""

    names_files: ClassVar[bool] = True
    spec: RunSpec
    first_end: bool = False  # also send `FirstEnded`
    dies_with_caller: bool = False  # kill the job if the calling process is killed


class AskLife(msgspec.Struct, frozen=True):
    """Send one `Life`: what a job, or the latest task of a list, has used since its start."""

    job: JobId


class SetJob(msgspec.Struct, frozen=True):
    """Change a job's settings, in the syntax of `omcore.language.job_settings`; answers one `Text`."""

    job: JobId
    words: tuple[str, ...]


class Lock(msgspec.Struct, frozen=True):
    """Forbid or allow moves of a job."""

    job: JobId
    locked: bool


class Signal(msgspec.Struct, frozen=True):
    """Signal a job wherever it runs."""

    job: JobId
    signum: int
