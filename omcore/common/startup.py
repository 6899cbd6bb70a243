"""What makes a start short: what is not needed is not loaded, and Python looks for garbage only after, and seldom.

Nothing that modules make while they load is garbage, but Python would look through all of it a hundred times: that was
a seventh of the start.
"""

from __future__ import annotations

import codecs
import gc
import io
import os
import sys

LOOK_AFTER = 20_000
"""New objects between two looks for cycles (Python's own: 700): a tenth of the engine's time went there."""


def loading() -> None:
    """A program, or a large part of it, begins to load."""
    gc.disable()


def own_libraries_first() -> None:
    """Prefer the libraries of our virtual environment to those on PYTHONPATH, which jobs must still inherit."""
    if sys.prefix != sys.base_prefix and (named := os.environ.get("PYTHONPATH")):
        ours = os.path.abspath(f"{__file__}/../../..")
        foreign = {os.path.abspath(place) for place in named.split(os.pathsep)} - {ours}
        sys.path.sort(key=lambda place: place in foreign)


def any_locale() -> None:
    """Print a similar sign, or "?", for each one that the terminal's encoding lacks."""
    codecs.register_error("omview", _similar)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper) and codecs.lookup(stream.encoding).name != "utf-8":
            stream.reconfigure(errors="omview")


def _similar(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeEncodeError)
    similar = {"…": "~", "→": ">", "←": "<", "·": ".", "×": "x", "─": "-", "–": "-", "█": "#", "░": "."}
    return "".join(similar.get(sign, "?") for sign in error.object[error.start : error.end]), error.end


def without_tls() -> None:
    """Load asyncio without OpenSSL, which it does not need for what we do with it: a fiftieth of the start."""
    if "ssl" not in sys.modules:
        sys.modules["ssl"] = None  # type: ignore[assignment]  # "there is none"
        import asyncio  # noqa: F401

        del sys.modules["ssl"]


def loaded() -> None:
    """It has loaded what it needs, and works from now on; without `loading` before, nothing changes."""
    if not gc.isenabled():
        gc.freeze()  # what is loaded stays: it need not be looked through again and again
        gc.set_threshold(LOOK_AFTER, 10, 10)
        gc.enable()
