"""What gossip returns to the engine: data to send, and events about other nodes."""

from __future__ import annotations

import msgspec


class Send(msgspec.Struct, frozen=True):
    """Command: give `data` to the transport for node number `to`; loss is allowed, order does not matter."""

    to: int
    data: bytes


class NodeJoined(msgspec.Struct, frozen=True):
    """Event: `number` runs; it was never heard of before, or had left."""

    number: int


class NodeSuspected(msgspec.Struct, frozen=True):
    """Event: node `number` does not answer; its suspicion timeout has started."""

    number: int


class NodeBack(msgspec.Struct, frozen=True):
    """Event: `number` runs after all; `after_loss` if it was declared lost, not only suspected."""

    number: int
    after_loss: bool


class NodeLost(msgspec.Struct, frozen=True):
    """Event: `number` was declared dead."""

    number: int


class NodeLeft(msgspec.Struct, frozen=True):
    """Event: node `number` announced its departure."""

    number: int


Output = Send | NodeJoined | NodeSuspected | NodeBack | NodeLost | NodeLeft
