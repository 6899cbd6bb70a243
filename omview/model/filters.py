"""The fields and flags that the filters of screens 4, 5 and 6 know of moves, sessions and decisions.  Pure.

Those of processes, jobs and nodes are in `omcore/language/fields.py`, because commands and alert rules use them, too.
"""

from __future__ import annotations

import msgspec

from omcore.language.query import Number, Vocabulary
from omcore.types import ClusterView, MoveView
from omview.model.cluster import ENDS, node_name
from omview.model.decisions import RESULTS, LogEntry
from omview.model.session_groups import Path, in_front


class Moved(msgspec.Struct, frozen=True):
    """A move with the names of its nodes."""

    move: MoveView
    source: str
    dest: str


def named(move: MoveView, view: ClusterView) -> Moved:
    """Return a move with the names of its nodes."""
    return Moved(move, node_name(view, move.source), node_name(view, move.dest))


def _result(one: Moved) -> str:
    return RESULTS.get(one.move.step, one.move.step.value)


def _any(needle: str, *texts: str) -> bool:
    return any(needle in text.lower() for text in texts)


MOVES: Vocabulary[Moved] = Vocabulary(
    numbers={
        "frozen": Number(lambda one: one.move.freeze_s, "seconds"),
        "total": Number(lambda one: one.move.total_s, "seconds"),
        "shipped": Number(lambda one: one.move.bytes_done, "bytes"),
        "age": Number(lambda one: one.move.started_age_s, "seconds"),
    },
    texts={
        "name": lambda one: one.move.name,
        "user": lambda one: one.move.user,
        "from": lambda one: (one.source, str(one.move.source)),
        "to": lambda one: (one.dest, str(one.move.dest)),
        "node": lambda one: (one.source, str(one.move.source), one.dest, str(one.move.dest)),
        "by": lambda one: one.move.by,
        "result": _result,
    },
    flags={"running": lambda one: one.move.step not in ENDS},
    search=lambda one, needle: _any(
        needle, one.move.name, one.move.user, one.source, one.dest, one.move.by, _result(one), one.move.error
    ),
)

SESSIONS: Vocabulary[Path] = Vocabulary(
    numbers={
        "idle": Number(lambda path: path.session.idle_s, "seconds"),
        "age": Number(lambda path: path.session.age_s, "seconds"),
        "cpu": Number(lambda path: path.session.cpu_percent, "%"),
        "mem": Number(lambda path: path.session.rss_bytes, "bytes"),
        "movable": Number(lambda path: path.session.movable),
    },
    texts={
        "user": lambda path: path.session.user,
        "node": lambda path: (path.hops[-1].name, str(path.session.key.node)),
        "from": lambda path: tuple(hop.name for hop in path.hops[:-1]),
        "tty": lambda path: path.session.tty,
        "command": lambda path: path.session.front,
    },
    flags={"ssh": lambda path: path.session.ssh, "chain": lambda path: path.is_chain},
    search=lambda path, needle: _any(
        needle, path.session.user, path.session.tty, in_front(path.session), *(hop.name for hop in path.hops)
    ),
)

ENTRIES: Vocabulary[LogEntry] = Vocabulary(
    numbers={},
    texts={
        "kind": lambda entry: entry.what,
        "name": lambda entry: entry.subject,
        "user": lambda entry: entry.user,
        "from": lambda entry: entry.nodes[:1] if len(entry.nodes) > 1 else (),
        "to": lambda entry: entry.nodes[1:],
        "node": lambda entry: entry.nodes or entry.subject,
    },
    flags={"decided": lambda entry: entry.decision is not None},
    search=lambda entry, needle: _any(
        needle, entry.what, entry.word, entry.subject, entry.where, entry.why, entry.user
    ),
)
