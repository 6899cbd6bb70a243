"""Refuses options of a move that do not go together."""

from __future__ import annotations

from omcore.errors import Refused
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.move_terms import MoveTerms
from omcore.jobs.registry import Jobs

HAS_GPUS = "it has reserved GPUs of its node", "Wait until it has ended."


def is_lazy(home: HomeJob, asked: bool | None) -> bool:
    """Return whether a move is lazy.  A job with checkpoints is traced, which rules that out, so it moves plainly."""
    return (home.meta.ties.lazy if asked is None else asked) and not (home.meta.checkpoints or home.meta.trapped)


def check_options(jobs: Jobs, home: HomeJob, terms: MoveTerms) -> None:
    """Raise `Refused` if a move's options cannot be honoured, naming the one to leave out."""
    if home.meta.request and home.meta.request.gpus:
        raise Refused(f"{home.meta.name} cannot move: {HAS_GPUS[0]}.", HAS_GPUS[1])
    if terms.park and (terms.lazy or jobs.permissions.system):
        why = "the move is lazy" if terms.lazy else "one engine serves all users"
        raise Refused(f"Images cannot be parked when {why}.", "Move it without --park-images.")
    if terms.park and home.meta.checkpoints:  # it could begin again from both
        raise Refused(f"{home.meta.name} has checkpoints in place of parked images.", "Leave --park-images out.")
    if terms.pace.verify and terms.lazy:
        raise Refused("A lazy move commits before its memory has arrived.", "Add --plain, or leave out --verify.")
