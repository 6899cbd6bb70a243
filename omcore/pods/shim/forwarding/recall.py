"""Holds back the calls that only the job's own kernel can make, until the worker is on its job's node.

Those are: to bind or reach a socket, to make a named pipe, to watch a file, and to open one for both reading and
writing.  The last could be forwarded, but a shared mapping may follow, and FUSE does not ask before that fails.

Such a call has no effect here, and the kernel keeps restarting it.  It cannot simply wait, because it holds
the lock of its directory.  The engine asks what is needed, and moves the worker; `places.py` does the rest.
"""

from __future__ import annotations

import os
import time

from omcore.host.linux import procfs
from omcore.pods.shim.carried import inotify

TYPE_CHECKING = False
if TYPE_CHECKING:
    from omcore.pods.shim.forwarding.fuse import Request

_AGAIN_S, _RECENT_S, _WAIVED_S = 0.05, 0.9, 60.0
_UNKNOWN = b"running"
_SENDING = (b"42", b"44", b"46", b"307", _UNKNOWN)  # connect, sendto, sendmsg, sendmmsg
_ADD_WATCH = b"254"


class Held(Exception):
    """The FUSE request needs the worker to be on its job's node; it is queued in `Recall.held`, unanswered."""


class Recall:
    """Defers the FUSE requests that need the worker to be on its job's node.

    A request is *vital* if the program would almost surely fail were the request forwarded instead.
    """

    def __init__(self) -> None:
        self.held: list[tuple[float, Request]] = []
        self.beside = False  # the worker has mounted its job's real /tmp, so nothing more can be done for it
        self._needs: dict[bool, tuple[float, bytes]] = {}
        self._waived_until = {False: 0.0, True: 0.0}

    def require(self, request: Request, path: bytes, vital: bool = True) -> None:
        """Defer a request and raise Held, unless the worker is back already, is being debugged, or cannot return."""
        now = time.monotonic()
        debugged = procfs.status_or_empty(request.thread).get("TracerPid") != "0"  # we could not restart its call
        if not (self.beside or debugged or now < self._waived_until[vital]):
            self._needs[vital] = now, path
            self.held.append((now + _AGAIN_S, request))
            raise Held

    def opens(self, request: Request, path: bytes, flags: int) -> None:
        """Hold a request to open or create a regular file, if it is for both reading and writing."""
        if flags & os.O_ACCMODE == os.O_RDWR:
            self.require(request, path, vital=os.path.dirname(path) == b"/dev/shm" or path.endswith(b"-shm"))

    def finds(self, request: Request, path: bytes, is_socket: bool) -> None:
        """Hold a successful lookup whose caller wants to watch a file or to reach a socket.  FUSE reports neither."""
        try:
            call = procfs.read(request.thread, "syscall").partition(b" ")[0].strip()
        except OSError:
            call = _UNKNOWN
        watches = any(inotify.instances([request.thread])) if call == _UNKNOWN else call == _ADD_WATCH
        if watches or (is_socket and call in _SENDING):
            self.require(request, path)

    def due(self) -> list[Request]:
        """Remove and return the held requests whose calls are due for a restart."""
        now = time.monotonic()
        due = [request for at, request in self.held if at <= now]
        del self.held[: len(due)]
        return due

    def need(self) -> dict[str, object]:
        """Return the path for which the worker must return to its job, and whether it is vital; {} if none."""
        for vital in (True, False):
            at, path = self._needs.get(vital, (0.0, b""))
            if path and not self.beside and self._waived_until[vital] < time.monotonic() < at + _RECENT_S:
                return {"path": path[-200:].decode(errors="replace"), "vital": vital}
        return {}

    def waive(self, vital: bool) -> None:
        """Forward calls instead of holding them for a while, because the worker cannot return to its job."""
        self._waived_until[False] = self._waived_until[vital] = time.monotonic() + _WAIVED_S
