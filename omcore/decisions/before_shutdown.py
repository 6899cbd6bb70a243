"""Policy for moving jobs off a machine before shutdown: what to try next, and how long a freeze may last.  Pure."""

from __future__ import annotations

from collections.abc import Container

from omcore.types import NO_CHOICE, MoveChoice, MovePlan

WAYS = (NO_CHOICE, MoveChoice(tcp="close"))
"""Move options in the order tried: the job's own; then closing its connections, which would end anyway."""
LEAST_FREEZE_S = 10.0


def ways(tries: int) -> tuple[MoveChoice, ...]:
    """Return the move options for a job that has failed to leave `tries` times, best first."""
    first = tries % len(WAYS)
    return WAYS[first:] + WAYS[:first]


def most_freeze_s(left_s: float) -> float:
    """Return the longest allowed freeze: half of the remaining time, so that a second node can be tried.

    A long freeze is better than losing the job with the machine.
    """
    return max(LEAST_FREEZE_S, left_s / 2)


def may_change(plan: MovePlan, source: int, long_lost: Container[int]) -> bool:
    """Return True if a job without a destination may have one shortly.

    That is so while another move of it is open, or if a node answered slowly or was lost just now.
    """
    if fatal := [check for check in plan.checks if check.fatal]:
        return all(check.code == "moving" for check in fatal)
    others = [target for target in plan.targets if target.node != source and target.node not in long_lost]
    return any(check.fatal and check.code in ("no_answer", "lost") for target in others for check in target.checks)
