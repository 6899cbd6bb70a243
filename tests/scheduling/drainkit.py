"""Starts jobs on an engine, and drains it."""

from __future__ import annotations

from omcore.types import DrainView, JobId, Leaving
from tests.support.engines.kit import Engine, attached, spec

SLEEP = ("/bin/sleep", "1000")


async def started(engine: Engine, on: str = "") -> JobId:
    return await attached(engine.client.run(spec(*SLEEP, on=on, detach=True)))


async def drained(engine: Engine, node: str, what: str, deadline_s: float = 0.0) -> list[DrainView]:
    return [view async for view in engine.client.drain_node(node, what, deadline_s)]


def states(view: DrainView) -> dict[JobId, Leaving]:
    return {row.job: row.state for row in view.rows}


def owner(engine: Engine, job: JobId) -> str:
    return engine.node.cluster.name(engine.node.jobs.homes[job].runner)
