"""Describes a job in doubt: what happened to its move, which node holds what, and the user's choices.  Pure."""

from __future__ import annotations

from collections.abc import Callable

from omcore.handoff.home_state import HomeState
from omcore.handoff.outputs import Doubt
from omcore.types import Choice, DoubtView, NodeId

Name = Callable[[NodeId], str]
Number = Callable[[NodeId], int]

TWICE = "if that is not so, the job may run twice"
"""The warning shown whenever the user's confirmation replaces a proof."""


def doubt_view(doubt: Doubt, name: Name, number: Number, cut_age_s: float | None) -> DoubtView:
    """Describe a job in doubt for the front ends."""
    holder, gone = name(doubt.holder), name(doubt.gone)
    drop = Choice("drop", "the stopped copy is deleted and the job given up")
    if doubt.kind == 1:
        ran = "it certainly ran there" if doubt.ran == "yes" else "it may have run there"
        text = (
            f"{gone} was handed the job and lost it: it was rebooted, or the copy there was killed; {ran}. "
            f"{holder} still has it, as it was at the freeze"
        )
        again = Choice("rerun", f"resume it on {holder} as it was frozen; its work on {gone} since then is repeated")
    else:
        text = (
            f"{gone} was rebooted while the move was being rolled back; it may have resumed there. "
            f"{holder} has its images, as it was at the freeze"
        )
        again = Choice("salvage", f"resume it on {holder} as it was frozen; its work on {gone} since then is repeated")
    return DoubtView(text, (again, drop), cut_age_s, number(doubt.holder), number(doubt.gone))


AWAITED = {
    (HomeState.COMMITTED, False): "dest",
    (HomeState.COMMITTED, True): "source",
    (HomeState.FREEZING, False): "source",
    (HomeState.FREEZING, True): "dest",
    (HomeState.UNDOING, False): "source",
    (HomeState.UNDOING, True): "dest",
    (HomeState.UNSURE, False): "dest",
    (HomeState.UNSURE, True): "dest",
}
"""Whose answer a move waits for: by the state of its home, and whether the node asked first is known to be gone."""


def waits_view(
    silent: NodeId, other: NodeId, name: Name, number: Number, cut_age_s: float | None, heard: bool = False
) -> DoubtView:
    """Describe a move that waits for an unresponsive node.  Nothing is lost, and the user may know more.

    `heard` means that the node is up, and only this job is slow there.
    """
    node = name(silent)
    if heard:
        text = f"its move waits for {node}, where it is not done yet (see: omview ps --stopped); the job is safe"
        return DoubtView(text, (), cut_age_s, number(other), number(silent), waits=True)
    text = f"its move waits for {node}, which does not answer; the job is safe"
    off = Choice(f"off {node}", f"confirm that {node} is off, or was rebooted since the freeze: {TWICE}")
    return DoubtView(text, (off,), cut_age_s, number(other), number(silent), waits=True)


def unheard_view(node: str, number: int, silent_s: float) -> DoubtView:
    """Describe a job whose runner is not responding.  The job may be lost or still running."""
    text = f"it ran on {node}, which has not responded for {lasting(silent_s)}"
    off = Choice(f"off {node}", f"confirm that {node} is off or was rebooted; the job is lost, unless it comes back")
    drop = Choice("drop", f"abandon the job; if {node} comes back with it, it is killed")
    return DoubtView(text, (off, drop), None, number, number, waits=True, unheard_s=silent_s)


def homeless_view(home: str, number: int, node: int, silent_s: float) -> DoubtView:
    """Describe a job whose home and runner are both not responding."""
    text = f"its home {home} has not responded for {lasting(silent_s)}"
    return DoubtView(text, (), None, node, number, waits=True, unheard_s=silent_s)


def lasting(seconds: float) -> str:
    """Format a duration, rounded to a convenient unit."""
    for size, unit in ((86400, "days"), (3600, "h"), (60, "min")):
        if seconds >= 2 * size:
            return f"{seconds / size:.0f} {unit}"
    return f"{seconds:.0f} s"
