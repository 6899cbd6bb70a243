"""Engines that the tests of one file use in turn, because a move between new engines costs three times as much.

In a file that is marked `shares_engines`, the fixtures `ash`, `birch` and `cedar` come from here.  A test that uses
`monkeypatch` gets new engines.  No test gets those of one that has patched or restarted them, or has failed.
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
import tempfile
from pathlib import Path

from omcore.common.paths import SHARED_MEMORY
from omcore.engine.node.node import Node
from omcore.errors import OmError
from tests.support.engines.kit import ADDRESSES, Engine, remove_engines
from tests.support.waiting import until


class SharedEngines:
    """The engines of one test file."""

    def __init__(self) -> None:
        self._engines: dict[str, Engine] = {}
        self._nodes: list[Node] = []  # a restart replaces an engine's node
        self._root: Path | None = None

    async def lend(self, names: list[str]) -> dict[str, Engine]:
        """Return engines of these names.  A further one would be in their cluster, so other names get new engines."""
        if list(self._engines) != names:
            await self.end()
            self._root = Path(tempfile.mkdtemp(prefix="omtwo", dir=SHARED_MEMORY))
            for name in names:
                self._engines[name] = await Engine.start(self._root, name, ADDRESSES[name])
            self._nodes = [engine.node for engine in self._engines.values()]
        return self._engines

    async def take_back(self) -> None:
        """Kill the jobs that the test has left running, and check that nothing of them remains."""
        engines = list(self._engines.values())
        if [engine.node for engine in engines if not engine.closed] != self._nodes:
            await self.end()
            return
        try:
            await asyncio.gather(*(_kill_jobs(engine) for engine in engines))
            with contextlib.suppress(AssertionError):  # the next line says what is left
                await until(lambda: not any(map(left_on, engines)))
            assert [left for engine in engines for left in left_on(engine)] == []
        except BaseException:
            await self.end()
            raise
        for engine in engines:
            _forget_jobs(engine)

    async def end(self) -> None:
        while self._engines:
            await self._engines.popitem()[1].end()
        if self._root:
            remove_engines(self._root)
            self._root = None


def left_on(engine: Engine) -> list[str]:
    """The jobs, moves and reservations that an engine still has."""
    jobs = engine.node.jobs
    kinds = {
        "job": [job for job, home in jobs.homes.items() if not home.ended.is_set()],
        "pod": [job for job, copy in jobs.copies.items() if copy.pods],
        "move": [job for job, home in jobs.homes.items() if home.moving or jobs.migrator.running(job)],
        "reservation": [
            *jobs.jobs.admission.moving(),
            *jobs.reservations.claims(),
            *jobs.reservations.admission.grants,
        ],
    }
    return [f"{engine.config.name} has the {kind} of {job}" for kind, found in kinds.items() for job in found]


async def _kill_jobs(engine: Engine) -> None:
    for home in list(engine.node.jobs.homes.values()):
        if not home.ended.is_set():
            with contextlib.suppress(OmError):  # it has ended meanwhile, as a part does with its job
                await engine.client.signal(home.id, signal.SIGKILL)


def _forget_jobs(engine: Engine) -> None:
    """Tests count an engine's jobs and moves, also those that have ended."""
    jobs = engine.node.jobs
    for home in list(jobs.homes.values()):
        jobs.jobs.forget_home(home)
    jobs.migrator._tracks.ended.clear()
