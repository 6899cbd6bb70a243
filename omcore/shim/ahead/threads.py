"""Short-lived threads for the shim, which does without the memory that `threading` takes."""

from __future__ import annotations

import _thread
import errno
from collections.abc import Callable


def run_all(works: list[Callable[[], None]]) -> None:
    """Run each function in its own thread and wait; raises the first error, or OSError if a thread cannot start."""
    errors: list[BaseException] = []

    def run(work: Callable[[], None], busy: _thread.LockType) -> None:
        try:
            work()
        except BaseException as error:  # raised again below
            errors.append(error)
        finally:
            busy.release()

    started = []
    for work in works:
        busy = _thread.allocate_lock()
        busy.acquire()
        try:
            _thread.start_new_thread(run, (work, busy))
        except RuntimeError:
            errors.append(BlockingIOError(errno.EAGAIN, "no thread can be started"))
            break
        started.append(busy)
    for busy in started:
        busy.acquire()
    if errors:
        raise errors[0]
