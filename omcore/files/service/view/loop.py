"""The view's scheduler.  Unlike asyncio's, it continues a waiter at once, so no recall overtakes an earlier answer."""

from __future__ import annotations

import contextlib
import errno
import heapq
import itertools
import os
import select
import time
import traceback
from collections import deque
from collections.abc import Callable, Coroutine, Generator, Iterable
from typing import Any

from omcore.files.service.process import in_thread


class Future[T]:
    """A result that comes later."""

    __slots__ = ("_callbacks", "_value", "awaited", "done", "error")
    _value: T

    def __init__(self) -> None:
        self.done = self.awaited = False
        self.error: Exception | None = None
        self._callbacks: list[Callable[[], object]] = []

    def __await__(self) -> Generator[Future[T], None, T]:
        if not self.done:
            self.awaited = True
            yield self
        return self.result()

    def result(self) -> T:
        """Return the value, or raise the error."""
        if self.error is not None:
            raise self.error
        return self._value

    def then(self, callback: Callable[[], object]) -> None:
        """Call something as soon as this is done."""
        if self.done:
            callback()
        else:
            self._callbacks.append(callback)

    def give(self, value: T) -> None:
        """Finish with a value."""
        self._value = value
        self._finish()

    def fail(self, error: Exception) -> None:
        """Finish with an error."""
        self.error = error
        self._finish()

    def _finish(self) -> None:
        self.done = True
        callbacks, self._callbacks = self._callbacks, []
        for callback in callbacks:
            guarded(callback)


def guarded(work: Callable[[], object]) -> None:
    """Do something that must not end the view, whose death would kill every job."""
    try:
        work()
    except Exception:
        traceback.print_exc()


def spawn[T](work: Coroutine[Any, Any, T]) -> Future[T]:
    """Run a coroutine until its first wait now, and the rest when it can continue.  A bug in it becomes EIO."""
    future: Future[T] = Future()

    def step() -> None:
        try:
            awaited = work.send(None)
        except StopIteration as end:
            future.give(end.value)
        except OSError as error:
            future.fail(error)
        except Exception:
            traceback.print_exc()
            future.fail(OSError(errno.EIO, "omview has a bug"))
        else:
            awaited.then(step)

    step()
    return future


async def finished(futures: Iterable[Future[Any]]) -> None:
    """Wait for all of these, whether they fail or not."""
    for future in list(futures):
        with contextlib.suppress(OSError):
            await future


class Loop:
    """Descriptors, timers, and work from other threads."""

    def __init__(self) -> None:
        self._poll = select.epoll()
        self._handlers: dict[int, Callable[[], object]] = {}
        self._timers: list[tuple[float, int, Callable[[], object]]] = []
        self._serials = itertools.count()
        self._posted: deque[Callable[[], object]] = deque()
        self._wake = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self.watch(self._wake, self._woken)
        self.stopped = False

    def watch(self, fd: int, handler: Callable[[], object], writing: bool = False) -> None:
        """Call `handler` whenever a descriptor can be read, or with `writing` also written."""
        events = select.EPOLLIN | (select.EPOLLOUT if writing else 0)
        (self._poll.modify if fd in self._handlers else self._poll.register)(fd, events)
        self._handlers[fd] = handler

    def unwatch(self, fd: int) -> None:
        """Stop watching a descriptor."""
        if self._handlers.pop(fd, None):
            self._poll.unregister(fd)

    def later(self, delay_s: float, work: Callable[[], object]) -> None:
        """Do something after a time."""
        heapq.heappush(self._timers, (time.monotonic() + delay_s, next(self._serials), work))

    def sleep(self, delay_s: float) -> Future[None]:
        """Return what is done after a time."""
        future: Future[None] = Future()
        self.later(delay_s, lambda: future.give(None))
        return future

    async def within(self, delay_s: float, futures: list[Future[Any]]) -> bool:
        """Wait for all of these until the time is up, and return whether they are done."""
        if not (all_done := spawn(finished(futures))).done:
            either = Future[None]()
            for event in (all_done, self.sleep(delay_s)):
                event.then(lambda: None if either.done else either.give(None))
            await either
        return all_done.done

    def post(self, work: Callable[[], object]) -> None:
        """From any thread: have the loop do something."""
        self._posted.append(work)
        os.eventfd_write(self._wake, 1)

    def blocking[T](self, work: Callable[[], T]) -> Future[T]:
        """Do something that may block in a thread."""
        future: Future[T] = Future()

        def run() -> None:
            try:
                value = work()
            except OSError as error:
                failure = error
                self.post(lambda: future.fail(failure))
            else:
                self.post(lambda: future.give(value))

        in_thread(run)
        return future

    def _woken(self) -> None:
        os.eventfd_read(self._wake)
        while self._posted:
            guarded(self._posted.popleft())

    def run(self) -> None:
        """Run until `stopped` is set."""
        while not self.stopped:
            for fd, _ in self._poll.poll(max(0.0, self._timers[0][0] - time.monotonic()) if self._timers else -1):
                if handler := self._handlers.get(fd):
                    guarded(handler)
            while self._timers and self._timers[0][0] <= time.monotonic():
                guarded(heapq.heappop(self._timers)[2])
