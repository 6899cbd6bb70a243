"""Decisions of balancers and other events as one list, with their explanations in words.  Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Literal

import msgspec

from omcore.types import (
    ClusterView,
    Considered,
    DecisionView,
    EventView,
    JobView,
    MoveView,
    PastEvent,
    Rule,
    Step,
    Thought,
    Weighed,
    replace,
)
from omview import format as fmt
from omview.model.cluster import job_label, node_name, per_core
from omview.model.workflows import titles

if TYPE_CHECKING:
    from omview.json_text import Json

Views = Literal["all", "moved", "left alone", "events"]
VIEWS: tuple[Views, ...] = ("all", "moved", "left alone", "events")

NEAR_S = 5.0
"""A move is matched to a decision if it starts within this time of it, and to an event if it ends within this time."""

RESULTS = {Step.DONE: "moved", Step.BACK: "taken back", Step.REFUSED: "refused"}
"""How a move ended, in a word."""
_EVENTS = {
    "moved": ("»", "move"),
    "taken back": ("!", "busy"),
    "refused": ("×", "busy"),
    "lost": ("×", "bad"),
    "failed": ("×", "bad"),
    "error": ("×", "bad"),
    "doubt": ("!", "busy"),
}


class LogEntry(msgspec.Struct, frozen=True):
    """A decision of a balancer, or an event."""

    key: str
    at: float  # Unix time
    sign: str
    spec: str
    what: str  # "moved", "left", or the kind of the event
    subject: str
    where: str
    why: str
    loud: bool  # an action was taken; other entries are dimmed
    decision: DecisionView | None = None
    event: EventView | None = None
    user: str = ""  # the job's owner, or the user who logged in or out
    nodes: tuple[str, ...] = ()  # names of the source and of the actual or intended destination
    times: int = 1  # how many decisions this line stands for

    @property
    def word(self) -> str:
        """The display label for `what`. A bare "left" would suggest that the job had gone."""
        if self.decision is None or self.decision.dest is not None:
            return self.what
        return "left alone" if self.decision.job else "no move"

    @property
    def reason(self) -> str:
        """The text at the end of the entry's line."""
        return f"({self.times} alike) " * (self.times > 1) + without_kind(self.what, self.why)


def folded(every: Iterable[LogEntry], keep: str = "") -> tuple[LogEntry, ...]:
    """Fold decisions not to move into the newest with the same reason.  The entry with the key `keep` stays a line."""
    found: list[LogEntry] = []
    places: dict[str, int] = {}
    for entry in every:
        if entry.decision is None or entry.decision.dest is not None:
            found.append(entry)
        elif entry.why in places and entry.key != keep:
            newest = found[places[entry.why]]
            found[places[entry.why]] = replace(newest, times=newest.times + 1)
        else:
            places[entry.why] = len(found)
            found.append(entry)
    return tuple(found)


def last_about(job: JobView, entries: Iterable[LogEntry]) -> LogEntry | None:
    """Return the newest decision about a job, or else the newest event about it.  `entries` are newest first."""
    mine = [entry for entry in entries if (entry.decision.job == job.id if entry.decision else _names(entry, job))]
    return next((entry for entry in mine if entry.decision), mine[0] if mine else None)


def _names(entry: LogEntry, job: JobView) -> bool:
    return entry.event is not None and entry.event.subject.partition(" ")[0] == job_label(job)


class DecisionCounts(msgspec.Struct, frozen=True):
    """The counts of decisions shown above the list on screen 6."""

    decisions: int
    moved: int
    left: int
    failed: int


def entries(
    decisions: Sequence[DecisionView], events: Iterable[tuple[EventView, float]], view: ClusterView, now: float
) -> tuple[LogEntry, ...]:
    """Return decisions and events, newest first, omitting events that duplicate a decision."""
    users = {job.id: job.user for job in view.jobs}
    decided = [
        replace(
            _of_decision(one, view, now),
            user=users.get(one.job, "") if one.job else "",
            nodes=tuple(node_name(view, number) for number in (one.node, one.dest) if number is not None),
        )
        for one in decisions
    ]
    told = {(one.job, one.dest) for one in decisions}
    moves: dict[str, list[tuple[MoveView, float]]] = {}
    for move in view.moves:
        moves.setdefault(move.name, []).append((move, now - move.started_age_s))
    found, titled = decided, titles(view.jobs)
    for event, at in events:
        entry = _of_event(event, at)
        moved = move_of(entry, moves.get(entry.subject, ()))
        if moved is None:
            found.append(replace(entry, subject=titled[entry.subject]) if entry.subject in titled else entry)
        elif moved.by != "balancer" or (moved.job, moved.dest) not in told:
            nodes = node_name(view, moved.source), node_name(view, moved.dest)
            found.append(replace(entry, user=moved.user, nodes=nodes))
    return tuple(sorted(found, key=lambda entry: -entry.at))


def chosen(every: Iterable[LogEntry], view: Views) -> tuple[LogEntry, ...]:
    """Return the log entries in one category: all, events, decisions to move, or decisions not to move."""
    if view == "all":
        return tuple(every)
    if view == "events":
        return tuple(entry for entry in every if entry.event is not None)
    return tuple(entry for entry in every if entry.decision is not None and (entry.what != "left") == (view == "moved"))


def counts(decisions: Iterable[DecisionView]) -> DecisionCounts:
    """Count the balancers' decisions: in all, and by outcome (moved, left alone, move failed)."""
    some = list(decisions)
    moved = sum(one.dest is not None and not failed(one) for one in some)
    bad = sum(failed(one) for one in some)
    return DecisionCounts(len(some), moved, len(some) - moved - bad, bad)


def failed(one: DecisionView) -> bool:
    """Return True if a job should have moved and did not."""
    return one.dest is not None and bool(one.outcome) and one.outcome != "done"


def _of_decision(one: DecisionView, view: ClusterView, now: float) -> LogEntry:
    at = now - one.age_s
    source = node_name(view, one.node)
    name = one.name or source
    key = f"d{one.node}.{one.job or ''}.{round(at)}"
    if one.dest is None:
        where = f"on {source}" if one.job else f"load {fmt.load(per_core(view, one.node, one.load))}"
        return LogEntry(
            key,
            at,
            sign=fmt.ZERO,
            spec="faint",
            what="left",
            subject=name,
            where=where,
            why=one.why,
            loud=False,
            decision=one,
        )
    where = f"{source} → {node_name(view, one.dest)}"
    if failed(one):
        return LogEntry(
            key,
            at,
            sign="×",
            spec="busy",
            what="not moved",
            subject=name,
            where=where,
            why=one.outcome,
            loud=True,
            decision=one,
        )
    if one.rule is Rule.USHER:
        return LogEntry(
            key,
            at,
            sign="!",
            spec="busy",
            what="rescue",
            subject=name,
            where=where,
            why=one.why,
            loud=True,
            decision=one,
        )
    why = one.why if one.gain_s is None else f"gains {fmt.gain(one.gain_s)}"
    return LogEntry(
        key, at, sign="»", spec="move", what="moved", subject=name, where=where, why=why, loud=True, decision=one
    )


def _of_event(event: EventView, at: float) -> LogEntry:
    sign, spec = _EVENTS.get(event.kind, (fmt.ZERO, "muted"))
    loud = event.kind in _EVENTS
    who = event.subject if event.kind == "session" else ""
    return LogEntry(
        key=f"e{event.serial}",
        at=at,
        sign=sign,
        spec=spec,
        what=event.kind,
        subject=event.subject,
        where="",
        why=event.text,
        loud=loud,
        decision=None,
        event=event,
        user=who,
    )


def without_kind(kind: str, text: str) -> str:
    """Return the text of an event for a line that shows its kind already."""
    return "successfully" if text == "ended well" else text.removeprefix("ended " if kind == "failed" else f"{kind} ")


def event_text(event: EventView | PastEvent, view: ClusterView | None) -> str:
    """Return the text of an event, with the node that reported it unless the line names that anyway."""
    text = without_kind(event.kind, event.text)
    source = node_name(view, event.node) if event.node and view else ""
    named = {word.strip(",:;.") for word in f"{event.subject} {text}".split()}
    return f"{text}  [{source}]" if source and source not in named else text


def move_of(entry: LogEntry, moves: Iterable[tuple[MoveView, float]]) -> MoveView | None:
    """Return the move that followed a decision, or that an event is about; `moves` are (move, start time)."""
    if entry.decision is not None:
        return move_decided(entry.decision, entry.at, moves)
    ended = [
        (abs(began + move.total_s - entry.at), move)
        for move, began in moves
        if move.total_s is not None and move.name == entry.subject and RESULTS.get(move.step) == entry.what
    ]
    return _nearest(ended)


def move_decided(one: DecisionView, at: float, moves: Iterable[tuple[MoveView, float]]) -> MoveView | None:
    """Return the move that followed a decision."""
    return _nearest([(abs(began - at), move) for move, began in moves if (move.job, move.dest) == (one.job, one.dest)])


def _nearest(found: list[tuple[float, MoveView]]) -> MoveView | None:
    off, move = min(found, key=lambda pair: pair[0], default=(NEAR_S, None))
    return move if off < NEAR_S else None


def measured(move: MoveView) -> tuple[tuple[str, float | None, float | None], ...]:
    """Return what a move was expected to take and what it took: name, forecast, measured, in seconds."""
    return (
        ("frozen", move.forecast_freeze_s, move.freeze_s),
        ("whole move", move.forecast_total_s, move.total_s),
    )


def decision_fields(view: ClusterView, one: DecisionView, move: MoveView | None = None) -> Json:
    """Return one decision, with its move, for `omview decisions --json`."""
    return {
        "node": node_name(view, one.node),
        "age_s": round(one.age_s, 3),
        "rule": one.rule.value,
        "load": round(one.load, 3),
        "job": one.job,
        "name": one.name,
        "to": None if one.dest is None else node_name(view, one.dest),
        "why": one.why,
        "gain_s": None if one.gain_s is None else round(one.gain_s, 3),
        "outcome": one.outcome,
        "considered": [
            {
                "node": node_name(view, seen.node),
                "load": round(seen.load, 3),
                "load_with": None if seen.load_with is None else round(seen.load_with, 3),
                "age_s": round(seen.age_s, 3),
                "thought": seen.thought.value,
                "why": seen.why,
            }
            for seen in one.considered
        ],
        "weighed": [
            {
                "job": job.job,
                "name": job.name,
                "load": round(job.load, 3),
                "rss_bytes": job.rss_bytes,
                "gain_s": None if job.gain_s is None else round(job.gain_s, 3),
                "why": job.why,
            }
            for job in one.weighed
        ],
        "move": None
        if move is None
        else {
            "step": move.step.value,
            "freeze_s": move.freeze_s,
            "forecast_freeze_s": move.forecast_freeze_s,
            "total_s": move.total_s,
            "forecast_total_s": move.forecast_total_s,
        },
    }


def entry_fields(entry: LogEntry, view: ClusterView, move: MoveView | None = None) -> Json:
    """Return one entry for an exported file, with its time instead of its age."""
    one = entry.decision
    if one is None:
        return {"time": round(entry.at, 3), "event": entry.what, "subject": entry.subject, "text": entry.why}
    told = decision_fields(view, one, move)
    assert isinstance(told, dict)
    del told["age_s"]
    return {"time": round(entry.at, 3), **told}


def question(entry: LogEntry, view: ClusterView) -> str:
    """Return the headline for the explanation of a decision or event."""
    one = entry.decision
    if one is None:
        return f"What happened to {entry.subject}?"
    if one.job is None:
        return f"Why did nothing leave {node_name(view, one.node)}?"
    if one.dest is None:
        return f"Why did {one.name} stay on {node_name(view, one.node)}?"
    return f"Why did {one.name} {'fail to move' if failed(one) else 'go'} to {node_name(view, one.dest)}?"


def answer(entry: LogEntry, view: ClusterView) -> str:
    """Explain a decision or event in a sentence or two."""
    one = entry.decision
    if one is None:
        teller = entry.event.node if entry.event else 0
        return f"Reported by {node_name(view, teller)}: {entry.why}" if teller else entry.why
    source = node_name(view, one.node)
    words = {
        Rule.USHER: "was short of memory",
        Rule.BALANCE: f"had a load of {per_core(view, one.node, one.load):.2f} per core",
    }
    begin = f"{source} {words.get(one.rule, 'was to start it')}."
    if one.dest is None:
        return f"{begin} {_sentence(one.why)}"
    there = next((seen for seen in one.considered if seen.node == one.dest), None)
    text = f"{begin} {_sentence(one.why)}"
    if one.rule is Rule.BALANCE and there is not None:
        text = f"{begin[:-1]}, {node_name(view, there.node)} had {per_core(view, there.node, there.load):.2f}."
    if one.gain_s is not None:
        text += f" After the cost of the move, it was expected to gain {fmt.gain(one.gain_s)}."
    if failed(one):
        text += f" But {one.outcome.rstrip('.')}."
    return text


def in_words(entry: LogEntry, view: ClusterView) -> str:
    """Return an entry as a line of plain text with its time."""
    head = f"{fmt.day(entry.at)} {fmt.clock(entry.at)}  {entry.what}  {entry.subject}  {entry.where}".rstrip()
    return f"{head}: {answer(entry, view)}".rstrip(": ")


def _sentence(text: str) -> str:
    return f"{text[:1].upper()}{text[1:].rstrip('.')}." if text else ""


def considered_job_sign(job: Weighed, one: DecisionView) -> tuple[str, str]:
    """Return the symbol and colour token for a job that the balancer considered."""
    if job.job != one.job:
        return fmt.ZERO, "muted"
    return ("✓", "accent") if one.dest is not None else ("×", "busy")


def verdict(seen: Considered) -> tuple[str, str, str]:
    """Return the symbol, colour token and verdict for a node that the balancer considered."""
    words = seen.thought.value + (f": {seen.why}" if seen.why else "")
    if seen.thought is Thought.ACCEPTED:
        return "✓", "accent", words
    return ("×", "busy", words) if seen.thought is Thought.REFUSED else (fmt.ZERO, "muted", words)
