"""The named pipe on which the holder of a streamed part hears how its move has ended.

It lies among the move's images, where a restarted engine finds it too.  `jobs/runner/held_part.py` writes to it.
"""

from __future__ import annotations

import os
import select
import time

from omcore.host.linux.polling import events
from omcore.protocol.frames import VERDICT_PIPE, VERDICT_RESUME

_LOOK_S = 0.1


def open_pipe(images: int) -> int:
    """Create the pipe, and return its reading end; raises OSError."""
    os.mkfifo(VERDICT_PIPE, dir_fd=images)
    pipe = os.open(VERDICT_PIPE, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC, dir_fd=images)
    os.fchmod(pipe, 0o660)
    return pipe


def may_resume(pipe: int) -> bool:
    """Wait for the verdict.  If no engine can give one any more, the answer is no, because the copy may be running."""
    while True:
        unreachable = not os.fstat(pipe).st_nlink
        try:
            word = os.read(pipe, 1)
        except BlockingIOError:
            events(pipe, select.POLLIN, None)
            continue
        if word or unreachable:
            return word == VERDICT_RESUME
        time.sleep(_LOOK_S)  # there is no engine, and poll() would return at once
