"""What balancing itself costs a node: a real engine with real jobs that knows 300 nodes, its balancer timed."""

from __future__ import annotations

import asyncio
import os
import shutil
import tempfile
import time
from pathlib import Path

from omcore.client import connect
from omcore.common.paths import SHARED_MEMORY, Paths
from omcore.config import Config
from omcore.engine.node.node import Node
from omcore.types import LoadSample, NodeId, NodeInfo, NodeState, RunSpec
from tools.bench.judge import Number

NODES, JOBS = 300, 16
SECONDS = 20
MOST = 0.2  # percent of a core


def own_cost() -> Number:
    """Percent of a core that measuring, looking at all nodes and deciding take, once a second."""
    root = Path(tempfile.mkdtemp(prefix="omcost", dir=SHARED_MEMORY))
    try:
        spent_s = asyncio.run(_balance(root))
    finally:
        shutil.rmtree(root)
    why = f"{JOBS} jobs, {NODES} nodes known"
    return Number("the balancer's own cost", 100 * spent_s / SECONDS, MOST, "% of a core", why, noise=0.02)


async def _balance(root: Path) -> float:
    places = Paths(root / "state", root / "run", root / "config.toml", root / "data", root / "images")
    node = Node(places, Config(name="cost", listen=("127.0.0.1",), port=0, balance=True), "user")
    await node.start()
    client = await connect(places.socket)
    try:
        for _ in range(JOBS):
            spec = RunSpec(("/bin/sleep", "1000"), "/", (f"PATH={os.environ['PATH']}",), detach=True)
            await anext(client.run(spec))
        _know(node)
        return await _timed(node)
    finally:
        await client.close()
        await asyncio.gather(*(pod.retire() for copy in node.jobs.copies.values() for pod in copy.pods.values()))
        await node.close()


def _know(node: Node) -> None:
    """Others as the board would show them, all as idle as this one: what is decided each second is to do nothing."""
    me = node.info.number
    for number in range(me + 1, me + NODES):
        key = NodeId(f"{number:064x}")
        node.cluster.numbers[number] = key
        node.cluster.infos[key] = NodeInfo(key, number, f"n{number}", criu=(4, 2), serial=1)
    sample = LoadSample(cores=8.0, mem_total_bytes=1 << 34, mem_used_bytes=1 << 32)
    view = tuple((number, NodeState.UP, sample, 1.0) for number in node.cluster.numbers)
    node.gossip.view = lambda now: view  # type: ignore[method-assign]  # nobody is there to tell it


async def _timed(node: Node) -> float:
    """CPU seconds of that many rounds."""
    spent: list[float] = []
    tick, over = node.balancer.tick, asyncio.Event()

    def timed(now: float) -> None:
        began = time.thread_time()
        tick(now)
        spent.append(time.thread_time() - began)
        if len(spent) == SECONDS:
            over.set()

    node.balancer.tick = timed  # type: ignore[method-assign]  # the engine calls it once a second
    await over.wait()
    return sum(spent[:SECONDS])
