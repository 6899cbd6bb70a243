"""Persists the state of a drain: the jobs that left, those that ended with the node, and the running operation.

The file is rewritten as each job leaves, because the engine or the machine may stop at any moment of a drain.
"""

from __future__ import annotations

import logging
from pathlib import Path

import msgspec

from omcore.common import stored
from omcore.common.file_server import deferred
from omcore.common.stored import replace_file
from omcore.types import Actor, JobId, NodeId
from omcore.types.losses import Accepted

log = logging.getLogger(__name__)

FILE = "drained.json"


class Gone(msgspec.Struct, frozen=True):
    """A job that was drained from this node, and that `undrain` brings back."""

    job: JobId
    name: str
    home: NodeId
    dest: NodeId
    user: Actor | None = None  # the job's owner, on a multi-user engine


class Stayed(msgspec.Struct, frozen=True):
    """A job that could not leave before the machine was off, and ended with it."""

    job: JobId
    name: str
    home: NodeId
    why: str = ""
    hint: str = ""


class Written(msgspec.Struct, frozen=True):
    """The content of drained.json."""

    gone: tuple[Gone, ...] = ()
    what: str = ""  # the operation in progress; "": none
    until: float = 0.0  # its deadline, Unix time; 0: none
    stayed: tuple[Stayed, ...] = ()
    sent: tuple[Gone, ...] = ()
    accept: Accepted = ()  # the losses that its user has accepted


class Departed:
    """The persistent record of drained jobs and of the operation in progress."""

    def __init__(self, state: Path) -> None:
        self._path = state / FILE
        self.jobs: dict[JobId, Gone] = {}
        self.sent: dict[JobId, Gone] = {}  # move requested, but success not confirmed
        self.stayed: tuple[Stayed, ...] = ()  # when the machine last went down
        self.what = ""
        self.until = 0.0
        self.accept: Accepted = ()

    def load(self) -> None:
        """Load the drain state saved before the engine restarted."""
        found = stored.read(self._path, Written) or Written()
        self.jobs = {one.job: one for one in found.gone}
        self.sent = {one.job: one for one in found.sent}
        self.what, self.until, self.stayed, self.accept = found.what, found.until, found.stayed, found.accept

    def begin(self, what: str, until: float, accept: Accepted = ()) -> None:
        """Record the start of a drain or similar operation, with its deadline and the losses that it accepts."""
        self.what, self.until, self.accept = what, until, accept
        self.write()

    def end(self) -> None:
        """Record that no operation is in progress."""
        self.begin("", 0.0)

    def write(self) -> None:
        """Save the drain state.  Errors are only logged, so that a full disk does not stop jobs from leaving."""
        gone, sent = tuple(self.jobs.values()), tuple(self.sent.values())
        written = Written(gone, self.what, self.until, self.stayed, sent, self.accept)
        try:
            deferred(replace_file)(self._path, stored.encode(written), sync=False)
        except OSError as error:
            log.error("drained jobs not written down path=%s error=%s", self._path, error)
