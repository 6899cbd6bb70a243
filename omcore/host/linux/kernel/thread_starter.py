"""Starts threads in a process that has made a time namespace for its children.

Before Linux 6.2 the thread that has done so cannot start any.  But namespaces belong to threads, so one that was
started earlier still can.
"""

from __future__ import annotations

import _thread
import os
from collections.abc import Callable

from omcore.host.linux import kernel

_NEEDED_BEFORE = (6, 2)


class _Starter:
    """A thread that does nothing but start others."""

    def __init__(self) -> None:
        self._asked, self._answered, self._turn = (_thread.allocate_lock() for _ in range(3))
        self._asked.acquire()
        self._answered.acquire()
        self._work: Callable[[], None] = lambda: None
        self._error: RuntimeError | None = None
        _thread.start_new_thread(self._serve, ())

    def start(self, work: Callable[[], None]) -> None:
        with self._turn:
            self._work, self._error = work, None
            self._asked.release()
            self._answered.acquire()
            if self._error:
                raise self._error

    def _serve(self) -> None:
        while self._asked.acquire():
            try:
                _thread.start_new_thread(self._work, ())
            except RuntimeError as error:
                self._error = error
            self._answered.release()


_starters: dict[int, _Starter] = {}  # by PID: a fork has none, and needs none


def prepare() -> None:
    """Call this before making a time namespace; raises OSError."""
    if kernel.VERSION < _NEEDED_BEFORE and os.getpid() not in _starters:
        try:
            _starters[os.getpid()] = _Starter()
        except RuntimeError as error:
            raise OSError(11, f"the pod cannot start a thread: {error}") from error


def start(work: Callable[[], None]) -> None:
    """Run `work` in a new thread; raises RuntimeError at a limit of tasks."""
    if starter := _starters.get(os.getpid()):
        starter.start(work)
    else:
        _thread.start_new_thread(work, ())
