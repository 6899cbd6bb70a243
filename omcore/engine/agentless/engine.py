"""The read-only stand-in for an engine that front ends connect to with `omview --agentless`.

    Elsewhere.door = AgentlessEngine(("ana@ash", "birch")).door

From then on `omcore.client.connect` leads here.  Machines are watched until `close`, or as long as the event loop of
the first connection lives.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import socket
import time
from collections import Counter, deque
from contextlib import aclosing
from functools import partial
from pathlib import Path
from typing import Any, cast

from omcore.engine.agentless.machine import WatchedMachine
from omcore.errors import OmError, Refused
from omcore.protocol import requests
from omcore.protocol.codec import MAX_CONTROL_BYTES
from omcore.runtime.control_socket import Channel, ControlServer
from omcore.types import ClusterView, EventView, NodeId, ProcDelta, SessionView

VIEW_S = 1.0
FIRST_S, ANY_S = 3.0, 12.0
"""How long the first view waits for all machines to answer, and how long for at least one."""
ANSWER_S = 5.0
AGAIN_S = 2.0
KEPT_EVENTS = 100


class AgentlessEngine:
    """Watches machines by ssh.  `hosts` are the checked names by which ssh reaches them."""

    def __init__(self, hosts: tuple[str, ...]) -> None:
        self._hosts = hosts
        self._loop: asyncio.AbstractEventLoop | None = None
        self._machines: tuple[WatchedMachine, ...] = ()
        self._tasks: set[asyncio.Task[None]] = set()
        self._changed = asyncio.Event()
        self._serials = itertools.count(1)
        self._events: deque[tuple[int, float, str, str, str]] = deque(maxlen=KEPT_EVENTS)

    async def door(self) -> socket.socket:
        """Return a new socket on which this object answers requests, as an engine does on its control socket."""
        if self._loop is not asyncio.get_running_loop():
            self._begin()
        near, far = socket.socketpair()
        reader, writer = await asyncio.open_unix_connection(sock=far, limit=MAX_CONTROL_BYTES)
        self._spawn(ControlServer(Path(), self._answer).serve(reader, writer))
        return near

    def _begin(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._tasks, self._changed = set(), asyncio.Event()
        names = [host.rpartition("@")[2] for host in self._hosts]
        alike = Counter(names)
        self._machines = tuple(
            WatchedMachine(number, host, name if alike[name] == 1 else host, partial(self._add_event, name))
            for number, (host, name) in enumerate(zip(self._hosts, names, strict=True), 1)
        )
        for machine in self._machines:
            self._spawn(machine.run())

    async def close(self) -> None:
        """Close all connections."""
        for task in tuple(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _add_event(self, name: str, kind: str, text: str) -> None:
        self._events.appendleft((next(self._serials), time.monotonic(), kind, name, text))
        self._changed.set()

    def _spawn(self, work: Any) -> None:
        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _answer(self, message: Any, channel: Channel) -> None:
        match message:
            case requests.Follow():
                await self._follow(channel, message.once)
            case requests.FollowProcesses():
                await self._lists(channel, message.nodes)
            case requests.AskHistory():
                await channel.send(requests.Histories(()))
            case requests.AskSessions():
                await channel.send(await self._sessions(message.node))
            case _:
                raise Refused("These machines are read-only over ssh: they have no engine.", self._add_command())

    def _add_command(self) -> str:
        return f"omview add {self._hosts[0]}"

    async def _follow(self, channel: Channel, once: bool) -> None:
        await self._await_first_answers()
        while True:
            self._changed.clear()
            await channel.send(self._view())
            if once:
                return
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(VIEW_S):
                    await self._changed.wait()

    async def _await_first_answers(self) -> None:
        """Wait for the first answers of all machines, but not for one that is off."""
        tried = [asyncio.ensure_future(machine.tried.wait()) for machine in self._machines]
        try:
            _, silent = await asyncio.wait(tried, timeout=FIRST_S)
            if len(silent) == len(tried):
                await asyncio.wait(tried, timeout=ANY_S - FIRST_S, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for one in tried:
                one.cancel()

    def _view(self) -> ClusterView:
        nodes = tuple(machine.view() for machine in self._machines)
        warning = f"view only, by plain ssh; so that programs can move: {self._add_command()}"
        now = time.monotonic()
        events = tuple(EventView(serial, now - at, kind, name, text) for serial, at, kind, name, text in self._events)
        return ClusterView(
            me=NodeId(""),
            number=0,
            cluster="",
            engine="agentless",
            nodes=nodes,
            jobs=(),
            moves=(),
            events=events,
            warnings=(warning,),
        )

    async def _lists(self, channel: Channel, numbers: tuple[int, ...]) -> None:
        await self._await_first_answers()
        async with asyncio.TaskGroup() as group:
            for machine in self._machines:
                if not numbers or machine.number in numbers:
                    group.create_task(self._list(machine, channel))

    async def _list(self, machine: WatchedMachine, channel: Channel) -> None:
        """Stream one machine's process list to a front end, resuming after interruptions."""
        with contextlib.suppress(ConnectionError):
            while True:
                try:
                    async with aclosing(cast(Any, machine.processes())) as deltas:
                        async for delta in deltas:
                            await channel.send(delta)
                except OmError:
                    await channel.send(ProcDelta((), missing=(machine.number,)))
                await asyncio.sleep(AGAIN_S)

    async def _sessions(self, only: int) -> requests.SessionsSeen:
        await self._await_first_answers()

        async def asked(machine: WatchedMachine) -> tuple[SessionView, ...] | int:
            try:
                async with asyncio.timeout(ANSWER_S):
                    return await machine.sessions()
            except OmError, TimeoutError:
                return machine.number

        answers = await asyncio.gather(*(asked(machine) for machine in self._machines if only in {0, machine.number}))
        past = (event for machine in self._machines if only in {0, machine.number} for event in machine.past())
        return requests.SessionsSeen(
            tuple(view for answer in answers if not isinstance(answer, int) for view in answer),
            tuple(sorted(past, key=lambda event: event.age_s)),
            tuple(answer for answer in answers if isinstance(answer, int)),
        )
