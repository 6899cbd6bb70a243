"""Parses alert rules such as `load>4 for 60s -> notify, migrate best`, and decides when they fire.  Pure.

    [nodes|jobs|processes] FILTER [for TIME] -> ACTION[, ACTION]...

A rule is about nodes unless it says otherwise.  Its filter must match at every check for the whole time.  Then the rule
fires once, and again only after a minute without a match.  Only moves are repeated while the filter goes on matching,
one job at a time, because moving one job may not be enough.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Literal, cast

import msgspec

from omcore.errors import UsageError
from omcore.language import units
from omcore.language.fields import NODES, PROCESSES, Seen
from omcore.language.query import Test, parse
from omcore.types import JobId, NodeView, PastAlert

About = Literal["nodes", "jobs", "processes"]
DEEDS = ("notify", "mark", "lock", "migrate best")
CHANGING = ("lock", "migrate best")
"""Actions that are carried out only if `alerts_act` is set."""
CALM_S = 60.0  # after this long without a match, a rule can fire again
GAP_S = 20.0  # after this long without a check, earlier matches no longer count
MOVE_EVERY_S = 60.0
MOST_THINGS = 1000
MOST_CHARS = 400
EXAMPLE = "For example: load>4 for 60s -> notify"
_FOR = re.compile(r"(?:^|(.*)\s)for\s+(\d[\d.]*\s*[a-zA-Z]*)", re.DOTALL)


class Rule(msgspec.Struct, frozen=True):
    """A parsed alert rule, with its filter compiled for nodes, jobs or processes."""

    text: str
    about: About
    for_s: float
    deeds: tuple[str, ...]
    of_node: Test[NodeView] | None = None
    of_process: Test[Seen] | None = None

    @property
    def moves(self) -> bool:
        """Return True if the rule moves jobs."""
        return "migrate best" in self.deeds


def parse_rule(text: str) -> Rule:
    """Parse a rule.  Raises `UsageError` that says what is expected."""
    if len(text) > MOST_CHARS:
        raise UsageError(f"An alert rule can have at most {MOST_CHARS} characters.")
    condition, arrow, told = text.rpartition("->")
    if not arrow:
        raise UsageError(f"{text.strip() or 'An empty rule'}: after the condition an arrow is expected.", EXAMPLE)
    deeds = tuple(dict.fromkeys(" ".join(action.split()) for action in re.split(r"[,|]", told)))
    for action in deeds:
        if action not in DEEDS:
            raise UsageError(f"Unknown alert action '{action}'. Use one of: {', '.join(DEEDS)}.", EXAMPLE)
    condition, for_s = _split_duration(condition)
    first, _, rest = condition.partition(" ")
    about: About = cast(About, first) if first in {"nodes", "jobs", "processes"} else "nodes"
    words = rest if first == about else condition
    if about == "processes" and any(action in CHANGING for action in deeds):
        raise UsageError("A rule about processes can only notify and mark.", "Begin with: jobs")
    of_node = parse(words, NODES) if about == "nodes" else None
    of_process = parse(words, PROCESSES) if about != "nodes" else None
    if of_node is None and of_process is None:
        raise UsageError("An alert rule needs a condition.", EXAMPLE)
    return Rule(" ".join(text.split()), about, for_s, deeds, of_node, of_process)


def _split_duration(condition: str) -> tuple[str, float]:
    """Split "FILTER for 60s" into the filter and the time."""
    match = _FOR.fullmatch(condition.strip())
    if match is None:
        return condition.strip(), 0.0
    if (seconds := units.parse(match[2], units.SECONDS)) is not None:
        return (match[1] or "").strip(), seconds
    if re.fullmatch(r"\d{1,6}\s*[a-z]*", match[2]):
        raise UsageError(f"for {match[2]}: a time is expected, such as 60s, 5m or 1h.", EXAMPLE)
    return condition.strip(), 0.0  # text to search for, such as "for 10.0.0.1"


class AlertSubject(msgspec.Struct, frozen=True, eq=False):
    """The node, job or process that an alert is about.  Equality ignores its name and the node where a job runs."""

    job: JobId | Literal[""]
    pid: int
    number: int  # of the node; 0 for a job
    name: str
    node: int  # where it is now

    @property
    def _identity(self) -> tuple[str, int, int]:
        return self.job, self.pid, self.number

    def __eq__(self, other: object) -> bool:
        return isinstance(other, AlertSubject) and self._identity == other._identity

    def __hash__(self) -> int:
        return hash(self._identity)

    def __lt__(self, other: AlertSubject) -> bool:
        return self._identity < other._identity


class Watch:
    """Tracks which nodes, jobs or processes match one alert rule, since when, and for which it has fired."""

    def __init__(self, rule: Rule) -> None:
        self.rule = rule
        self._since: dict[AlertSubject, float] = {}
        self._calm: dict[AlertSubject, float] = {}  # fired already; the time since which it no longer matches
        self._fired: dict[AlertSubject, float] = {}
        self._looked = float("-inf")

    def judge(
        self, holding: Iterable[AlertSubject], now: float
    ) -> tuple[tuple[AlertSubject, ...], tuple[AlertSubject, ...]]:
        """Record the rule's current matches; return those for which it fires, and those due for another move."""
        if now - self._looked > GAP_S:
            self._since = {thing: now if thing not in self._fired else at for thing, at in self._since.items()}
        self._looked = now
        holds = {thing: thing for thing in sorted(holding)[:MOST_THINGS]}
        for thing in holds:
            began = self._since.pop(thing, now)
            self._since[thing] = began  # under its newest name and place
            self._calm.pop(thing, None)
        for thing in [thing for thing in self._since if thing not in holds]:
            if thing not in self._fired or now - self._calm.setdefault(thing, now) >= CALM_S:
                for known in (self._since, self._calm, self._fired):
                    known.pop(thing, None)
        due = [thing for thing in holds if now - self._since[thing] >= self.rule.for_s]
        new = tuple(thing for thing in due if thing not in self._fired)
        pause = max(self.rule.for_s, MOVE_EVERY_S)
        again = tuple(
            thing for thing in due if self.rule.moves and thing not in new and now - self._fired[thing] >= pause
        )
        self._fired.update(dict.fromkeys((*new, *again), now))
        return new, again

    def holding(self) -> tuple[tuple[AlertSubject, float, bool], ...]:
        """Return each match of the rule, since when it has matched, and whether that is long enough to fire."""
        return tuple((thing, at, thing in self._fired) for thing, at in self._since.items() if thing not in self._calm)


def past_alerts(
    rule: Rule, minutes: Iterable[tuple[float, Sequence[NodeView]]], minute_s: float = 60.0
) -> tuple[PastAlert, ...]:
    """Return when a rule about nodes would have fired, newest first.

    `minutes` holds Unix seconds and the nodes at that time, in order.
    """
    assert rule.of_node is not None
    since: dict[int, tuple[float, float]] = {}  # node: from, up to
    found: list[PastAlert] = []

    def over(node: int) -> None:
        start, end = since.pop(node)
        if end - start >= rule.for_s:
            found.append(PastAlert(node, start + rule.for_s, end - start - rule.for_s))

    for at, nodes in minutes:
        for node in nodes:
            known = since.get(node.number)
            if known is not None and at - known[1] > minute_s / 2:
                over(node.number)  # a gap in what is known
                known = None
            if rule.of_node(node):
                since[node.number] = (known[0] if known else at, at + minute_s)
            elif known is not None:
                over(node.number)
    for number in list(since):
        over(number)
    return tuple(sorted(found, key=lambda one: -one.at))
