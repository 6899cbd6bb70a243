"""The settings of a node in words.  Pure."""

from __future__ import annotations

from omcore.types import VIEW_ONLY, NodeSettings, NodeView
from omview import format as fmt


def settings_sentence(settings: NodeSettings) -> str:
    """Summarise a node's settings in one sentence: which jobs may arrive, and which may leave."""
    if settings.drain:
        return "It is drained: no job arrives or starts."
    if settings.isolated:
        return "It is isolated: on its own."
    come = f"At most {fmt.count(settings.guests_most, 'guest')}" if settings.guests_most > 0 else "Guests"
    come = "No guests come" if settings.guests_why_not else f"{come} may come{' by manual moves' * settings.quiet}"
    if not settings.balance or settings.stay or settings.quiet:
        return f"{come}; jobs leave only manually."
    return (
        f"{come}; {'only guests' if settings.lstay else 'jobs'} leave{' whole' * settings.together} when it is loaded."
    )


def state_words(node: NodeView) -> tuple[str, ...]:
    """Return labels for a node's unusual states, most important first."""
    settings = node.info.settings
    if node.view_only:
        return (VIEW_ONLY,)
    closed = settings.drain or settings.isolated or node.info.forbids_pods or node.needs_update
    states = (
        (node.needs_update, "needs update"),
        (node.info.forbids_pods, "runs no jobs"),
        (settings.drain, "draining" if node.sample.jobs_here + node.sample.jobs_guest else "drained"),
        (settings.isolated, "isolated"),
        (not closed and (settings.guests_why_not or not node.can_guest), "no guests"),
        (settings.stay, "jobs stay"),
        (settings.lstay and not settings.stay, "own jobs stay"),
        (settings.quiet, "quiet"),
    )
    return tuple(words for holds, words in states if holds)
