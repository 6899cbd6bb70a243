"""A runner's copy of its jobs' settings, which their homes resend periodically."""

from __future__ import annotations

import msgspec

from omcore.errors import RemoteProtocolError
from omcore.language.job_settings import HINTS, PRIORITY_MOST
from omcore.protocol.messages import Wished
from omcore.types import JobId

MOST_NODES = 20_000
AGE_MOST_S = 1e10


class Known(msgspec.Struct, frozen=True):
    """The settings of a job, as its runner knows them."""

    allowed: frozenset[int] | None = None  # None: all
    forbidden: frozenset[int] = frozenset()
    priority: int = 0
    moves_left: int | None = None
    hint: str = ""
    cpu_s: float = 0.0  # CPU time that it used before it came here
    spreads: bool = False  # its processes may leave one by one


NOTHING = Known()


class KnownSettings:
    """The settings of the jobs that run on this node."""

    def __init__(self) -> None:
        self._known: dict[JobId, Known] = {}

    def heard(self, message: Wished) -> None:
        """Store the settings sent by a job's home; raises `RemoteProtocolError` if they are out of range."""
        allowed = () if message.allowed is None else message.allowed
        good = (
            max(len(allowed), len(message.forbidden)) <= MOST_NODES
            and abs(message.priority) <= PRIORITY_MOST
            and message.hint in ("", *HINTS)
            and -1 <= message.moves_left <= 10_000
            and 0 <= message.cpu_s <= AGE_MOST_S
        )
        if not good:
            raise RemoteProtocolError("wishes out of bounds")
        self._known[message.job] = Known(
            allowed=None if message.allowed is None else frozenset(allowed),
            forbidden=frozenset(message.forbidden),
            priority=message.priority,
            moves_left=None if message.moves_left < 0 else message.moves_left,
            hint=message.hint,
            cpu_s=message.cpu_s,
            spreads=message.spreads,
        )

    def of(self, job: JobId) -> Known:
        """Return the settings of a job that runs here; the defaults until its home has told them."""
        return self._known.get(job, NOTHING)

    def is_known(self, job: JobId) -> bool:
        """Return whether the job's home has sent its settings."""
        return job in self._known

    def forget(self, job: JobId) -> None:
        """Forget the settings of a job that has left."""
        self._known.pop(job, None)
