"""The status line that slow commands show on a terminal."""

from __future__ import annotations

import os
import sys

from omview import format as fmt

BAR = 24
CLEAR = "\r\x1b[K"


def bar(ended: int, total: int, words: str, left_s: float | None) -> str:
    """Return a progress bar followed by `words` and the time left."""
    full = BAR * ended // max(1, total)
    left = "" if left_s is None else f", {fmt.age(max(1, round(left_s)))} left"
    return f"{'━' * full}{'─' * (BAR - full)} {words}{left}"


def show(line: str = "") -> None:
    """Overwrite the status line on standard error, if that is a terminal. Long lines are cut, so they never wrap."""
    if sys.stderr.isatty() and os.environ.get("TERM", "dumb") != "dumb":
        width = os.get_terminal_size(2).columns or 80
        sys.stderr.write(CLEAR + (line if len(line) < width else line.lstrip("━─ ")[: width - 1]))
        sys.stderr.flush()


def step(what: str, share: float | None = None) -> None:
    """Show the current step in the status line, with the share that is done, from 0 to 1, if it is known."""
    show(what and (f"{what} ..." if share is None else f"{what} {100 * share:.0f} %"))
