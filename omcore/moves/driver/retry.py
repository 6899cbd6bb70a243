"""Which failed moves are tried again, and how."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Protocol

from omcore.errors import AFTER_ROUNDS, MigrationError, PeerUnreachable
from omcore.types import Check, Pace, replace


class _HasChecks(Protocol):
    @property
    def checks(self) -> tuple[Check, ...]: ...


MOST_TRIES = 4
PAUSE_S = 0.15


async def with_retries[T](move: Callable[[Pace], Awaitable[T]], pace: Pace, tries: int = MOST_TRIES) -> T:
    """Call `move` up to `tries` times, as long as it fails in a way that a retry may fix; raises OmError."""
    failures: list[MigrationError] = []
    while True:
        try:
            return await move(pace)
        except MigrationError as error:
            failures.append(error)
            if len(failures) == tries or (again := _next_pace(error, pace)) is None:
                raise
            pace = again
        except PeerUnreachable:
            if failures:  # the earlier error says where the job is
                raise failures[-1] from None
            raise
        await asyncio.sleep(PAUSE_S)


async def with_looks[Checked: _HasChecks](look: Callable[[], Awaitable[Checked]]) -> Checked:
    """Repeat a preflight while all obstacles are temporary, as a move does, so that `can-move` agrees."""
    for _ in range(MOST_TRIES - 1):
        examined = await look()
        obstacles = [check for check in examined.checks if check.fatal]
        if not (obstacles and all(check.transient for check in obstacles)):
            return examined
        await asyncio.sleep(PAUSE_S)
    return await look()


def _next_pace(error: MigrationError, pace: Pace) -> Pace | None:
    """Return the options for retrying a failed move, or None for no retry."""
    if error.transient:
        return pace
    if error.code == AFTER_ROUNDS and not pace.verify:  # which must report a fault of copying ahead
        return replace(pace, ahead=False)  # it ran on for long after the checks, and may have outgrown its room
    return None
