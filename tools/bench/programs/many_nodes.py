"""The app on invented nodes whose loads all change each second: what it costs itself, without an engine.

usage: python -m tools.bench.programs.many_nodes [NODES]; make bench measures it with 300.
"""

from __future__ import annotations

import asyncio
import random
import sys
from collections.abc import AsyncIterator

from omcore.common import startup
from omcore.types import ClusterView, NodeView, replace
from omview.app import OmView
from tests.support import demo


class Feed(demo.DemoClient):
    """Sends a view each second, like an engine."""

    def __init__(self, nodes: int) -> None:
        four = demo.view().nodes
        many = (replace(four[n % 4], number=n + 1, name=f"n{n + 1}", me=n == 0) for n in range(nodes))
        super().__init__(demo.view(nodes=tuple(many)))

    async def snapshots(self) -> AsyncIterator[ClusterView]:
        """The nodes, each with a new load."""
        while True:
            self.shown = replace(self.shown, nodes=tuple(map(_changed, self.shown.nodes)), serial=self.shown.serial + 1)
            yield self.shown
            await asyncio.sleep(1)


def _changed(node: NodeView) -> NodeView:
    load, cpu = random.uniform(0, 3), random.uniform(0, 100)
    return replace(node, sample=replace(node.sample, load=load, load_own=load, cpu_percent=cpu))


def main() -> None:
    """The command line."""
    app = OmView(Feed(int(sys.argv[1]) if len(sys.argv) > 1 else 300))
    startup.loading()
    startup.loaded()
    app.run()


if __name__ == "__main__":
    main()
