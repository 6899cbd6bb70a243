"""Says in words which jobs depend on their home for files.  Pure."""

from __future__ import annotations

from omcore.types import DrainView
from omview import format as fmt


def pausing_words(drain: DrainView, most: int) -> str:
    """Name up to `most` of the jobs that pause while a drained node is off."""
    count = len(drain.pausing)
    use, pause = ("uses", "pauses") if count == 1 else ("use", "pause")
    names = ", ".join(drain.pausing[:most]) + (f" and {count - most} more" if count > most else "")
    return f"{fmt.count(count, 'job')} {use} the files of {drain.name}, and {pause} while it is off: {names}."
