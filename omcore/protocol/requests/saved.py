"""Requests that save, suspend and resume jobs.  Paths are absolute, on the engine's machine."""

from __future__ import annotations

from typing import ClassVar

import msgspec

from omcore.types import JobId, SuspendReason
from omcore.types.losses import Accepted


class Save(msgspec.Struct, frozen=True):
    """Save a job whose home is here; answers a `SavedView`."""

    names_files: ClassVar[bool] = True
    job: JobId
    path: str
    keep_running: bool = False
    libraries: bool = True
    tcp: str = ""  # "close": its connections may end; "": as it was started
    trial: bool = True  # before the job ends, restore a copy and compare it, if there is memory for that
    undo_logs: str = ""  # the directory in which the job records from then on how to undo its changes to files
    accept: Accepted = ()  # the losses that the user has accepted


class InspectSaved(msgspec.Struct, frozen=True):
    """Describe a saved job's file without reading all of it; answers a `SavedView`."""

    names_files: ClassVar[bool] = True
    path: str


class ResumeFile(msgspec.Struct, frozen=True):
    """Resume the job in a file; answers a `SavedView`.  Unless it is detached, its output waits for an `Attach`."""

    names_files: ClassVar[bool] = True
    path: str
    detach: bool = False
    again: bool = False  # although it was resumed before
    as_is: bool = False  # these three: see `Restore`
    put_back: bool = False
    dry: bool = False
    command: str = ""  # for hints: how the user tries again
    keep_input: bool = False  # with `detach`: an unfinished standard input waits for an `Attach`, instead of ending
    records: bool = False  # it continues the undo log of its save, which is deleted otherwise


class Suspend(msgspec.Struct, frozen=True):
    """Write a job to the disk of its home; answers one `Text`."""

    job: JobId
    tcp: str = ""
    reason: SuspendReason = "by the user"
    accept: Accepted = ()  # the losses that the user has accepted


class Resume(msgspec.Struct, frozen=True):
    """Resume a suspended job; answers one `Text`."""

    job: JobId
    on: str = ""  # "": the best node
    as_is: bool = False
    put_back: bool = False
    dry: bool = False
