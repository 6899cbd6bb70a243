"""Which pod has each block, and the messages about that.  Pure.

A pod says `WANT`, and gets `GIVE` when its turn has come.  It keeps the block until it hears `RECALL`, or leaves, and
then says `GIVE` itself: with the bytes, if it has changed any.  The messages of one pod keep their order.
"""

from __future__ import annotations

import struct

TYPE_CHECKING = False
if TYPE_CHECKING:
    Block = tuple[int, int]  # the number of a region, and an offset in it
    Order = tuple[int, int, Block]  # a pod, and the kind of message that it must get

BLOCK = 64 << 10
"""Bytes that change hands together.  A round trip costs much more than copying them."""
WANT, GIVE, RECALL, GATHER = range(4)
"""`GATHER` has the reason for its bytes."""
_HEAD = struct.Struct("<BIQ")
MOST_BYTES = _HEAD.size + BLOCK


def pack(kind: int, block: Block = (0, 0), data: bytes = b"") -> bytes:
    """One message."""
    return _HEAD.pack(kind, *block) + data


def unpack(message: bytes) -> tuple[int, Block, bytes]:
    """Raises struct.error."""
    kind, region, offset = _HEAD.unpack_from(message)
    return kind, (region, offset), message[_HEAD.size :]


class Directory:
    """The methods raise ValueError for what no pager does."""

    def __init__(self) -> None:
        self._turns: dict[Block, list[int]] = {}  # the pod that has it, and then those that wait

    def want(self, pod: int, block: Block) -> list[Order]:
        """A pod asks for a block."""
        if pod in (turns := self._turns.setdefault(block, [])):
            raise ValueError("a block was asked for twice")
        turns.append(pod)
        return [(turns[0], GIVE if len(turns) == 1 else RECALL, block)] if len(turns) <= 2 else []

    def give(self, pod: int, block: Block) -> list[Order]:
        """A pod gives a block back.  Store its bytes before the orders are carried out."""
        if (turns := self._turns.get(block, []))[:1] != [pod]:
            raise ValueError("a block came from a pod that does not have it")
        del turns[0]
        if not turns:
            del self._turns[block]
        return [(turns[0], kind, block) for kind in (GIVE, RECALL)[: len(turns)]]

    def forget(self, pod: int) -> None:
        """A pod is gone."""
        for turns in self._turns.values():
            if turns[0] == pod:
                raise ValueError("a block was lost with the pod that had it")
            if pod in turns:
                turns.remove(pod)

    @property
    def empty(self) -> bool:
        """Whether the real files have all bytes."""
        return not self._turns
