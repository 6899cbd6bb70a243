"""Tracks which pod owns each block of shared memory, and defines the messages that transfer blocks.  Pure.

A pod sends `WANT` and receives `GIVE` in its turn.  It keeps the block until it receives `RECALL` or leaves, and then
sends `GIVE` itself, with the data if it changed any.  Each pod's messages about one block stay in order.

A worker's `WANT` carries one byte: how many of the following blocks it would take too.  The answer is then `GRANT` in
place of `GIVE`.  Only blocks that no pod has are added, so fetching ahead never takes one from a neighbour.  A worker
returns unchanged blocks by `RELEASE`, many at once.  It awaits every `GRANT` before it moves.
"""

from __future__ import annotations

import struct

Block = tuple[int, int]  # the number of a region, and an offset in it
Order = tuple[int, int, Block]  # a pod, and the kind of message that it must get

BLOCK = 64 << 10
"""The unit of transfer, in bytes.  A round trip costs much more than copying a block."""
WANT, GIVE, RECALL, GATHER, GRANT, RELEASE = range(6)
"""Message types.  The payload of `GATHER` is the reason for gathering the workers."""
_HEAD = struct.Struct("<BIQ")
MOST_AHEAD = 16
GRANTED = struct.Struct("<BH")
"""Precedes the data of `GRANT`: how many blocks are added, and a bit for each that is all zeros and gets no `GIVE`."""
RELEASED = struct.Struct("<IQ")
"""The payload of `RELEASE` is a list of these blocks."""
MOST_BYTES = _HEAD.size + GRANTED.size + BLOCK
"""For a packet of two blocks the kernel needs contiguous memory, which it may not find."""


def following(block: Block, count: int) -> list[Block]:
    """Return the `count` blocks after this one."""
    return [(block[0], block[1] + BLOCK * step) for step in range(1, count + 1)]


def pack(kind: int, block: Block = (0, 0), data: bytes = b"") -> bytes:
    """Encode a message between a pager and the keeper."""
    return _HEAD.pack(kind, *block) + data


def unpack(message: bytes) -> tuple[int, Block, bytes]:
    """Decode a pager message into (type, block, data); raises struct.error."""
    kind, region, offset = _HEAD.unpack_from(message)
    return kind, (region, offset), message[_HEAD.size :]


class Directory:
    """The owner and waiters of each shared memory block.  The methods raise ValueError on a protocol violation."""

    def __init__(self) -> None:
        self._turns: dict[Block, list[int]] = {}  # the pod that has it, and then those that wait

    def want(self, pod: int, block: Block) -> list[Order]:
        """Queue a pod's request for a block, and return the messages to send."""
        if pod in (turns := self._turns.setdefault(block, [])):
            raise ValueError("a block was asked for twice")
        turns.append(pod)
        return [(turns[0], GIVE if len(turns) == 1 else RECALL, block)] if len(turns) <= 2 else []

    def take_if_free(self, pod: int, block: Block) -> bool:
        """Make a pod the owner of a block that has none; return whether it had none."""
        return block not in self._turns and bool(self.want(pod, block))

    def give(self, pod: int, block: Block) -> list[Order]:
        """Take a block back from a pod, and return the messages to send once its data is stored."""
        if (turns := self._turns.get(block, []))[:1] != [pod]:
            raise ValueError("a block came from a pod that does not have it")
        del turns[0]
        if not turns:
            del self._turns[block]
        return [(turns[0], kind, block) for kind in (GIVE, RECALL)[: len(turns)]]

    def forget(self, pod: int) -> None:
        """Remove a pod from all wait queues; raises ValueError if it still owns a block."""
        for turns in self._turns.values():
            if turns[0] == pod:
                raise ValueError("a block was lost with the pod that had it")
            if pod in turns:
                turns.remove(pod)

    @property
    def empty(self) -> bool:
        """Whether no pod owns a block, so that the real files are up to date."""
        return not self._turns
