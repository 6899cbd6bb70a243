"""Makes engines lose messages and each other, and watches their jobs meanwhile."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

from omcore.client import Stream
from omcore.handoff.records import CopyState
from omcore.jobs.home.home_job import HomeJob
from omcore.protocol import messages, requests
from omcore.types import JobId, NodeId, NodeState
from tests.support.engines.kit import Engine, attached, spec
from tests.support.waiting import until

COUNT = """
import os, sys, time
number = 0
while not os.path.exists(sys.argv[1]):
    print(number, flush=True)
    number += 1
    time.sleep(0.01)
sys.exit(5)
"""


class Reader:
    """Somebody at the job's terminal: follows what it prints, and takes back what it is told to."""

    def __init__(self, stream: Stream) -> None:
        self.stream = stream
        self.text = bytearray()
        self.errors = bytearray()
        self.notices: list[str] = []
        self.rewound = 0
        self.task = asyncio.create_task(self._read())

    async def _read(self) -> requests.JobEnded:
        async for item in self.stream:
            if isinstance(item, requests.Output) and item.stream == "err":
                self.errors += item.data[len(self.errors) - item.offset :]
                self.stream.send(requests.Consumed(item.stream, len(self.errors)))
            elif isinstance(item, requests.Output):
                self.text += item.data[len(self.text) - item.offset :]
                self.stream.send(requests.Consumed(item.stream, len(self.text)))
            elif isinstance(item, requests.Rewound):
                self.rewound += len(self.text) - item.offset
                del self.text[item.offset :]
            elif isinstance(item, requests.Notice):
                self.notices.append(item.text)
            elif isinstance(item, requests.JobEnded):
                return item
        raise AssertionError("the terminal closed")

    async def ended(self) -> requests.JobEnded:
        async with asyncio.timeout(20):
            return await self.task

    def numbers_so_far(self) -> list[int]:
        """Of whole lines."""
        return [int(line) for line in self.text.split(b"\n")[:-1]]

    def numbers(self) -> list[int]:
        return [int(line) for line in self.text.decode().splitlines()]


async def counting(engine: Engine, stop: Path) -> tuple[HomeJob, Reader]:
    stream = engine.client.run(spec(sys.executable, "-c", COUNT, str(stop)))
    job = await attached(stream)
    return engine.node.jobs.homes[job], Reader(stream)


def deaf_to(engine: Engine, *kinds: type) -> None:
    """The network loses all messages of these kinds that this engine sends."""
    post = engine.node.context.post

    def lossy(node: NodeId, message: object) -> None:
        if not isinstance(message, kinds):
            post(node, message)

    engine.node.context.post = lossy  # type: ignore[method-assign]


def state_at(engine: Engine, job: JobId) -> CopyState:
    copy = engine.node.jobs.copies.get(job)
    return copy.machine.state if copy else CopyState.GONE


async def guest(home: Engine, at: Engine, stop: Path) -> tuple[JobId, Reader]:
    """A job of `home` that counts at `at`, and somebody who reads it."""
    stream = home.client.run(spec(sys.executable, "-c", COUNT, str(stop)))
    job = await attached(stream)
    reader = Reader(stream)
    async with asyncio.timeout(60):
        await home.client.migrate(job, at.config.name)
    await until(lambda: len(reader.numbers_so_far()) > 3)
    return job, reader


async def lost(engine: Engine, name: str) -> None:
    await engine.until(lambda view: any(node.name == name and node.state is NodeState.LOST for node in view.nodes))


def lose(engine, kind, wanted=lambda _: True):
    """Drop an engine's answers of this kind until it restarts; return the list that collects them."""
    lost, send = [], engine.node.calls._send

    def lossy(node, message):
        answer = isinstance(message, messages.Answer) and message.body and messages.PEER.decode(message.body)
        if isinstance(answer, kind) and wanted(answer):
            lost.append(answer)
        else:
            send(node, message)

    engine.node.calls._send = lossy
    return lost
