"""Prepares the caller's standard input and terminal for a job that resumes from a file."""

from __future__ import annotations

import os
import stat

from omcore.cluster.protocol.requests import Attach
from omcore.errors import UsageError
from omcore.types import SavedView
from omview.terminal.caller import Caller, window_size


def skip_input(saved: SavedView, hint: str) -> None:
    """Skip the bytes of stdin that a saved job had already received; raises `UsageError` at an early EOF.  Blocking."""
    left, info = saved.skip_input_bytes, os.fstat(0)
    if stat.S_ISREG(info.st_mode):
        left = left and max(0, os.lseek(0, left, os.SEEK_CUR) - info.st_size)
    elif not os.isatty(0):
        while left and (data := os.read(0, min(left, 1 << 20))):
            left -= len(data)
    if left:
        raise input_missing(saved, hint)


def input_missing(saved: SavedView, hint: str) -> UsageError:
    """Return the error for a job that would miss the rest of its input."""
    text = f"{saved.name} had received {saved.skip_input_bytes} bytes of its standard input, and waits for the rest."
    return UsageError(text, hint)


def attach_request(resumed: SavedView) -> Attach:
    """Return the request that attaches to a resumed job, continuing its output where it was saved."""
    screen = Caller().screen
    return Attach(resumed.job, resumed.output_bytes, *(window_size(screen) if screen is not None else (0, 0)))
