"""Speeds up startup by skipping needless imports and postponing garbage collection.

Imports create no garbage, but the collector would scan their objects a hundred times.  That took
a seventh of the startup time.
"""

from __future__ import annotations

import codecs
import gc
import io
import os
import sys

LOOK_AFTER = 20_000
"""Allocations between garbage collections.  Python's default of 700 cost a tenth of the engine's time."""


def loading() -> None:
    """Disable garbage collection while a program, or a large part of it, is imported."""
    gc.disable()


def own_libraries_first() -> None:
    """Prefer the libraries of our virtual environment to those on PYTHONPATH, which jobs must still inherit."""
    if sys.prefix != sys.base_prefix and (named := os.environ.get("PYTHONPATH")):
        ours = os.path.abspath(f"{__file__}/../../..")
        foreign = {os.path.abspath(place) for place in named.split(os.pathsep)} - {ours}
        sys.path.sort(key=lambda place: place in foreign)


def isolated() -> tuple[str, ...]:
    """Return the options with which `standalone.py` obeys no variable and no `.pth` file, yet has our libraries.

    They may be in a virtual environment, in the place of `pip --user`, or in the offline wheel.
    """
    standard = os.path.dirname(io.__file__)
    own = (standard, f"{standard}/lib-dynload")
    places = [place for place in sys.path if os.path.isabs(place) and place not in own and os.path.isdir(place)]
    return "-I", "-S", "-X", f"libraries={os.pathsep.join(places)}"


def any_locale() -> None:
    """Print a similar character, or "?", for each one that the terminal's encoding lacks."""
    codecs.register_error("omview", _similar)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper) and codecs.lookup(stream.encoding).name != "utf-8":
            stream.reconfigure(errors="omview")


def _similar(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeEncodeError)
    similar = {"…": "~", "→": ">", "←": "<", "·": ".", "×": "x", "─": "-", "–": "-", "█": "#", "░": "."}
    return "".join(similar.get(sign, "?") for sign in error.object[error.start : error.end]), error.end


def without_tls() -> None:
    """Import asyncio without OpenSSL, which omview does not need there; saves 2 % of the startup time."""
    _import_without("asyncio", "ssl")


def without_backports() -> None:
    """Import msgspec without typing_extensions, which it only prefers; saves a seventh of the time of `squeue`."""
    _import_without("msgspec", "typing_extensions")


def _import_without(library: str, optional: str) -> None:
    if optional not in sys.modules:
        sys.modules[optional] = None  # type: ignore[assignment]  # makes the import fail
        __import__(library)
        del sys.modules[optional]


def loaded() -> None:
    """Enable garbage collection again after `loading`; does nothing otherwise."""
    if not gc.isenabled():
        gc.freeze()  # imported objects are permanent, so the collector can skip them
        gc.set_threshold(LOOK_AFTER, 10, 10)
        gc.enable()
