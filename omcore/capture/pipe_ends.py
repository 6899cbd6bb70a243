"""Asks a named pipe about its other end, without changing it."""

from __future__ import annotations

import fcntl
import os
import select

from omcore.host.linux import syscalls

OPEN, CLOSED, NOT_YET = "open", "closed", "not opened yet"


def other_end(file: int) -> str:
    """Return whether the other end of a named pipe is OPEN, CLOSED or NOT_YET opened; raises OSError.

    A reader gets POLLHUP only for writers that closed after its open().  So with unread bytes, NOT_YET looks like OPEN.
    """
    watcher = select.poll()
    watcher.register(file, select.POLLIN)
    events = sum(events for _, events in watcher.poll(0))
    if events & (select.POLLHUP | select.POLLERR):
        return CLOSED
    if events or fcntl.fcntl(file, fcntl.F_GETFL) & os.O_ACCMODE != os.O_RDONLY:
        return OPEN
    out, into = os.pipe2(os.O_CLOEXEC)
    try:
        return OPEN if syscalls.tee(file, into, 1) else NOT_YET
    except BlockingIOError:
        return OPEN
    finally:
        os.close(out)
        os.close(into)
