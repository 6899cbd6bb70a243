"""The ways in which a test waits for something of which no event tells it.

Each fails with AssertionError after `seconds`.  `complaint` says what was awaited, or is called then to say how
things stand.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterable, Callable, Iterator
from contextlib import contextmanager
from typing import Any

WAIT_S = 60.0  # for what takes a moment: only a test that fails waits so long
_SHORTEST_PAUSE_S, _LONGEST_PAUSE_S = 0.0005, 0.2
_LOOK_S = 0.005  # between two looks of an event loop at what is outside of this process

type Complaint = str | Callable[[], object]


def wait_for[T](condition: Callable[[], T], seconds: float = WAIT_S, complaint: Complaint = "") -> T:
    """Block until a condition gives a true value, and return that.

    The pauses grow with the wait: a short one ends at once, and a long one leaves the CPU to what is awaited.
    """
    began = time.monotonic()
    while not (result := condition()):
        waited_s = time.monotonic() - began
        if waited_s > seconds:
            raise _in_vain(seconds, complaint)
        time.sleep(min(_LONGEST_PAUSE_S, _SHORTEST_PAUSE_S + waited_s / 10))
    return result


async def until(condition: Callable[[], object], seconds: float = WAIT_S, complaint: Complaint = "") -> None:
    """Let the event loop run until a condition holds.

    The condition is tested whenever the loop has done its work, so no state of an engine in this process is missed.
    """
    loop = asyncio.get_running_loop()
    come: asyncio.Future[None] = loop.create_future()

    def look() -> None:
        try:
            if not come.done() and condition():
                come.set_result(None)
        except BaseException as error:
            come.set_exception(error)

    with _looking(loop, look):
        try:
            async with asyncio.timeout(seconds):
                await come
        except TimeoutError:
            raise _in_vain(seconds, complaint) from None


async def first_of[T](
    items: AsyncIterable[T],
    condition: Callable[[T], object],
    seconds: float = WAIT_S,
    describe: Callable[[T | None], object] = repr,
) -> T:
    """Return the first item of a stream for which a condition holds.  A failure describes the last item."""
    item = None
    try:
        async with asyncio.timeout(seconds):
            async for item in items:
                if condition(item):
                    return item
    except TimeoutError:
        raise _in_vain(seconds, str(describe(item))) from None
    raise AssertionError(f"the stream has ended: {describe(item)}")


def _in_vain(seconds: float, complaint: Complaint) -> AssertionError:
    state = complaint() if callable(complaint) else complaint
    return AssertionError(f"waited {seconds:g} s in vain" + (f": {state}" if state else ""))


@contextmanager
def _looking(loop: Any, look: Callable[[], None]) -> Iterator[None]:
    """Call `look` before each pause of the loop, and keep those pauses short."""
    selector = loop._selector  # there is no public way to hear of each round
    if not hasattr(selector, "looks"):
        selector.looks, select = [], selector.select

        def after_looks(timeout: float | None) -> object:
            began = time.monotonic()
            for one in tuple(selector.looks):
                one()
            if selector.looks:
                costly_pause_s = min(_LONGEST_PAUSE_S, 10 * (time.monotonic() - began))  # leaves the CPU to others
                pause_s = max(_LOOK_S, costly_pause_s)
                timeout = 0 if loop._ready else pause_s if timeout is None else min(timeout, pause_s)
            return select(timeout)

        selector.select = after_looks
    selector.looks.append(look)
    try:
        yield
    finally:
        selector.looks.remove(look)
