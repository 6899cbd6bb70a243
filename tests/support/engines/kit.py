"""Real engines on the loopback, and what the tests do with them: start jobs, wait for what happens."""

from __future__ import annotations

import asyncio
import os
import select
import shutil
import socket
import struct
import subprocess
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from omcore.client import SocketClient, Stream
from omcore.common.audit import Value, read_audit
from omcore.common.paths import Paths, make_private
from omcore.config import Config, GossipSettings
from omcore.engine.node.node import Node
from omcore.files.service import process
from omcore.host.sensors import speed
from omcore.protocol import requests
from omcore.protocol.codec import to_json
from omcore.types import ClusterView, JobId, NodeState, RunSpec
from tests.support.agreeing import connect_agreeing
from tests.support.waiting import WAIT_S, first_of

TALKATIVE = GossipSettings(interval_s=0.2)
"""So that news are everywhere at once, and not after seconds."""
ADDRESSES = {"ash": "127.0.0.1", "birch": "127.0.0.2", "cedar": "127.0.0.3"}

VIEW_S = 0.2  # for `follow.VIEW_S`: a client hears of every change that soon


def note_speed(places: Paths) -> None:
    """The engine finds its speed measured: that takes time, and what tests say of loads must hold on any machine."""
    make_private(places.state)
    (places.state / speed.FILE).write_bytes(to_json(speed.Measured(speed._cpu(), speed.YARDSTICK, 1.0)))


def remove_engines(root: Path) -> None:
    """Delete the directory of engines that have ended.  Their file servers and views outlive them, and write there."""
    for path in root.glob(f"*/run/**/{process.SOCKET}"):
        with suppress(ConnectionRefusedError, FileNotFoundError, ProcessLookupError), ExitStack() as opened:
            opened.callback(os.close, place := os.open(path, os.O_PATH))  # its path is too long for an address
            caller = opened.enter_context(socket.socket(socket.AF_UNIX))
            caller.connect(f"/proc/self/fd/{place}")
            pid, uid, _ = struct.unpack("3i", caller.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
            if pid != os.getpid():
                opened.callback(os.close, service := os.pidfd_open(pid))
                subprocess.run(["sh", "-c", f"kill -9 {pid}"], user=uid, check=False)  # a service's root may not
                (poll := select.poll()).register(service, select.POLLIN)
                assert poll.poll(WAIT_S * 1000), path
    shutil.rmtree(root)


@dataclass
class Engine:
    """One engine and a face of it."""

    places: Paths
    config: Config
    node: Node
    client: SocketClient
    closed: bool = False

    @classmethod
    async def start(cls, root: Path, name: str, address: str, share: str = "work") -> Engine:
        home = root / name
        home.mkdir(mode=0o700, exist_ok=True)
        places = Paths(home / "state", home / "run", home / "config.toml", home / "data", home / "images")
        config = Config(name=name, listen=(address,), port=0, share=share, gossip=TALKATIVE)
        return await cls.of(places, config)

    @classmethod
    async def of(cls, places: Paths, config: Config, kind: str = "user") -> Engine:
        note_speed(places)
        node = Node(places, config, kind)
        await node.start()
        return cls(places, config, node, await connect_agreeing(places.socket))

    async def close(self) -> None:
        """End it, and the pods that it still has: nobody would find them again. Once is enough."""
        if self.closed:
            return
        self.closed = True
        await self.client.close()
        self.node.jobs.queue.stop()
        await self.node.jobs.starting.settle()  # an engine finishes its starts when it stops, which makes further pods
        pods = [pod for copy in self.node.jobs.copies.values() for pod in copy.pods.values()]
        await asyncio.gather(*(pod.retire() for pod in pods))
        await self.node.close()

    async def end(self) -> None:
        """Close it at the end of a test: nobody is left who would have to hear its goodbye."""
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("omcore.engine.node.gossip_loop.GOODBYES", 0)
            await self.close()

    async def again(self) -> None:
        """Start anew in the same places, as the service does."""
        await self.close()
        await self.reopen()

    async def reboot(self) -> None:
        """As if the node had gone down and come back: its pods and its tmpfs are gone, its disk is not."""
        await self.close()
        for place in (self.places.runtime, self.places.images):
            shutil.rmtree(place, ignore_errors=True)
        await self.reopen()

    async def reopen(self) -> None:
        """Start the engine that was closed, in its places."""
        note_speed(self.places)
        self.node = Node(self.places, self.config, self.node.kind)
        await self.node.start()
        self.closed = False
        self.client = await connect_agreeing(self.places.socket)

    async def revive(self) -> None:
        """The engine ends and another one takes up its pods, which went on."""
        await self.client.close()
        await self.node.close()
        await self.reopen()

    def audit(self) -> list[dict[str, Value]]:
        """What its audit log says."""
        return list(read_audit(self.places.state))

    async def until(self, true: Callable[[ClusterView], bool]) -> ClusterView:
        """Follow the cluster until it is as wished."""
        return await first_of(
            self.client.snapshots(), true, describe=lambda view: f"{self.config.name} sees {told(view)}"
        )

    async def names(self, *names: str) -> ClusterView:
        return await self.until(
            lambda view: (
                {node.name for node in view.nodes} == set(names)
                and all(node.state is NodeState.UP for node in view.nodes)
            )
        )


def told(view: ClusterView | None) -> str:
    """What a view shows, for a test that waited for something else."""
    if view is None:
        return "nothing"
    nodes = [f"{node.name} {node.state.name}" for node in view.nodes]
    jobs = [f"{job.name} {job.state.name} on {job.node}" for job in view.jobs]
    return f"{nodes}, {jobs}, {list(view.warnings)}, {[event.text for event in view.events[-3:]]}"


def spec(*command: str, on: str = "", detach: bool = False) -> RunSpec:
    return RunSpec(command=command, cwd="/", env=tuple(f"{k}={v}" for k, v in os.environ.items()), on=on, detach=detach)


async def attached(stream: Stream) -> JobId:
    item = await anext(stream)
    assert isinstance(item, requests.Attached)
    return item.job


async def ended(stream: Stream) -> int | None:
    async with asyncio.timeout(20):
        async for item in stream:
            if isinstance(item, requests.JobEnded):
                return item.status
    raise AssertionError("the terminal closed")


async def _join(one: Engine, other: Engine) -> None:
    if not one.node.cluster.number(other.node.me):  # shared engines have met before
        await other.client.join(await one.client.invite())


async def pair(one: Engine, other: Engine) -> None:
    await _join(one, other)
    for engine in (one, other):
        await engine.names("ash", "birch")


async def meet(*engines: Engine) -> None:
    """All join the first one's cluster."""
    for engine in engines[1:]:
        await _join(engines[0], engine)
    for engine in engines:
        await engine.names(*(other.node.info.name for other in engines))


async def seen(engine: Engine, true: Callable[[], bool]) -> None:
    """Wait until something is true that only the engine's inside shows; looked at whenever it has news, or a second."""
    await engine.until(lambda _: true())


def heard(engine: Engine, kind: type | tuple[type, ...], monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """The messages of this kind about jobs that the engine hears from now on."""
    messages: list[Any] = []
    received = engine.node.jobs.received

    def spy(sender: Any, message: Any) -> None:
        if isinstance(message, kind):
            messages.append(message)
        received(sender, message)

    monkeypatch.setattr(engine.node.jobs, "received", spy)
    return messages
