"""The part `costs` of `make bench`: small steps that must stay cheap, measured in this process."""

from __future__ import annotations

import asyncio
import resource
import statistics
import subprocess
import time
from collections.abc import Callable

from omcore.cluster.transport.zmq_transport import ZmqTransport
from omcore.host.sensors import speed
from omcore.host.sensors.host import HostSensor
from omcore.keys.keys import generate_node_key
from omcore.keys.tokens import split_address
from omcore.preflight.findings import examine
from tests.support.pods.kit import count_output, home
from tools.bench.judge import Number

STRANGERS = 2000
OUTPUT_MIB = 100


def costs() -> list[Number]:
    """Measure them all."""
    sensor = HostSensor()

    def sample() -> None:
        sensor.tick()
        sensor.sample(time.monotonic())

    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as small:
        examined = _cpu_ms(lambda: examine(small.pid))
    speeds = [speed.measure() for _ in range(5)]
    spread = 100 * statistics.stdev(speeds) / statistics.mean(speeds)
    return [
        Number("a sample of the host", _cpu_ms(sample), None, "ms of CPU", "every second"),
        Number("examining a small program", examined, None, "ms of CPU", "before every move"),
        Number("measuring a core's speed", _cpu_ms(speed.measure, 3), None, "ms of CPU", "once"),
        Number("the same, spread of five", spread, 25.0, "%", "nodes are compared by it", noise=10.0),
        Number(f"{OUTPUT_MIB} MiB of a job's output", asyncio.run(_output_s()), None, "s", "through its shim"),
        *asyncio.run(_among_strangers()),
    ]


def _cpu_ms(step: Callable[[], object], times: int = 20) -> float:
    step()
    began = time.process_time()
    for _ in range(times):
        step()
    return 1000 * (time.process_time() - began) / times


async def _output_s() -> float:
    async with home() as here:
        began = time.monotonic()
        await count_output(await here.start(["head", "-c", str(OUTPUT_MIB << 20), "/dev/zero"]))
        return time.monotonic() - began


async def _among_strangers() -> list[Number]:
    """How soon a member is heard while strangers hold idle connections, and how soon those are dropped."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    server, keys = generate_node_key(), [generate_node_key() for _ in range(5)]
    there, members = ZmqTransport(server), [ZmqTransport(key) for key in keys]
    (address,) = await there.start(["127.0.0.1:0"])
    there.set_peers({key.id: [] for key in keys})
    strangers, took = [], []
    for _ in range(min(STRANGERS, (hard - 500) // 2) // 100):  # no more at once than the backlog takes
        strangers += await asyncio.gather(*(asyncio.open_connection(*split_address(address)) for _ in range(100)))
    last = time.monotonic()
    for member in members:
        await member.start([])
        member.set_peers({server.id: [address]})
        began = time.monotonic()
        member.send(server.id, b"hello")
        await there.receive()
        took.append(time.monotonic() - began)
    await asyncio.gather(*(reader.read() for reader, _ in strangers), return_exceptions=True)
    gone = time.monotonic() - last
    for _, writer in strangers:
        writer.close()
    for transport in (*members, there):
        await transport.close()
    return [
        Number(
            f"a member among {len(strangers)} strangers",
            1000 * statistics.median(took),
            None,
            "ms",
            "until it is heard",
        ),
        Number("until the strangers are dropped", gone, None, "s", ""),
    ]
