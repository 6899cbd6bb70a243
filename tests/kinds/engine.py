"""One engine as a process of its own, and outside programs for the jobs to talk to; started by `pair.py`.

    python -m tests.kinds.engine ROOT NAME ADDRESS

Says "ready HOST:PORT" (of a TCP server that echoes) and ends, with all its pods, when its standard input does.
"""

from __future__ import annotations

import asyncio
import mmap
import sys
from pathlib import Path

from omcore.common.paths import Paths
from omcore.config import Config
from omcore.engine.node.node import Node


async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Send back what comes."""
    while data := await reader.read(4096):
        writer.write(data)
    writer.close()


def mapped(path: Path) -> mmap.mmap:
    """A mapping of a file that others map, too."""
    path.write_bytes(bytes(4096))
    with open(path, "r+b") as file:
        return mmap.mmap(file.fileno(), 0)


async def serve(root: Path, name: str, address: str) -> None:
    """Be an engine until nobody wants it."""
    home = root / name
    home.mkdir(mode=0o700)
    places = Paths(home / "state", home / "run", home / "config.toml", home / "data", home / "images")
    node = Node(places, Config(name=name, listen=(address,), port=0, share="work"), "user")
    await node.start()
    outside = []
    server = await asyncio.start_server(echo, address, 0)
    if name == "ash":
        await asyncio.start_unix_server(echo, root / "server")
        outside.append(mapped(root / "shared"))
    host, port = server.sockets[0].getsockname()[:2]
    print(f"ready {host}:{port}", flush=True)
    await asyncio.to_thread(sys.stdin.read)
    pods = [pod for copy in node.jobs.copies.values() for pod in copy.pods.values()]
    await asyncio.gather(*(pod.retire() for pod in pods))  # nobody would find them again
    await node.close()


if __name__ == "__main__":
    asyncio.run(serve(Path(sys.argv[1]), sys.argv[2], sys.argv[3]))
