"""Runs the criu that sends or fetches the pages of a lazy move, after the images have been transferred.

While a job runs whose memory is still arriving, pages that it touches are fetched by criu's daemon through
userfaultfd descriptors.  If the last of those were closed the kernel would give zeros for what is missing.  So a
*guardian*, a fork of PID 1, starts the daemon and holds duplicates of all of them until the daemon has ended well; if
it ends otherwise the guardian kills all of the job, which waits for a page until then and never sees anything else in
its place.  It cannot be PID 1 itself: a job that waits for a page inside read() or write() of a pipe holds the pipe,
and whoever touches its other end waits, too.
"""

from __future__ import annotations

import os
import select
import time
from collections.abc import Callable

from omcore.capture import pod_processes
from omcore.host.linux import procfs, syscalls
from omcore.protocol.frames import PAGES_FD, STATUS_FD

Start = Callable[[dict[int, int]], int]

_WATCH_MS = 50  # how often the daemon's descriptors are looked at: a job that forks gives it new ones
_DYING_S = 10.0


class Pages:
    """The shim's side of a lazy page transfer; the transfer worker connects to `listener` with the page stream."""

    def __init__(self, listener: int) -> None:
        self.listener = listener
        self.pid = 0  # the criu that serves pages (source), or the guardian (dest)
        self.status = -1  # says that criu is ready
        self.fetching = False  # some of the job's pages have not arrived yet
        self.lost = False  # some of the job's pages will never arrive
        self._answers = -1
        self._words = -1

    def ends(self) -> dict[int, int]:
        """Return the descriptors for a criu that serves pages: the page stream and the readiness pipe."""
        stream = self.stream()
        self.status, theirs = os.pipe2(os.O_CLOEXEC)
        return {PAGES_FD: stream, STATUS_FD: theirs}

    def fetch(self, start: Start, images: int) -> int:
        """Fork the guardian, which starts CRIU's page daemon with `start` and supervises it; return its PID."""
        stream = self.stream()
        self.status, say = os.pipe2(os.O_CLOEXEC)
        hear, self._words = os.pipe2(os.O_CLOEXEC)
        pid = os.fork()
        if pid == 0:
            try:
                pod_processes.keep_only(stream, say, hear, images, self.listener)
                os._exit(_guard(start, stream, self.listener, say, hear))
            finally:
                os._exit(1)
        for fd in (stream, say, hear):
            os.close(fd)
        return pid

    def stream(self) -> int:
        """Accept the newest waiting connection: a page stream, or a part's control line.  Raises OSError if none."""
        stream = -1
        while True:
            try:
                fd = syscalls.accept(self.listener)
            except BlockingIOError:
                break
            if stream >= 0:
                os.close(stream)  # of a move that was rolled back
            stream = fd
        if stream < 0:
            raise OSError(107, "no stream has connected to the pod")
        os.set_blocking(stream, True)
        return stream

    def is_ready(self) -> bool:
        """Read the status descriptor: True if criu is ready, False if it has ended."""
        said = os.read(self.status, 1)
        self._answers, self.status = self.status, -1
        return bool(said)

    def stop(self) -> None:
        """Kill the criu that serves pages, because the move is rolled back; the cgroup keeps the job frozen."""
        pid, self.pid = self.pid, 0
        if pid:
            os.kill(pid, 9)
            os.waitpid(pid, 0)
        self._close()

    def begin(self) -> bool:
        """After the restore, have the guardian duplicate the daemon's userfaultfds; False if it has ended."""
        try:
            os.write(self._words, b"g")
            self.fetching = os.read(self._answers, 1) == b"g"
        except OSError:
            self.fetching = False
        return self.fetching

    def failed(self) -> bool:
        """Return whether the guardian killed the job because its pages stopped coming."""
        os.set_blocking(self._answers, False)
        try:
            return os.read(self._answers, 1) == b"l"
        except BlockingIOError:
            return False

    def over(self) -> None:
        """Forget the page transfer, finished or abandoned, and close its descriptors."""
        self.fetching = False
        self.pid = 0
        self._close()

    def _close(self) -> None:
        for fd in (self.status, self._answers, self._words):
            if fd >= 0:
                os.close(fd)
        self.status = self._answers = self._words = -1


def _guard(start: Start, stream: int, listener: int, say: int, hear: int) -> int:
    """Run CRIU's page daemon and kill the job if it fails.  Return 0 if all memory has arrived, otherwise 1."""
    ready, theirs = os.pipe2(os.O_CLOEXEC)
    daemon = start({PAGES_FD: stream, STATUS_FD: theirs})
    if not os.read(ready, 1):
        return 1
    os.write(say, b"r")
    pidfd = os.pidfd_open(daemon)
    poll = select.poll()
    for fd in (pidfd, hear, listener):
        poll.register(fd, select.POLLIN)
    held: list[int] = []
    asked = False
    while True:
        events = [fd for fd, _ in poll.poll(_WATCH_MS)]
        held = _hold(daemon, pidfd, held)
        if pidfd in events:
            _, status = os.waitpid(daemon, 0)
            if status == 0:
                for fd in held:  # else a new page would wait for the daemon
                    os.close(fd)
                if not asked and os.read(hear, 1):  # a small job's memory can be here before PID 1 asks
                    os.write(say, b"g")
                return 0
            break
        if listener in events:
            break  # the stream was cut; its worker waits for the end of this connection, and keeps the stream open
        if hear in events:
            if not os.read(hear, 1):
                return 1
            asked = True
            os.write(say, b"g")
    os.write(say, b"l")
    _kill_all()
    return 1


def _hold(daemon: int, pidfd: int, held: list[int]) -> list[int]:
    """Duplicate the daemon's userfaultfds in place of `held`; keep `held` if none can be seen."""
    found: list[int] = []
    try:
        base = f"/proc/{daemon}/fd"
        for name in os.listdir(base):
            if "userfaultfd" in os.readlink(f"{base}/{name}"):
                found.append(syscalls.pidfd_getfd(pidfd, int(name)))
    except OSError:
        pass
    if not found:
        return held  # it is ending; a daemon that lives and waits for faults has at least one
    for fd in held:
        os.close(fd)
    return found


def _kill_all() -> None:
    """Kill every process in the pod except PID 1 and the caller, and wait until they are gone."""
    until = time.monotonic() + _DYING_S
    while time.monotonic() < until:
        try:
            os.kill(-1, 9)
        except ProcessLookupError:
            return
        if all(procfs.state(pid) in "ZX" for pid in procfs.pids() if pid not in (1, os.getpid())):
            return
        time.sleep(0.01)
