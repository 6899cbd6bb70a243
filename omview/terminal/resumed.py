"""Prepares the caller's standard input and terminal for a job that continues from an image."""

from __future__ import annotations

import asyncio
import contextlib
import os
import stat
import zlib
from collections.abc import Callable

from omcore.errors import UsageError
from omcore.protocol.requests import Attach
from omcore.types import SavedView
from omcore.types.input_mark import InputMark
from omview.terminal.caller import Caller, window_size
from omview.terminal.courier import readable

_PIECE = 1 << 20


def input_of(saved: SavedView) -> InputMark:
    """Return where the input of a saved job continues.  One that has ended, or is a terminal, skips nothing."""
    return saved.input or InputMark(0, None)


def left_in_file() -> int | None:
    """Return how many bytes of standard input are unread; None if it is not a file with a size."""
    with contextlib.suppress(OSError):
        # Files in /proc and /sys have no blocks, and their sizes mean nothing.
        if stat.S_ISREG((info := os.fstat(0)).st_mode) and (info.st_blocks or info.st_size > _PIECE):
            return max(0, info.st_size - os.lseek(0, 0, os.SEEK_CUR))
    return None


def is_pipe() -> bool:
    """Return whether standard input is a pipe or a socket."""
    return stat.S_IFMT(os.fstat(0).st_mode) in (stat.S_IFIFO, stat.S_IFSOCK)


async def skip_input(name: str, mark: InputMark, hint: str, warn: Callable[[str], None]) -> None:
    """Read standard input up to `mark`; raises `UsageError` unless it is the input that the job had."""
    if (size := left_in_file()) is not None and size < mark.size:
        raise input_short(name, size, mark.size, hint)
    left, crc = mark.offset, 0
    while left:
        if not (data := await _read(min(left, _PIECE))):
            raise input_missing(name, mark, hint)
        left, crc = left - len(data), zlib.crc32(data, crc)
    if mark.crc is None and mark.offset:
        warn(f"skipped the {mark.offset} bytes of input that {name} has had; there is no checksum to compare them with")
    elif mark.crc not in (None, crc):
        raise UsageError(f"This standard input differs from the {mark.offset} bytes that {name} has received.", hint)


async def _read(most: int) -> bytes:
    try:
        await (readable(0) if is_pipe() else asyncio.sleep(0))
        return b"" if os.isatty(0) else os.read(0, most)
    except OSError:  # closed, or a directory
        return b""


def same_input_hint(command: str) -> str:
    """Return the next step after `command` was given the wrong input."""
    return f"Give it the same input again: {command} <INPUT; or only the rest, with --new-input"


def input_missing(name: str, mark: InputMark, hint: str) -> UsageError:
    """Return the error for a job that would miss the rest of its input."""
    return UsageError(f"{name} had received {mark.offset} bytes of its standard input, and waits for the rest.", hint)


def input_short(name: str, size: int, least: int, hint: str) -> UsageError:
    """Return the error for an input that ends earlier than the job's first one."""
    return UsageError(f"This standard input has {size} bytes, but that of {name} had at least {least}.", hint)


def attach_request(resumed: SavedView) -> Attach:
    """Return the request that attaches to a resumed job, continuing its output where it was saved."""
    screen = Caller().screen
    return Attach(resumed.job, resumed.output_bytes, *(window_size(screen) if screen is not None else (0, 0)))
