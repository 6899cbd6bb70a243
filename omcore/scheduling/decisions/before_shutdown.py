"""Moving jobs off a machine before it shuts down: what to try next, and how long a job may stand still.  Pure."""

from __future__ import annotations

from collections.abc import Container

from omcore.types import NO_CHOICE, MoveChoice, MovePlan

WAYS = (MoveChoice(lazy=False), MoveChoice(lazy=False, tcp="close"), NO_CHOICE)
"""All of its memory at once, for this machine can send none afterwards; without its connections, which end here anyhow;
as it was started, for all of its memory may find no room there."""
LEAST_FREEZE_S = 10.0


def ways(tries: int) -> tuple[MoveChoice, ...]:
    """Return the ways to move a job that failed to leave so many times, best first."""
    first = tries % len(WAYS)
    return WAYS[first:] + WAYS[:first]


def most_freeze_s(left_s: float) -> float:
    """Return how long a job may stand still: half of the time that is left, so that a second node can be tried.

    A job that stands still is not lost yet; one that stays is.
    """
    return max(LEAST_FREEZE_S, left_s / 2)


def may_change(plan: MovePlan, source: int, long_lost: Container[int]) -> bool:
    """True if a job that has nowhere to go now may have in a moment.

    That is so while another move of it is open, or if a node answered slowly or was lost just now.
    """
    if fatal := [check for check in plan.checks if check.fatal]:
        return all(check.code == "moving" for check in fatal)
    others = [target for target in plan.targets if target.node != source and target.node not in long_lost]
    return any(check.fatal and check.code in ("no_answer", "lost") for target in others for check in target.checks)
