"""Which part of an engine answers what: each names its handlers in `handlers()`, by the class of what is asked."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import aclosing
from typing import Any, Protocol

import msgspec

from omcore.cluster.protocol.messages import Nothing
from omcore.cluster.protocol.requests import Text
from omcore.engine.runtime.control_socket import Channel
from omcore.errors import RemoteProtocolError
from omcore.host.users.visibility import Sight
from omcore.types import Actor, NodeId


class Caller(msgspec.Struct, frozen=True):
    """Who asks at the control socket, and the line to him; only terminals need the line."""

    actor: Actor
    channel: Channel
    sight: Sight = Sight()


class Handlers(msgspec.Struct, frozen=True):
    """What one part answers.

    `nodes`: questions of other nodes.  A handler returns the answer, at once or awaited; None means `Nothing`.
    `front_ends`: requests at the control socket.  A handler returns what is sent, at once, awaited, or one by one as an
    async generator; a string goes as `Text`, None is not sent.
    """

    nodes: Mapping[type, Callable[[NodeId, Any], object]] = {}
    front_ends: Mapping[type, Callable[[Caller, Any], object]] = {}


class Part(Protocol):
    """A part of the engine that answers something."""

    def handlers(self) -> Handlers:
        """What it answers."""
        ...


class Answers:
    """All handlers of an engine."""

    def __init__(self) -> None:
        self.nodes: dict[type, Callable[[NodeId, Any], object]] = {}
        self.front_ends: dict[type, Callable[[Caller, Any], object]] = {}

    def add(self, *parts: Part) -> None:
        """Take up what these parts answer; one that was made anew replaces the one before."""
        for part in parts:
            handlers = part.handlers()
            self.nodes.update(handlers.nodes)
            self.front_ends.update(handlers.front_ends)

    async def to_node(self, sender: NodeId, question: object) -> object:
        """The answer to another node.  Raises `OmError`."""
        handler = self.nodes.get(type(question))
        if handler is None:
            raise RemoteProtocolError(f"{type(question).__name__} is no question")
        answer = await _awaited(handler(sender, question))
        return Nothing() if answer is None else answer

    async def to_front_end(self, caller: Caller, request: object) -> None:
        """Send the answer to a front end.  Raises `OmError`."""
        handler = self.front_ends.get(type(request))
        if handler is None:
            raise RemoteProtocolError("that is no request")
        answer = handler(caller, request)
        if inspect.isasyncgen(answer):
            async with aclosing(answer) as items:
                await _send(caller, items)
        elif (item := await _awaited(answer)) is not None:
            await caller.channel.send(Text(item) if isinstance(item, str) else item)


async def _send(caller: Caller, items: AsyncIterator[object]) -> None:
    async for item in items:
        await caller.channel.send(item)


async def _awaited(answer: object) -> object:
    return await answer if inspect.isawaitable(answer) else answer
