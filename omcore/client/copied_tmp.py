"""Keeps a job with its own /tmp from starting jobs there.  They would work in home's instead."""

from __future__ import annotations

from omcore.capture.temp_files import places
from omcore.capture.temp_files.home_search import place_of
from omcore.common.text import clean
from omcore.errors import Refused


def check_directory(directory: str) -> None:
    """Raise `Refused` if a new job's directory is in a temporary directory that the calling job has to itself."""
    place = place_of(directory)
    if place != directory and place in places.given():
        raise Refused(
            f"{clean(directory, 200)} is in this job's own copy of {place}, which other jobs do not see.",
            "Use a directory in your home.",
        )
