"""A large job, and its lazy move between two pods."""

from __future__ import annotations

import asyncio
import os

from omcore.host.linux import freezer
from omcore.pods.control.pod import Pod
from omcore.transfer.stream import ImageReceiver, ImageSender, new_ticket
from omcore.types import JobId
from tests.support.pods.kit import Home, Job

BIG = """
import mmap, os, sys
pages = int(sys.argv[1]) * 256
memory = mmap.mmap(-1, pages * 4096, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
for number in range(pages):
    memory[number * 4096 : number * 4096 + 4] = number.to_bytes(4, "big")
    memory[number * 4096 + 4092 : number * 4096 + 4096] = number.to_bytes(4, "big")
print("up", flush=True)
for line in sys.stdin:
    wrong = 0
    for number in range(0, pages, int(line)):
        wrong += memory[number * 4096 + 4092 : number * 4096 + 4096] != number.to_bytes(4, "big")
    print("wrong", wrong, flush=True)
"""


class Lazily:
    """A job that was restored, and goes on, while its memory is at the pod it came from."""

    def __init__(self, here: Home, job: Job, source: Pod, dest: Pod) -> None:
        self.here, self.job, self.source, self.dest = here, job, source, dest


async def move(here: Home, job: Job, cable: Cable | None = None) -> Lazily:
    """Move it; over a cable nothing flows any more from the moment of its resume."""
    source, dest = job.pod, await here.pod(job.sink)
    images, there = here.images(), here.images()
    name = JobId(os.urandom(16).hex())
    ticket = new_ticket()
    receiver = ImageReceiver(there, ticket, 1 << 30, pages=dest.directory)
    port = await receiver.start()
    if cable:
        port = await cable.open(port)
    sender = ImageSender(images, f"127.0.0.1:{port}", ticket, pages=source.directory)
    await sender.start()
    cgroup = await asyncio.to_thread(freezer.freeze, source.shim_pid, source.root_pid, name)
    report = await source.dump(images, 30, freezer=str(cgroup))
    await asyncio.to_thread(freezer.hold, cgroup)
    assert report.image_bytes < 16 << 20
    await receiver.connected()
    await sender.go(sorted(path.name for path in images.iterdir() if path.name.endswith(".img")))
    await sender.seal()
    await receiver.sealed()
    await sender.delivered()
    await dest.restore(there, 30)
    assert dest.fetching or not cable  # without one, a small job's memory may be here already
    here.cgroups.append(cgroup)
    if cable:
        cable.flows.clear()
    await job.go_on(dest)
    for end in (sender, receiver):
        await end.close()
    return Lazily(here, job, source, dest)


class Cable:
    """A way between source and dest that can be cut."""

    def __init__(self) -> None:
        self._writers: list[asyncio.StreamWriter] = []
        self._tasks: list[asyncio.Task[None]] = []
        self.flows = asyncio.Event()
        self.flows.set()

    async def open(self, port: int) -> int:
        async def between(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            there, out = await asyncio.open_connection("127.0.0.1", port)
            self._writers += [writer, out]
            self._tasks += [
                asyncio.create_task(self._pump(reader, out)),
                asyncio.create_task(self._pump(there, writer)),
            ]

        self._server = await asyncio.start_server(between, "127.0.0.1", 0)
        return int(self._server.sockets[0].getsockname()[1])

    async def _pump(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Pass on the bytes, and then the end of the connection, as a network does."""
        try:
            while data := await reader.read(1 << 16):
                await self.flows.wait()
                writer.write(data)
                await writer.drain()
            writer.write_eof()
        except OSError:
            writer.transport.abort()

    def cut(self) -> None:
        for task in self._tasks:
            task.cancel()
        for writer in self._writers:
            writer.transport.abort()
        self._server.close()
