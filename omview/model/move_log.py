"""The log on screen 4: ended moves, interleaved with node events and decisions not to move.  Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from omcore.types import BY_HOME, BY_PROCESSOR, BY_SHARING, ClusterView, MoveView
from omview import format as fmt
from omview.model.cluster import node_name
from omview.model.decisions import RESULTS, LogEntry, folded, move_of

BETWEEN = 3  # other lines between two moves: a balancer leaves jobs alone far more often than it moves one
_OF_NODES = frozenset(("set", "lost", "back", "joined", "left", "doubt"))
_ASKED = {
    "you": "by a person",
    "drain": "by a drain",
    "balancer": "by the balancer",
    "queue": "by the queue, to make room",
    "owner": "because the node's owner came back",
    "suspension": "so that the job could be suspended",
    BY_HOME: "because the job needed its home",
    BY_PROCESSOR: "because the job needed an instruction that its node lacked",
    BY_SHARING: "because the worker needed its job's node",
}

MoveLogLine = MoveView | LogEntry | int
"""A line of the move log. An integer is a count of omitted entries."""


def lines(moves: Sequence[tuple[MoveView, float]], entries: Sequence[LogEntry]) -> list[MoveLogLine]:
    """Merge (move, start time) pairs and log entries into one list. Inputs and result are newest first."""
    others = [entry for entry in folded(entries) if entry.what in _OF_NODES]
    found: list[MoveLogLine] = []
    for move, began in moves:
        newer = [entry for entry in others if entry.at > began]
        others = others[len(newer) :]
        found += newer if len(newer) <= BETWEEN else [*newer[: BETWEEN - 1], len(newer) - BETWEEN + 1]
        found.append(move)
    return [*found, *others]


def explaining(move: MoveView, began: float, entries: Sequence[LogEntry], view: ClusterView) -> LogEntry:
    """Return the balancer's decision that led to an ended move, else an entry that says who asked for it."""
    for entry in entries:
        if entry.decision is not None and move_of(entry, [(move, began)]) is not None:
            return entry
    way = f"from {node_name(view, move.source)} to {node_name(view, move.dest)}"
    why = f"The move {way} was requested {asked_by(move)}. {fmt.with_hint(move.error, move.hint)}".strip()
    return LogEntry(
        key=move.id,
        at=began + (move.total_s or 0.0),
        sign="",
        spec="",
        what=RESULTS[move.step],
        subject=move.name,
        where="",
        why=why,
        loud=True,
    )


def asked_by(move: MoveView) -> str:
    """Return who wanted a move: "by a drain"."""
    return _ASKED.get(move.by, f"by {move.by}")


def asker(move: MoveView) -> str:
    """Return who requested a move, for the log. "owner" becomes "node's owner", as it is not the job's owner."""
    return "node's owner" if move.by == "owner" else move.by


def outcomes(ended: Sequence[MoveView]) -> str:
    """Count ended moves by result: "5 moved, 1 refused"."""
    counts = Counter(move.step for move in ended)
    return ", ".join(f"{counts[step]} {word}" for step, word in RESULTS.items() if counts[step]) or "0 moved"


def is_about_job(entry: LogEntry, view: ClusterView) -> bool:
    """Return True if a log entry is about a job rather than a current or former node."""
    if entry.decision is not None:
        return bool(entry.decision.job)
    return entry.what not in ("joined", "left") and all(node.name != entry.subject for node in view.nodes)
