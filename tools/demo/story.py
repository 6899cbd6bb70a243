"""What happens in `make demo` while nobody presses a key: balancing levels the loads, and a list runs.

It runs on node1 of a lab with the demo's jobs, and only gives commands.  The balancers choose the moves.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from omcore.client import Client, SocketClient, connect
from omcore.types import ClusterView, Resources, replace
from omview.model.cluster import balance, running_moves
from omview.terminal.caller import make_spec

HOSTS = 3
OVERLOADED_S = 3.0  # time to see the problem
LIST_AFTER_S, BALANCING_S = 15.0, 60.0  # the longest waits for level loads
SETTLE_S = 10.0  # moves and starts add load for a moment, so level loads may part again
LEVEL_PERCENT = 85.0
SWEEP = tuple(
    f"for step in 1 2 3; do echo seed {seed} step $step on $(uname -n); sleep 0.{4 + seed % 6}; done"
    for seed in range(1, 121)
)


def is_level(view: ClusterView) -> bool:
    """Return whether the loads have met."""
    return (balance(view.nodes) or 0.0) >= LEVEL_PERCENT and not running_moves(view)


async def until_level(client: Client, most_s: float) -> None:
    """Wait until the loads have met, but at most this long."""
    with suppress(TimeoutError):
        async with asyncio.timeout(most_s):
            async for view in client.snapshots():
                if is_level(view):
                    return


async def set_balancing(client: Client, word: str) -> None:
    """Turn balancing on or off, once all nodes are known."""
    async for view in client.snapshots():
        if sum(node.age_s is not None for node in view.nodes) >= HOSTS:
            await asyncio.gather(*(client.set_node(str(node.number), ("balance", word)) for node in view.nodes))
            return


async def tell(client: SocketClient) -> None:
    """Give the story's commands."""
    await set_balancing(client, "on")
    await until_level(client, LIST_AFTER_S)
    spec = make_spec(("sweep.txt",), name="sweep", on="best", detach=True, tty=False)
    # The other jobs keep all cores busy, so tasks that asked for one would never start.
    await client.submit(replace(spec, queue=Resources(mem_bytes=16 << 20)), SWEEP, 0, 4)
    await asyncio.sleep(SETTLE_S)
    await until_level(client, BALANCING_S)
    await set_balancing(client, "off")  # it would undo the user's own moves


async def main() -> None:
    """Tell the story to the engine of this host."""
    await asyncio.sleep(OVERLOADED_S)
    async with await connect() as client:
        await tell(client)


if __name__ == "__main__":
    asyncio.run(main())
