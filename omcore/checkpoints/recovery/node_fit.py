"""Checks whether this node has what a job needs to continue from an image, be it a checkpoint or a saved job."""

from __future__ import annotations

from collections.abc import Callable, Collection

from omcore.checkpoints.recovery.files.saved_files import SavedFiles
from omcore.errors import OTHER_FILES, Refused
from omcore.moves.driver.preflight import Preflight
from omcore.preflight.needs import Needs
from omcore.protocol.codec import pack
from omcore.protocol.messages import CheckNeeds
from omcore.types import Check, NodeId, replace


def unplanned(needs: Needs, saved: SavedFiles, as_is: bool, mounted: Collection[str] = ()) -> Needs:
    """Leave out the paths that `file_plan.py` checks.  With `as_is` the job gets lower limits, and its user is told."""
    planned = {*mounted, *saved.nodes, *(file.path for file in saved.inputs or ())}
    return replace(
        needs,
        files=tuple(file for file in needs.files if file.path not in planned),
        directories=tuple(set(needs.directories) - planned),
        limits=() if as_is else needs.limits,
    )


async def check(
    preflight: Preflight, needs: Needs, home: NodeId, *, stops: Callable[[Check], bool], command: str, elsewhere: str
) -> None:
    """Raise `Refused` for the first check that `stops` the job.  `command` and `elsewhere` are for the hint."""
    for one in filter(stops, (await preflight.check(CheckNeeds(pack(needs)), home)).checks):
        if one.code.startswith(("file_", "cwd_")):  # their hints are for a move
            raise Refused(f"{one.text}.", f"Put it back as it was, then: {command}", code=OTHER_FILES)
        raise Refused(f"{one.text}.", one.hint or elsewhere, code=one.error_code)
