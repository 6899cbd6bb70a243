"""Dispatches requests to engine components.  Each lists its handlers by request class in `handlers()`."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from contextlib import aclosing
from typing import Any, Protocol

import msgspec

from omcore.errors import RemoteProtocolError
from omcore.protocol.messages import Nothing
from omcore.protocol.requests import Text
from omcore.runtime.control_socket import Channel
from omcore.types import Actor, NodeId
from omcore.users.visibility import Sight


class Caller(msgspec.Struct, frozen=True):
    """The user behind a request on the control socket, and its channel, which only terminals need."""

    actor: Actor
    channel: Channel
    sight: Sight = Sight()


class Handlers(msgspec.Struct, frozen=True):
    """The request handlers of one engine component.

    `nodes`: questions of other nodes.  A handler returns the answer, at once or awaited; None means `Nothing`.
    `front_ends`: requests at the control socket.  A handler returns what is sent, at once, awaited, or one by one as an
    async generator; a string goes as `Text`, None is not sent.
    """

    nodes: Mapping[type, Callable[[NodeId, Any], object]] = {}
    front_ends: Mapping[type, Callable[[Caller, Any], object]] = {}


class Component(Protocol):
    """An engine component that handles requests."""

    def handlers(self) -> Handlers:
        """Return the component's request handlers."""
        ...


class HandlerTable:
    """All handlers of an engine."""

    def __init__(self) -> None:
        self.nodes: dict[type, Callable[[NodeId, Any], object]] = {}
        self.front_ends: dict[type, Callable[[Caller, Any], object]] = {}

    def add(self, *parts: Component) -> None:
        """Register the handlers of these components, replacing earlier ones for the same requests."""
        for part in parts:
            handlers = part.handlers()
            self.nodes.update(handlers.nodes)
            self.front_ends.update(handlers.front_ends)

    async def to_node(self, sender: NodeId, question: object) -> object:
        """Return the answer to another node's question.  Raises `OmError`."""
        handler = self.nodes.get(type(question))
        if handler is None:
            raise RemoteProtocolError(f"{type(question).__name__} is not a question")
        answer = await _awaited(handler(sender, question))
        return Nothing() if answer is None else answer

    async def to_front_end(self, caller: Caller, request: object) -> None:
        """Send the answer to a front end.  Raises `OmError`."""
        handler = self.front_ends.get(type(request))
        if handler is None:
            raise RemoteProtocolError("unknown request")
        answer = handler(caller, request)
        if inspect.isasyncgen(answer):
            async with aclosing(answer) as items:
                async for one in items:
                    await caller.channel.send(one)
        elif (item := await _awaited(answer)) is not None:
            await caller.channel.send(Text(item) if isinstance(item, str) else item)


async def _awaited(answer: object) -> object:
    return await answer if inspect.isawaitable(answer) else answer
