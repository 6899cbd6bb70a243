"""Which jobs were sent away from this node, which ended with it, and what it was about just then: written down, so no
restart loses it.

A file of its own, rewritten as each job leaves: the engine, or the whole machine, may end at any moment of a drain.
"""

from __future__ import annotations

import logging
from pathlib import Path

import msgspec

from omcore.common import stored
from omcore.common.file_server import deferred
from omcore.common.stored import replace_file
from omcore.types import Actor, JobId, NodeId

log = logging.getLogger(__name__)

FILE = "drained.json"


class Gone(msgspec.Struct, frozen=True):
    """A job that was sent away, to be brought back one day."""

    job: JobId
    name: str
    home: NodeId
    dest: NodeId
    user: Actor | None = None  # its owner, where users are told apart


class Stayed(msgspec.Struct, frozen=True):
    """A job that could not leave before the machine was off, and ended with it."""

    job: JobId
    name: str
    home: NodeId
    why: str = ""
    hint: str = ""


class Written(msgspec.Struct, frozen=True):
    """What is on disk."""

    gone: tuple[Gone, ...] = ()
    what: str = ""  # what was under way; "": nothing
    until: float = 0.0  # its deadline, Unix time; 0: none
    stayed: tuple[Stayed, ...] = ()
    sent: tuple[Gone, ...] = ()


class Departed:
    """The jobs that left, and what is under way."""

    def __init__(self, state: Path) -> None:
        self._path = state / FILE
        self.jobs: dict[JobId, Gone] = {}
        self.sent: dict[JobId, Gone] = {}  # their move was asked for, and no word came that it went well
        self.stayed: tuple[Stayed, ...] = ()  # when the machine last went down
        self.what = ""
        self.until = 0.0

    def load(self) -> None:
        """As it was before the restart."""
        found = stored.read(self._path, Written) or Written()
        self.jobs = {one.job: one for one in found.gone}
        self.sent = {one.job: one for one in found.sent}
        self.what, self.until, self.stayed = found.what, found.until, found.stayed

    def begin(self, what: str, until: float) -> None:
        """This is under way from now on."""
        self.what, self.until = what, until
        self.write()

    def end(self) -> None:
        """Nothing is under way any more."""
        self.begin("", 0.0)

    def write(self) -> None:
        """Keep it; a full disk keeps no job from leaving."""
        written = Written(tuple(self.jobs.values()), self.what, self.until, self.stayed, tuple(self.sent.values()))
        try:
            deferred(replace_file)(self._path, stored.encode(written), sync=False)
        except OSError as error:
            log.error("drained jobs not written down path=%s error=%s", self._path, error)
