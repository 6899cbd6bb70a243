"""The pod's second socket, for calls that need a connection of their own: to pass descriptors, or to control a part."""

from __future__ import annotations

import errno
import os

from omcore.host.linux import syscalls


class SideSocket:
    """An engine connects to it before it makes such a call."""

    def __init__(self, listener: int) -> None:
        self._listener = listener

    def accept(self) -> int:
        """Accept the newest waiting connection.  Raises OSError if there is none."""
        stream = -1
        while True:
            try:
                fd = syscalls.accept(self._listener)
            except BlockingIOError:
                break
            if stream >= 0:
                os.close(stream)  # of a call that was given up
            stream = fd
        if stream < 0:
            raise OSError(errno.ENOTCONN, "no stream has connected to the pod")
        os.set_blocking(stream, True)
        return stream
