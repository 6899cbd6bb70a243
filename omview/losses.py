"""Asks the user about the losses for which the engine has refused a move, and repeats it with their consent."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Iterable, Sequence

from omcore.errors import LOSS, TRANSIENT, OmError
from omcore.types import Check, DrainRow, DrainView
from omcore.types.losses import Accepted, for_job, of_job, unaccepted, words_for


async def with_consent[T](
    attempt: Callable[[Accepted], Awaitable[T]],
    checks: Callable[[], Awaitable[Iterable[Check]]],
    agrees: Callable[[Sequence[Check]], Awaitable[bool]],
    accept: Accepted = (),
) -> T:
    """Call `attempt` until no loss refuses it.  Only the losses that `agrees` has seen are accepted.  Raises OmError.

    A move without a loss costs no plan this way, and a loss that appears after a question leads to another.
    """
    while True:
        try:
            return await attempt(accept)
        except OmError as error:
            losses: Sequence[Check] = ()
            if error.code in (LOSS, TRANSIENT):
                with contextlib.suppress(OmError):  # the first error says more
                    found = tuple(await checks())
                    if error.transient and not any(one.transient for one in found):
                        found = ()  # something else has refused it
                    losses = () if any(one.fatal for one in found) else unaccepted(found, accept)
            if not (losses and await agrees(losses)):
                raise
        accept += words_for(losses)


def kept_by_losses(drain: DrainView, accept: Accepted) -> list[DrainRow]:
    """Return the jobs that stay only because of losses which `accept` does not cover."""
    return [row for row in drain.staying if unaccepted(row.losses, for_job(row.job, accept))]


def consent_to(rows: Iterable[DrainRow]) -> Accepted:
    """Return the words by which a drain accepts the losses that these rows name."""
    return tuple(word for row in rows for word in of_job(row.job, words_for(row.losses)))
