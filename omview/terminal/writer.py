"""Writing a job's output to a terminal or pipe that may be slow."""

from __future__ import annotations

import asyncio
import contextlib
import queue
import threading
import weakref
from collections.abc import Callable
from functools import partial
from typing import ClassVar

from omview.terminal.delivery import Delivery


class Writer(threading.Thread):
    """Writes one of a job's output streams in a thread, so that a paused pager does not block signal forwarding."""

    _all: ClassVar[weakref.WeakSet[Writer]] = weakref.WeakSet()

    def __init__(self, delivery: Delivery, done: Callable[[int, OSError | None], None]) -> None:
        super().__init__(daemon=True)
        self.delivery = delivery
        self._done = done
        self._loop = asyncio.get_running_loop()
        self._steps: queue.SimpleQueue[tuple[Callable[[], None], int] | None] = queue.SimpleQueue()
        self._broken: OSError | None = None
        self._ended = asyncio.Event()
        self._all.add(self)
        self.start()

    @classmethod
    async def pause_all(cls) -> None:
        """Wait until what is queued so far is written, and end all threads.  Later output waits for `resume_all`."""
        while running := [writer for writer in cls._all if not writer._ended.is_set()]:
            writer = running[0]
            if writer.delivery.steps:
                writer._steps.put((writer.delivery.steps.finish, 0))
            writer._steps.put(None)
            await writer._ended.wait()
            writer.join()

    @classmethod
    def resume_all(cls) -> None:
        """Continue in new threads."""
        for writer in list(cls._all):
            writer._ended.clear()
            threading.Thread(target=writer.run, daemon=True).start()

    def put(self, offset: int, data: bytes) -> None:
        """Queue output for the writer thread."""
        self._steps.put((partial(self.delivery.write, offset, data), len(data)))

    def rewind(self, offset: int) -> None:
        """Tell the writer thread that the job's output will be repeated from an earlier offset."""
        self._steps.put((partial(self.delivery.rewind, offset), 0))

    def plan(self, serial: int, steps: bytes) -> None:
        """Tell the writer thread where the job has sought in its file, before the output that follows that."""
        self._steps.put((partial(self.delivery.plan, serial, steps), 0))

    def has_reached(self, offset: int) -> bool:
        """Return whether the output to a file is written up to this offset, or never will be."""
        return self._broken is not None or self.delivery.steps is None or self.delivery.steps.reached >= offset

    def catch_up(self, shown: int) -> None:
        """Tell the writer thread that the job may have written the next output while no client was attached."""
        self._steps.put((partial(self.delivery.catch_up, shown), 0))

    def flush(self, within_s: float = 1.0) -> None:
        """Block until the queued output is written, unless its reader takes longer."""
        written = threading.Event()
        self._steps.put((written.set, 0))
        written.wait(within_s)

    async def finish(self) -> None:
        """Wait until all is delivered, and end the thread."""
        self._steps.put((self.delivery.finish, 0))
        self._steps.put(None)
        await self._ended.wait()

    def run(self) -> None:
        """Run the queued steps and report each to the event loop.  After an I/O error, later steps are skipped."""
        with contextlib.suppress(RuntimeError):  # the loop is closed
            while (item := self._steps.get()) is not None:
                step, size = item
                try:
                    if self._broken is None:
                        step()
                except OSError as error:
                    self._broken = error
                self._loop.call_soon_threadsafe(self._done, size, self._broken)
            self._loop.call_soon_threadsafe(self._ended.set)
