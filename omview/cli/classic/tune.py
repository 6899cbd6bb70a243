"""`tune`: moves a small and a large job between all pairs of nodes, and gives each balancer the measured costs."""

from __future__ import annotations

import asyncio
import contextlib
import getopt
import itertools
import os
import signal
from collections.abc import AsyncIterator

from omcore.client import SocketClient, connect
from omcore.errors import MigrationError, OmError, PeerUnreachable, Refused
from omcore.protocol import requests
from omcore.types import JobId, MoveResult, RunSpec
from omview.cli.classic.arguments import node_of, number
from omview.cli.classic.figures import is_up
from omview.cli.errors import complain

Way = tuple[int, int]

PROBE = 'held=$(head -c "$0" /dev/urandom | base64) && echo && read end'
"""The probe job: a script, since every node has a shell. Its memory is random, so compression cannot skew results."""


def tune(words: list[str]) -> int:
    """Measure move costs between the named nodes, or all that accept guests. Return 1 unless all costs were stored."""
    given, named = getopt.gnu_getopt(words, "m:")
    for ending in (signal.SIGTERM, signal.SIGHUP):  # kill the probe, as on ^C
        if signal.getsignal(ending) is not signal.SIG_IGN:
            signal.signal(ending, lambda *_: signal.raise_signal(signal.SIGINT))
    signal.signal(signal.SIGINT, signal.default_int_handler)
    return asyncio.run(_tune(named, number(dict(given).get("-m", "32"), "-m", 1, 1024)))


async def _tune(named: list[str], megabytes: int) -> int:
    async with await connect() as client:
        view = (await client.local()).view
        able = {node.number for node in view.nodes if is_up(node) and (node.can_guest or node.me)}
        nodes = {node_of(view, word).number for word in named} or able
        if len(nodes) == 1:
            nodes.add(view.number)
        if len(nodes) < 2:
            raise Refused("tune needs a second node that takes guests.", "omview nodes; omview add HOST")
        ways = [way for pair in itertools.combinations(sorted(nodes), 2) for way in (pair, pair[::-1])]
        print(f"Moving two test jobs along {len(ways)} ways. The cluster should be idle.", flush=True)
        # The large probe goes first, because it can absorb the one-time cost of the first move to a node.
        large = await _travel(client, view.number, ways, megabytes)
        small = await _travel(client, view.number, list(large), 0)
        kept = [await _keep(client, way, *price(small[way], large[way])) for way in small]
    return 0 if sum(kept) == len(ways) else 1


def price(small: MoveResult, large: MoveResult) -> tuple[float, float]:
    """Return a move's fixed cost in seconds and its rate in bytes per second. The rate is capped against noise."""
    copy_s = max(large.total_s - small.total_s, large.total_s / 10)
    return min(small.total_s, large.total_s), max(large.bytes - small.bytes, 1 << 20) / copy_s


async def _keep(client: SocketClient, way: Way, fixed_s: float, rate_bps: float) -> bool:
    print(f"{way[0]} -> {way[1]}  {fixed_s:.3f} s  {rate_bps / 1e6:.1f} MB/s", flush=True)
    value = f"{way[1]}:{fixed_s:.3f}:{rate_bps / 1e6:.3f}"
    try:
        await client.set_node(str(way[0]), ("price", value))
    except OmError as error:
        complain(f"That price is not kept: {error.text}", f"as root there: omview node {way[0]} price {value}")
        return False
    await asyncio.sleep(0.1)  # a node accepts ten requests per second
    return True


async def _travel(client: SocketClient, at: int, ways: list[Way], megabytes: int) -> dict[Way, MoveResult]:
    """Move a probe job along each route. Routes that fail are reported and omitted from the result."""
    found = {}
    async with _probe(client, megabytes) as job:
        for way in ways:
            try:
                for node in way[1:] if at == way[0] else way:
                    result = await client.migrate(job, str(node))
                    if not result.ok:
                        raise Refused(result.error, result.hint, code=result.code)
                    at = node
                found[way] = result
            except (MigrationError, PeerUnreachable) as error:
                complain(f"{way[0]} -> {way[1]} is not measured: {error.text}", error.hint)
    return found


@contextlib.asynccontextmanager
async def _probe(client: SocketClient, megabytes: int) -> AsyncIterator[JobId]:
    command = ("/bin/sh", "-c", PROBE, str((megabytes << 20) * 3 // 4))
    path = f"PATH={os.environ.get('PATH', os.defpath)}"
    stream = client.run(RunSpec(command, "/", (path,), f"tune-{os.getpid()}-{megabytes}", wishes=("max-moves", "0")))
    job = (await anext(stream)).job
    try:
        async for item in stream:
            if isinstance(item, requests.Output):
                break
        stream.cancel()
        yield job
    finally:
        with contextlib.suppress(OmError):  # it has ended
            await client.signal(job, signal.SIGKILL)
