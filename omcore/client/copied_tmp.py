"""Keeps a job with its own /tmp from starting jobs on files there.  They would find home's instead."""

from __future__ import annotations

import os
from collections.abc import Iterable

from omcore.capture.temp_files import places
from omcore.capture.temp_files.home_search import is_login_file, paths_in, place_of
from omcore.common.text import clean
from omcore.errors import Refused

_NO_INPUTS = ("TMPDIR=", "TMP=", "TEMP=", "OLDPWD=", "TMUX=", "VSCODE_")  # how such variables begin


def check_not_needed(directory: str, variables: Iterable[str], words: Iterable[str]) -> None:
    """Raise `Refused` if a command works in the calling job's copy of /tmp, or is given a path in it."""
    if not (own := places.given()):
        return
    values = (one.partition("=")[2] for one in variables if not one.startswith(_NO_INPUTS))
    exported = (path for value in values for path in paths_in(value) if not is_login_file(path))
    named = (path for word in words for path in paths_in(word) if "\0" not in path)
    for path in map(os.path.normpath, (directory, *named, *exported)):
        place = place_of(path)
        top = path[len(place) + 1 :].partition("/")[0]
        if place in own and top and os.path.lexists(f"{place}/{top}"):
            raise Refused(
                f"{clean(path, 200)} is in this job's own copy of {place}, which other jobs do not see.",
                "Use a directory in your home.",
            )
