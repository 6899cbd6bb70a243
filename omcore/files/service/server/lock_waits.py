"""Waits for busy locks in the kernel, as home's own programs do.  Whoever only tries now and then never gets a turn.

A wait has a thread, and lasts only a moment, so that the node can pass a signal on to its job.
"""

from __future__ import annotations

import contextlib
import signal
import threading
import time
from collections.abc import Callable

from omcore.files.service.process import in_thread
from omcore.files.service.wire import LOCK_WAIT_S

_MOST_WAITS = 256
_ALARM = signal.SIGUSR1


class LockWaits:
    """The waits of all lanes.  Create it in the main thread."""

    def __init__(self) -> None:
        signal.signal(_ALARM, lambda *_: None)
        self._room = threading.Semaphore(_MOST_WAITS)
        self._threads: set[int] = set()
        self._changed = threading.Condition()
        in_thread(self._interrupt)

    def begin(self, take: Callable[[], None], then: Callable[[], object]) -> bool:
        """Call `take`, which a signal must end with InterruptedError, and afterwards `then`; False without room."""
        if has_room := self._room.acquire(blocking=False):
            in_thread(self._wait, take, then)
        return has_room

    def _wait(self, take: Callable[[], None], then: Callable[[], object]) -> None:
        until = time.monotonic() + LOCK_WAIT_S
        with self._changed:
            self._threads.add(threading.get_ident())
            self._changed.notify()
        with contextlib.suppress(OSError):  # the next try meets that error too
            while time.monotonic() < until:
                with contextlib.suppress(InterruptedError):
                    take()
                    break
        with self._changed:
            self._threads.remove(threading.get_ident())
        self._room.release()
        then()

    def _interrupt(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._threads)
            time.sleep(LOCK_WAIT_S)
            with self._changed:
                for thread in self._threads:
                    signal.pthread_kill(thread, _ALARM)
