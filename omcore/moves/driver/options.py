"""Interprets the options of a move, and refuses those that do not go together."""

from __future__ import annotations

from omcore.errors import Refused
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.move_terms import MoveTerms, checked_pace
from omcore.jobs.registry import Jobs
from omcore.protocol.requests import Migrate
from omcore.types import Pace, replace

HAS_GPUS = "it has reserved GPUs of its node", "Wait until it has ended."


def wants_shortest_freeze(home: HomeJob, lazy: bool | None) -> bool:
    """Return whether `--lazy` applies to a move.  `lazy` None: as the job was started."""
    return home.meta.ties.lazy if lazy is None else lazy


def pace_of(request: Migrate) -> Pace:
    """Return a request's validated pace; raises `UsageError`.  Its `lazy` overrides what would lengthen the freeze."""
    pace = checked_pace(request.pace)
    return replace(pace, ahead=True, freeze_s=0.0) if request.lazy else pace


def check_options(jobs: Jobs, home: HomeJob, terms: MoveTerms) -> None:
    """Raise `Refused` if a move's options cannot be honoured, naming the one to leave out."""
    if home.meta.request and home.meta.request.gpus:
        raise Refused(f"{home.meta.name} cannot move: {HAS_GPUS[0]}.", HAS_GPUS[1])
    if terms.park and jobs.permissions.system:
        raise Refused("Images cannot be parked when one engine serves all users.", "Move it without --park-images.")
    if terms.park and home.meta.checkpoints:  # it could begin again from both
        raise Refused(f"{home.meta.name} has checkpoints in place of parked images.", "Leave --park-images out.")
