"""Keeps the event loop responsive when the file server with the engine's state or code hangs.

While `watching`, one thread does the loop's file work, in order, and the loop waits at most `WAIT_S` for it.  After
that, and until the server has answered, `bounded` work fails at once as on a full disk, and `deferred` work is queued.
Work that has timed out may still take effect, like a write whose sync has failed; so it must change only files.

In other threads, and if everything is on local disks, the work is simply called.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import functools
import os
import queue
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, wait
from typing import Any

from omcore.types.nodes import TICKET_EXPIRED

WAIT_S = 2.0
ASK_S = 5.0
MOST_DEFERRED = 20_000
EXPIRED, RENEW = TICKET_EXPIRED, "Run kinit on that node."
_NO_TICKET = (errno.EKEYEXPIRED, errno.EKEYREVOKED, errno.EKEYREJECTED, errno.ENOKEY)


class Stalled(OSError):
    """The file server does not answer."""

    def __init__(self) -> None:
        super().__init__(errno.ETIMEDOUT, "the file server does not answer")


class _Worker:
    def __init__(self, places: Sequence[str]) -> None:
        self.places = places
        self.queue: queue.SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None] = queue.SimpleQueue()
        self.last: Future[Any] = Future()
        self.last.set_result(None)
        self._probe = self.last
        self.expired = False  # as the latest probe found
        self.asked = 0.0
        self.began = 0.0  # when the thread last went from idle to busy
        threading.Thread(target=self._run, name="file server", daemon=True).start()

    @property
    def left_s(self) -> float:
        """How many more seconds the event loop may wait for the file server."""
        return WAIT_S if self.last.done() else max(0.0, self.began + WAIT_S - time.monotonic())

    def submit[T](self, work: Callable[[], T]) -> Future[T]:
        if self.last.done():
            self.began = time.monotonic()
        self.last = Future()
        self.queue.put((work, self.last))
        return self.last

    def ask(self) -> Future[Any]:
        """Probe the file server with an uncached call, unless a probe that has not begun is queued already."""
        if self._probe.running() or self._probe.done():
            self._probe, self.asked = self.submit(self._reach), time.monotonic()
        return self._probe

    def _reach(self) -> None:
        self.expired = any(map(lacks_ticket, self.places))

    def _run(self) -> None:
        for work, result in iter(self.queue.get, None):
            result.set_running_or_notify_cancel()
            try:
                result.set_result(work())
            except Exception as error:
                self.expired |= isinstance(error, OSError) and error.errno in _NO_TICKET
                result.set_exception(error)
            del work, result  # it may be a key


class _Local(threading.local):
    worker: _Worker | None = None


_local = _Local()


@contextlib.contextmanager
def watching(places: Sequence[str]) -> Iterator[None]:
    """Protect this thread from stalls of these directories' servers.  On exit, wait for deferred work."""
    if not places:
        yield
        return
    worker = _local.worker = _Worker(places)
    try:
        yield
    finally:
        _local.worker = None
        worker.queue.put(None)
        wait([worker.last])


def stalled() -> bool:
    """Return whether the file server's answer is overdue."""
    return _local.worker is not None and not _local.worker.left_s


def expired() -> bool:
    """Return whether the file server refuses this user for want of a Kerberos ticket."""
    return _local.worker is not None and _local.worker.expired


def hint(otherwise: str = "Is the disk full?") -> str:
    """Return the next step after a write to the engine's state has failed."""
    return f"The Kerberos ticket for the file server has expired. {RENEW}" if expired() else otherwise


def lacks_ticket(directory: str) -> bool:
    """Ask the server of one of this user's directories, with an uncached call, and test its answer; blocking."""
    try:
        os.statvfs(directory)
        os.close(os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC))
    except PermissionError:  # what NFS says once the ticket is gone altogether
        with open("/proc/self/mounts", "rb") as mounts:
            return b"sec=krb5" in mounts.read()
    except OSError as error:
        return error.errno in _NO_TICKET
    return False


def tick() -> None:
    """Probe the file server periodically, so that a stall is usually known before the loop needs a file."""
    if (worker := _local.worker) and time.monotonic() - worker.asked > ASK_S:
        worker.ask()


async def answers(within_s: float) -> None:
    """Wait for a fresh answer from the file server; raises `Stalled`."""
    until, pause = time.monotonic() + within_s, 0.001
    asked = _local.worker.ask() if _local.worker else None
    while asked is not None and (not asked.done() or stalled()):
        if time.monotonic() > until:
            raise Stalled
        await asyncio.sleep(pause := min(2 * pause, 0.5))


def bounded[**P, T](work: Callable[P, T]) -> Callable[P, T]:
    """Decorate a function so that it raises `Stalled` instead of blocking the event loop on a hung file server."""

    @functools.wraps(work)
    def call(*args: P.args, **kwargs: P.kwargs) -> T:
        if (worker := _local.worker) is None:
            return work(*args, **kwargs)
        if wait([worker.last], worker.left_s).done:
            result = worker.submit(lambda: work(*args, **kwargs))
            if wait([result], WAIT_S).done:
                return result.result()
        raise Stalled

    return call


def deferred[**P](work: Callable[P, object]) -> Callable[P, None]:
    """Decorate a function so that it is queued while the file server hangs.  Any error that it raises is then lost."""

    @functools.wraps(work)
    def call(*args: P.args, **kwargs: P.kwargs) -> None:
        if (worker := _local.worker) is None:
            work(*args, **kwargs)
        elif worker.queue.qsize() < MOST_DEFERRED:
            result = worker.submit(lambda: work(*args, **kwargs))
            if wait([result], worker.left_s).done:
                result.result()

    return call


@contextlib.contextmanager
def patiently() -> Iterator[None]:
    """Let a rare step block on the file server, because failing halfway would be worse.  It must not await."""
    worker, _local.worker = _local.worker, None
    try:
        wait([worker.last] if worker else [])
        yield
    finally:
        _local.worker = worker
