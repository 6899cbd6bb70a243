"""Queued foreground jobs.  They are not stored, because they end with their `omview run` command."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Coroutine
from typing import Any

from omcore.errors import CommandNotExecutable, CommandNotFound, OmError, Refused
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.start import Granted
from omcore.protocol import requests
from omcore.runtime.control_socket import Channel
from omcore.scheduling.queue.queued import Queued, QueueServices
from omcore.scheduling.queue.store import Settings, Start
from omcore.types import JobId, NodeId, replace

TELL_S = 1.0


class Foreground(Queued):
    """A queued job whose `omview run` command waits for it to start."""

    def __init__(self, shared: QueueServices, settings: Settings, how: Start) -> None:
        super().__init__(shared, settings, {"waiting": 1})
        self._how = how
        self._result: asyncio.Future[HomeJob | Exception | None] = asyncio.get_running_loop().create_future()

    async def started(self, line: Channel, remark: str) -> HomeJob | None:
        """Wait until the queued job starts and return it, or None if it was cancelled first.  Raises `OmError`."""
        listening = asyncio.create_task(self._listen(line))
        try:
            await line.send(requests.Waiting(remark))
            told = -1  # the numbers change constantly, so report again only after a failed start
            while not (await asyncio.wait({self._result}, timeout=TELL_S))[0]:
                if told < len(self.failures) and (why := self.why()):
                    told = len(self.failures)
                    await line.send(requests.Waiting(f"{self.name}{why.removeprefix('it')}"))
        except BaseException:
            await self.cancel(signal.SIGHUP)
            raise
        finally:
            listening.cancel()
            self._shared.remove(self.settings.id)
        if isinstance(result := self._result.result(), Exception):
            raise result
        if result is None:
            why = self.why().removeprefix("it") or " was cancelled before it started"
            await line.send(requests.JobEnded(-self.settings.cancelled, self.name + why))
        return result

    async def _listen(self, line: Channel) -> None:
        while True:
            if isinstance(said := await line.receive(), requests.SendSignal) and 1 <= said.signum <= 64:
                await self.cancel(said.signum)

    async def cancel(self, signum: int) -> None:
        await super().cancel(signum)
        self._finish(self._result.result() if self._result.done() else None)

    def start(self, job: JobId, node: NodeId) -> Coroutine[Any, Any, None]:
        self._starting = 1
        return self._start(Granted(job, node, self.settings.wishes))

    async def _start(self, granted: Granted) -> None:
        how, starter = self._how, self._shared.starter
        spec = replace(how.spec, name=self.name)
        try:
            if not self.settings.cancelled:
                self._finish(await starter.run(spec, self.settings.actor, how.gid, how.caller, granted))
        except OmError as error:
            final = isinstance(error, CommandNotFound | CommandNotExecutable) or granted.job in self._shared.jobs.homes
            if not final and (isinstance(error, Refused) or self._shared.dispatcher.has_another(self, granted.node)):
                raise
            self._finish(error)
        except Exception as error:  # a bug, which each further try would meet again; the request reports it
            self._finish(error)
        finally:
            self._starting = 0

    def _finish(self, result: HomeJob | Exception | None) -> None:
        self.counts.clear()
        self._shared.changed(self)
        if self.settings.cancelled and isinstance(result, HomeJob):
            result.signal(self.settings.cancelled)
        if not self._result.done():
            self._result.set_result(result)
