"""Shares a system engine's event loop and threads fairly among its users.

All work for a user is timed.  Once a user is over their share, further work waits in their own queue, and the
loop is free for the others meanwhile.  A busy user also waits while the job of a less busy one moves.
"""

from __future__ import annotations

import asyncio
import math
import os
import time
import types
from collections import defaultdict, deque
from collections.abc import AsyncIterator, Callable, Coroutine, Generator, Hashable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from contextvars import Context
from typing import Any

from omcore.runtime.threads import Threads
from omcore.runtime.user_shares import Bucket, asking, working_for
from omcore.users.rules import ROOT

SHARE = 0.25
"""One user's fraction of the engine's time.  It is low because the loop's overhead is not timed."""
ALONE, ALONE_AFTER_S = 3, 2.0
"""A user's share grows by this factor once the engine has worked for nobody else for this long."""
BURST_S = 0.25
BUSY, LATELY_S = 0.1, 5.0
"""A user counts as busy above this fraction of the engine's time, averaged over this many seconds."""
COSTLY_S = 0.1
"""What a new pod or a freeze counts towards being busy: other processes do that work, and are not timed."""
WAY_S, BETWEEN_S = 1.0, 0.05
"""The longest that a busy user waits for the moves of others, and the least time between two such waits."""
COSTLY_AT_ONCE = max(1, (os.cpu_count() or 1) // 2)
TIDY_S = 5.0
USER_THREADS = 8
LASTING_THREADS, COMMON_THREADS = 8, 2048
"""Thread limits for work on jobs, which may block on a stopped step or a file server.  Only lasting ones are reused."""


class CpuShare:
    """One user's share of the engine's CPU time."""

    def __init__(self, is_alone: Callable[[object], bool]) -> None:
        self._is_alone = is_alone
        self._spent = Bucket(BURST_S, SHARE)
        self.waiting: deque[Callable[[], object]] = deque()
        self._timer: asyncio.TimerHandle | None = None
        self.threads = Threads(USER_THREADS)
        self.costly = asyncio.Semaphore(COSTLY_AT_ONCE)
        self._used = 0.0, 0.0  # the part of the engine's time, and when that was
        self._moves: set[Hashable] = set()  # of others, that this user waits for
        self._held_until = -math.inf

    @property
    def over(self) -> bool:
        """Whether the user has used up their CPU share.  A pause for another user's move does not count."""
        return bool(self._debt_s() or (self.waiting and not self._held_s()))

    def use(self, seconds: float = 0.0) -> float:
        """Charge CPU seconds to the user, and return the fraction of the engine's time that they have used lately."""
        now, (part, then) = time.monotonic(), self._used
        self._used = part * math.exp((then - now) / LATELY_S) + seconds / LATELY_S, now
        return self._used[0]

    def hold(self, move: Hashable) -> None:
        """Pause this user's work in favour of another user's move, until `release` or for `WAY_S` at most."""
        if (now := time.monotonic()) >= self._held_until + BETWEEN_S:
            self._held_until, self._moves = now + WAY_S, set()
        self._moves.add(move)

    def release(self, move: Hashable) -> None:
        """Resume the user's work, if this was the last move that it waited for."""
        self._moves.discard(move)
        if self._held_s() and not self._moves:
            self._held_until = time.monotonic()
            if self._timer:
                self._timer.cancel()
                self._timer = None
            self._plan()

    async def turn(self) -> None:
        """Wait until the user is within their CPU share and their earlier queued work has run."""
        come = asyncio.Event()
        self.do(come.set)
        await come.wait()

    def _held_s(self) -> float:
        return max(0.0, self._held_until - time.monotonic())

    def _wait_s(self) -> float:
        return max(self._debt_s(), self._held_s())

    def _debt_s(self) -> float:
        return self._spent.take(time.monotonic(), 0)

    @contextmanager
    def timed(self, times: float = 1.0) -> Iterator[None]:
        """Charge the user for the CPU time of a block that does not await, multiplied by `times`."""
        began = time.thread_time()
        try:
            yield
        finally:
            self.charge(times * (time.thread_time() - began))

    def charge(self, seconds: float) -> None:
        """Count CPU time against the user's share."""
        self.use(seconds)
        self._spent.take(time.monotonic(), seconds / (ALONE if self._is_alone(self) else 1))

    def do(self, work: Callable[[], object]) -> None:
        """Call `work` now if the user is within their CPU share; otherwise queue it until they are."""
        if not (self.waiting or self._wait_s()):
            with self.timed():
                work()
            return
        self.waiting.append(work)
        self._plan()

    def _plan(self) -> None:
        if self.waiting and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(self._wait_s(), self._next, context=Context())

    def _next(self) -> None:
        """Run one queued item per loop iteration, so that what it wakes is timed before the next one."""
        self._timer = None
        try:
            if not self._wait_s():
                with self.timed():
                    self.waiting.popleft()()
        finally:
            self._plan()

    @types.coroutine
    def run[T](self, work: Coroutine[Any, Any, T]) -> Generator[Any, None, T]:
        """Await a coroutine, throttling each step to the user's CPU share, except under `working_for(None)`."""
        thrown: BaseException | None = None
        while True:
            if thrown is None and asking.get() and (self.waiting or self._wait_s()):
                try:
                    yield from self.turn().__await__()
                except (asyncio.CancelledError, GeneratorExit) as error:
                    thrown = error
            try:
                with self.timed():
                    awaited = work.send(None) if thrown is None else work.throw(thrown)
            except StopIteration as end:
                result: T = end.value
                return result
            try:
                thrown = None
                yield awaited
            except BaseException as error:  # it is the coroutine's to handle
                thrown = error


class CpuShares(ThreadPoolExecutor):
    """The CPU shares of all users.  As the loop's executor, it gives each user's requests separate threads."""

    def __init__(self, divided: bool) -> None:
        super().__init__(1)  # asyncio insists on this class; its own thread is never started
        self._lasting = Threads(LASTING_THREADS)
        self._tidied = 0.0
        self._passing: set[Future[Any]] = set()
        self._divided = divided
        self._shares: dict[int, CpuShare] = defaultdict(lambda: CpuShare(self._worked_for))
        self._last: tuple[object, float] = None, 0.0  # for whom the engine has worked, and since when
        asyncio.get_running_loop().set_default_executor(self)

    def _worked_for(self, share: object) -> bool:
        """Record whom the engine is working for; return True if that user has been the only one for a while."""
        if self._last[0] is not share:
            self._last = share, time.monotonic()
        return time.monotonic() - self._last[1] > ALONE_AFTER_S

    def of(self, user: int | None) -> CpuShare | None:
        """Return a user's CPU share; None if they are not limited."""
        return self._shares[user] if self._divided and user is not None and user != ROOT else None

    async def run[T](self, user: int | None, work: Coroutine[Any, Any, T]) -> T:
        """Await a coroutine within a user's share."""
        self._worked_for(share := self.of(user))
        with working_for(user):
            return await (share.run(work) if share else work)

    @asynccontextmanager
    async def costly(self, user: int | None, most_s: float) -> AsyncIterator[None]:
        """Wait for a user's turn to start work that keeps a core busy outside the loop.

        After `most_s` it starts in any case, because another node may be about to give up on it.
        """
        async with AsyncExitStack() as place:
            if share := self.of(user):
                with suppress(TimeoutError):
                    async with asyncio.timeout(most_s):
                        await place.enter_async_context(share.costly)
                        await share.turn()
                share.use(COSTLY_S)
            yield

    def make_way(self, user: int | None, move: Hashable) -> None:
        """Pause the work of users who are busier than this one, until `moved` is called."""
        least = max(BUSY, own.use() if (own := self.of(user)) else 0.0)
        for share in self._shares.values():
            if share is not own and share.use() > least:
                share.hold(move)

    def moved(self, move: Hashable) -> None:
        """Resume the work of users who were paused for this move."""
        for share in self._shares.values():
            share.release(move)

    def submit[T](self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        if (user := asking.get()) and (share := self.of(user[0])):
            return share.threads.submit(share.timed()(fn), *args, **kwargs)
        if not self._lasting.full or len(self._passing) >= COMMON_THREADS:
            return self._lasting.submit(fn, *args, **kwargs)
        once = ThreadPoolExecutor(1)
        self._passing.add(work := once.submit(fn, *args, **kwargs))
        once.shutdown(wait=False)
        work.add_done_callback(self._passing.discard)
        return work

    def tick(self, now: float) -> None:
        """End idle threads periodically, so that past users do not keep any."""
        if now - self._tidied >= TIDY_S:
            self._tidied = now
            for threads in (self._lasting, *(share.threads for share in self._shares.values())):
                threads.end_if_idle()

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        self._lasting.end(wait)
