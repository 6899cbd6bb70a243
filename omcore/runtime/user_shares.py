"""Per-user limits of a system engine: memory at the control socket, requests, and calls to other nodes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Hashable, Iterator
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar

from omcore.errors import RemoteProtocolError
from omcore.protocol import requests
from omcore.protocol.codec import CHUNK, MAX_CONTROL_BYTES

BURST, PER_S = 200.0, 50.0
READS_IN_ONE = 20
"""So many requests for a page or a piece of output count as one.  The user's share of CPU time bounds their work."""
OPEN_REQUESTS = 256
HELD_BYTES = 16 << 20
UNREAD_BYTES = 32 << 20
"""Limit on a user's unread answers; enough for the windows of all their terminals."""
ITEM_BYTES = 80  # what Python needs for a short string in a tuple
_LARGE: dict[type, int] = {
    requests.Run: MAX_CONTROL_BYTES,
    requests.SubmitList: MAX_CONTROL_BYTES,
    requests.Input: 1 << 20,
    requests.Piece: 1 << 20,
}

asking: ContextVar[list[int] | None] = ContextVar("asking", default=None)
"""Holds the user for whom this task works; see `working_for`."""


def room_for(own: int, free: int, share: float) -> int:
    """Return how much more of a shared resource a user may take: up to `share` of what the others have left."""
    return int(share * (own + free)) - own


class Bucket:
    """A rate limiter: a burst of `most`, then `per_s` a second.  The caller passes the time in seconds."""

    def __init__(self, most: float, per_s: float) -> None:
        self._ahead_s, self._each_s = most / per_s, 1.0 / per_s
        self._due = float("-inf")  # when the next would be asked at an even pace

    def take(self, now: float, count: float = 1) -> float:
        """Charge `count` requests to the rate limit; return the seconds that they must wait."""
        self._due = max(self._due, now - self._ahead_s) + count * self._each_s
        return max(0.0, self._due - now)

    def is_full(self, now: float) -> bool:
        """Return whether the whole burst is available again."""
        return self._due <= now - self._ahead_s


class UserShare:
    """One user's resources at the control socket, across all their connections.  Root is not `limited`."""

    def __init__(self, user: int, limited: bool) -> None:
        self.user = user
        self.limited = limited
        self.writers: set[asyncio.StreamWriter] = set()
        self.pace = Bucket(BURST, PER_S)
        self.requests = 0
        self.held_bytes = 0

    async def wait_turn(self, count: float = 1) -> None:
        """Count requests, and wait if the user exceeds the rate limit."""
        if self.limited:
            await asyncio.sleep(self.pace.take(asyncio.get_running_loop().time(), count))

    def longest(self, kind: type) -> int:
        """Return the largest frame, in bytes, that this user may send for a request of this class."""
        return _LARGE.get(kind, CHUNK) if self.limited else MAX_CONTROL_BYTES

    @contextmanager
    def holding(self, size: int) -> Iterator[None]:
        """Charge bytes to the user during a block; raises `RemoteProtocolError` above the limit."""
        if self.limited and self.held_bytes + size > HELD_BYTES:
            raise RemoteProtocolError("pending requests exceed the memory limit for one user")
        self.held_bytes += size
        try:
            yield
        finally:
            self.held_bytes -= size

    def wrote(self) -> None:
        """Close the user's slowest connection if they have too many unread answers."""
        if self.limited and sum(map(_unread, self.writers)) > UNREAD_BYTES:
            max(self.writers, key=_unread).transport.abort()


def _unread(writer: asyncio.StreamWriter) -> int:
    return writer.transport.get_write_buffer_size()


def decoded_bytes(message: object) -> int:
    """Estimate what a message needs beyond its frame: short strings take twenty times their length in memory."""
    if isinstance(message, tuple):
        return ITEM_BYTES * len(message)
    return sum(decoded_bytes(getattr(message, name)) for name in getattr(message, "__struct_fields__", ()))


@contextmanager
def working_for(user: int | None) -> Iterator[None]:
    """Charge this block's calls to other nodes to a user's rate limit; with None, to nobody's."""
    held = [] if user is None else [user]
    token = asking.set(held)
    try:
        yield
    finally:
        held.clear()  # tasks that began in the block have copied the variable, and may outlive it
        asking.reset(token)


@asynccontextmanager
async def for_all(lock: asyncio.Lock) -> AsyncIterator[None]:
    """Hold a lock that all users need, with per-user throttling off so that the holder cannot delay the others."""
    with working_for(None):
        async with lock:
            yield


class Turns:
    """Divides another node's rate limit among the active users, with room for one more."""

    def __init__(self) -> None:
        self._lines: dict[Hashable, dict[int, Bucket]] = {}

    def take(self, line: Hashable, rate: tuple[float, float], user: int, now: float) -> float:
        """Count a call against a limit of `rate` (burst, per second); return the seconds that it must wait."""
        busy = {who: bucket for who, bucket in self._lines.get(line, {}).items() if not bucket.is_full(now)}
        self._lines[line] = busy
        own = busy.setdefault(user, Bucket(*rate))
        return own.take(now, len(busy) + 1)
