"""The processes of `test_transport_stalls.py`, whose transports have shorter timeouts.  An abort ends only them."""

import asyncio
import pickle
import subprocess
import sys

import zmq

from omcore.cluster.transport import curve_sockets, zmq_transport
from omcore.cluster.transport.zmq_transport import ZmqTransport
from omcore.keys.keys import generate_node_key

SHORTER = 100


async def echo(stall_s: str) -> None:
    """Print each packet that is a number.  After the packet "block", block the event loop until a line is typed."""
    key, member = pickle.load(sys.stdin.buffer)  # noqa: S301  # the test wrote it
    for option in curve_sockets._OPTIONS.keys() & {zmq.HEARTBEAT_IVL, zmq.HEARTBEAT_TIMEOUT, zmq.HEARTBEAT_TTL}:
        curve_sockets._OPTIONS[option] //= SHORTER
    zmq_transport.STALL_S = float(stall_s)
    transport = ZmqTransport(key)
    transport.set_peers({member: ()})
    print(*await transport.start(["127.0.0.1:0"]), flush=True)
    while True:
        data = (await transport.receive()).data
        if data.isdigit() or data == b"block":
            print(data.decode(), flush=True)
        if data == b"block":
            sys.stdin.buffer.readline()


async def unplug(traffic: str) -> None:
    """In a network namespace of its own: return once both ends have noticed that their connection is dead."""
    shorter = {zmq.TCP_KEEPALIVE_IDLE: 1, zmq.TCP_KEEPALIVE_INTVL: 1, zmq.TCP_MAXRT: 1000}
    curve_sockets._OPTIONS.update(
        {option: shorter[option] for option in shorter.keys() & curve_sockets._OPTIONS.keys()}
    )
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)  # noqa: ASYNC221
    keys = generate_node_key(), generate_node_key()
    caller, listener = map(ZmqTransport, keys)
    await caller.start()
    caller.set_peers({keys[1].id: await listener.start(["127.0.0.1:0"])})
    listener.set_peers({keys[0].id: ()})
    caller.send(keys[1].id, b"hello")
    await listener.receive()
    failed = asyncio.Event()
    caller.on_failed = lambda _: failed.set()
    assert listener.bounds().inbound == 1
    subprocess.run(["ip", "link", "set", "lo", "down"], check=True)  # noqa: ASYNC221
    if traffic == "busy":
        assert caller.send(keys[1].id, b"never acknowledged")
    await failed.wait()
    while listener.bounds().inbound:  # noqa: ASYNC110  # libzmq reports nothing of a listener's connections
        await asyncio.sleep(0.05)
    await caller.close()
    await listener.close()


if __name__ == "__main__":
    asyncio.run({"echo": echo, "unplug": unplug}[sys.argv[1]](sys.argv[2]))
