"""Engines that balance, and a job that keeps one busy."""

from __future__ import annotations

from omcore.decisions.load import OF_LAST
from omcore.types import LoadSample, replace
from tests.support.engines.kit import Engine
from tests.support.waiting import until

BUSY = ("/bin/sh", "-c", "while :; do :; done")


class Level:
    """A host sensor that tells of a load of our choice; all the rest is the real one's."""

    def __init__(self, engine: Engine, load: float) -> None:
        self._real = engine.node.host
        self.load = self.raw_load = load
        self.was_asked = False

    def sample(self, now: float, own: list[int], guests: list[int]) -> LoadSample:
        self.was_asked = True
        return replace(self._real.sample(now, own, guests), load=self.load, cores=1.0)

    def memory_wait(self) -> None:
        return None

    def swap_free(self) -> int:
        return 0

    def __getattr__(self, name):
        return getattr(self._real, name)


async def told(engine: Engine, load: float) -> None:
    """Let an engine measure this, as if it had for long; what it measured of the busy machine is forgotten."""
    level = Level(engine, load)
    engine.node.host = engine.node.jobs.jobs.host = level  # type: ignore[assignment]
    # The real sensor may tell of the same load, with other cores.
    await until(lambda: level.was_asked)
    engine.node.balancer._balancer.filters.export = load
    engine.node.balancer._balancer.others.samples.extend([load] * OF_LAST)


async def balanced(engine: Engine, load: float) -> None:
    await told(engine, load)
    assert "balance" in await engine.client.set_node(str(engine.node.info.number), ("balance", "on"))
