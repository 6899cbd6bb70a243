"""Holds back the calls that only the job's own kernel can make, until the worker is on its job's node.

Those are: to bind or reach a socket, to make a named pipe, to watch a file, and to open one for both reading and
writing.  The last could be forwarded, but a shared mapping may follow, and FUSE does not ask before that fails.
Where mmap() is trapped, a new temporary file is forwarded all the same, for as long as it has a name and no lock.

Such a call has no effect here, and the kernel keeps restarting it.  It cannot simply wait, because it holds
the lock of its directory.  The engine asks what is needed, and moves the worker; `places.py` does the rest.
"""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Iterable

from omcore.capture.kinds.descriptors import inotify
from omcore.capture.nfs.network_mounts import NetworkMounts
from omcore.forwarding.fuse import Request
from omcore.forwarding.fuse_nodes import FuseHandle
from omcore.host.linux import procfs
from omcore.host.linux.call_numbers import X86_64, x86_64_calls

_AGAIN_S, _RECENT_S, _WAIVED_S = 0.05, 0.9, 60.0
_UNKNOWN = b"running"
_SENDING = (*(b"%d" % number for number in x86_64_calls("connect", "sendto", "sendmsg", "sendmmsg")), _UNKNOWN)
_ADD_WATCH = b"%d" % X86_64["inotify_add_watch"]
_FLAGS_OF_OPEN = {
    b"%d" % X86_64["open"]: 1,
    b"%d" % X86_64["openat"]: 2,
}  # which argument of open() and openat() has them


class NeedsRecall(Exception):
    """The FUSE request needs the worker to be on its job's node; it is queued in `Recall.held`, unanswered."""


class Recall:
    """Defers the FUSE requests that need the worker to be on its job's node.

    A request is *vital* if the program would almost surely fail were the request forwarded instead.  `trapped`: the
    worker's calls are.
    """

    def __init__(self, trapped: bool = False) -> None:
        self.trapped = trapped
        self.held: list[tuple[float, Request]] = []
        self.beside = False  # the worker has mounted its job's real /tmp, so nothing more can be done for it
        self._needs: dict[bool, tuple[float, bytes]] = {}
        self._waived_until = {False: 0.0, True: 0.0}

    def require(self, request: Request, path: bytes, vital: bool = True) -> None:
        """Defer a request and raise Held, unless the worker is back already, is being debugged, or cannot return."""
        debugged = procfs.status_or_empty(request.thread).get("TracerPid") not in ("0", "1" if self.trapped else "0")
        if not debugged and self.wants(path, vital):  # we could not restart a call under a debugger
            self.held.append((time.monotonic() + _AGAIN_S, request))
            raise NeedsRecall

    def wants(self, path: bytes, vital: bool = True) -> bool:
        """Note that a call needs the job's node, and return whether it is to wait for that."""
        if self.beside or time.monotonic() < self._waived_until[vital]:
            return False
        self._needs[vital] = time.monotonic(), path
        return True

    def opens(self, request: Request, path: bytes, flags: int) -> None:
        """Hold a request to open or create a regular file, if it is for both reading and writing."""
        vital = os.path.dirname(path) == b"/dev/shm" or path.endswith(b"-shm")
        if flags & os.O_ACCMODE == os.O_RDWR and (vital or not (self.trapped and flags & os.O_EXCL)):
            self.require(request, path, vital)

    def ties(self, request: Request, handles: Iterable[FuseHandle]) -> None:
        """Hold a request after which one of these open files could not be exchanged for the real one."""
        for handle in handles:
            if self.trapped and handle.mappable and handle.opened:
                self.require(request, handle.path, vital=False)

    def finds(self, request: Request, path: bytes, mode: int) -> None:
        """Hold a successful lookup whose caller wants to watch a file or to reach a socket.  FUSE reports neither.

        So does one that appends through a link: the tracer cannot see whether that leads to a network file system.
        """
        try:
            call, *arguments = procfs.read(request.thread, "syscall").split() or [_UNKNOWN]
        except OSError:
            call, arguments = _UNKNOWN, []
        watches = any(inotify.instances([request.thread])) if call == _UNKNOWN else call == _ADD_WATCH
        appends = call in _FLAGS_OF_OPEN and int(arguments[_FLAGS_OF_OPEN[call]], 16) & os.O_APPEND
        may_leave = appends and self.trapped and stat.S_ISLNK(mode) and NetworkMounts()
        if watches or may_leave or (stat.S_ISSOCK(mode) and call in _SENDING):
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
