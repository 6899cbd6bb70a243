"""Groups login sessions, and traces chains of ssh logins across nodes.  Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Literal

import msgspec

from omcore.protocol.requests import SessionsSeen
from omcore.types import ClusterView, Connection, ProcKey, SessionProc, SessionView
from omview.model.cluster import node_name

GroupBy = Literal["person", "node", "origin"]
GROUPS: tuple[GroupBy, ...] = ("person", "node", "origin")
IDLE_S = 3600.0
"""A session counts as idle after this many seconds."""
MOST_HOPS = 16
UNKNOWN = "?"


class Hop(msgspec.Struct, frozen=True):
    """One host in a chain of logins."""

    name: str
    node: int | None = None  # None: outside of the cluster
    session: ProcKey | None = None  # the session there; None where none is known


class Path(msgspec.Struct, frozen=True):
    """A session and the chain of logins that leads from the user's machine to its node."""

    session: SessionView
    hops: tuple[Hop, ...]

    @property
    def origin(self) -> Hop:
        """The earliest known host in the chain of logins."""
        return self.hops[0]

    @property
    def is_chain(self) -> bool:
        """True if the user logged in from another known session."""
        return len(self.hops) > 2


def paths(seen: SessionsSeen, view: ClusterView) -> tuple[Path, ...]:
    """Return each session with its chain of logins, by matching its connection to those that other sessions made.

    Addresses are compared as both ends see them, so behind a NAT router a path begins at the router.
    """
    made: dict[Connection, SessionView] = {line: session for session in seen.sessions for line in session.out}
    nodes = addresses(view)
    return tuple(Path(session, _hops(session, made, nodes, view)) for session in seen.sessions)


def addresses(view: ClusterView) -> dict[str, int]:
    """Return the number of the node at each address."""
    return {
        address.rpartition(":")[0].strip("[]"): node.number for node in view.nodes for address in node.info.addresses
    }


def _hops(
    session: SessionView, made: dict[Connection, SessionView], nodes: dict[str, int], view: ClusterView
) -> tuple[Hop, ...]:
    back: list[Hop] = []
    passed: set[ProcKey] = set()
    at = session
    while at.key not in passed and len(back) < MOST_HOPS:
        passed.add(at.key)
        back.append(Hop(node_name(view, at.key.node), at.key.node, at.key))
        before = made.get(at.came_by.turned()) if at.came_by is not None else None
        if before is None:
            back.append(_outside(at, nodes, view))
            break
        at = before
    return tuple(reversed(back))


def _outside(session: SessionView, nodes: dict[str, int], view: ClusterView) -> Hop:
    if session.came_by is None:
        return Hop(session.origin or (UNKNOWN if session.ssh else session.through) or UNKNOWN)
    number = nodes.get(session.came_by.far_address)
    if number is not None:  # from a member, but by no session: a console, a timer
        return Hop(node_name(view, number), number)
    return Hop(session.origin or session.came_by.far_address)


class SessionGroup(msgspec.Struct, frozen=True):
    """Sessions with the same user, node or origin."""

    name: str
    note: str  # the user's origin, or the number of users
    paths: tuple[Path, ...]


def groups(every: Iterable[Path], by: GroupBy, view: ClusterView) -> tuple[SessionGroup, ...]:
    """Return the sessions in groups sorted by name. Each group is sorted by origin, number of hops, then age."""
    found: dict[str, list[Path]] = {}
    for path in every:
        found.setdefault(_group_of(path, by, view), []).append(path)
    return tuple(
        SessionGroup(name, _note(found[name], by), tuple(sorted(found[name], key=_order)))
        for name in sorted(found, key=str.casefold)
    )


def _group_of(path: Path, by: GroupBy, view: ClusterView) -> str:
    if by == "node":
        return node_name(view, path.session.key.node)
    return path.session.user if by == "person" else path.origin.name


def _note(some: list[Path], by: GroupBy) -> str:
    if by == "person":
        where = Counter(path.origin.name for path in some if not path.session.detached)
        if not where:
            return "not logged in"
        address = {path.origin.name: first_line(path) for path in some if first_line(path)}
        name = where.most_common(1)[0][0]
        more = len(where) - 1
        text = name if address.get(name, name) == name else f"{name}  {address[name]}"
        return text + (f"  and {more} more" if more else "")
    people = len({path.session.user for path in some})
    return f"{people} people" if people > 1 else "1 person"


def first_line(path: Path) -> str:
    """Return the client address of a session that is the first in its chain of logins, otherwise ""."""
    line = path.session.came_by
    return line.far_address if line is not None and len(path.hops) == 2 else ""


def _order(path: Path) -> tuple[bool, str, int, float]:
    return path.session.detached, path.origin.name, len(path.hops), -path.session.age_s


def in_front(session: SessionView) -> str:
    """Return the foreground command, after the names of the programs in which it runs, such as mosh and tmux."""
    around = ", ".join(filter(None, (session.through, session.inside)))
    return f"{around}: {session.front}" if around and session.front else session.front


def to_move(session: SessionView) -> SessionProc | None:
    """Return the busiest program that can move; if there is none, the busiest, whose dialog says why it cannot."""
    rank = {True: 2, None: 1, False: 0}
    programs = (proc for proc in session.procs if proc.program or proc.job)
    return max(programs, key=lambda proc: (rank[proc.movable], round(proc.cpu_percent), proc.rss_bytes), default=None)


def in_words(path: Path) -> str:
    """Return a session as a line of text: user, path, terminal, foreground program."""
    way = " → ".join(hop.name for hop in path.hops)
    return "  ".join(word for word in (path.session.user, way, path.session.tty, in_front(path.session)) if word)


def through(every: Iterable[Path], node: int) -> list[Path]:
    """Return the sessions that end when a node goes down: those on it, and those that lead over it."""
    return [path for path in every if any(hop.node == node for hop in path.hops)]


class Sums(msgspec.Struct, frozen=True):
    """The session counts shown above the list on screen 5."""

    sessions: int
    people: int
    chains: int
    idle: int
    detached: int = 0


def sums(every: Iterable[Path]) -> Sums:
    """Count sessions and people."""
    some = list(every)
    detached = sum(path.session.detached for path in some)
    return Sums(
        len(some) - detached,
        len({path.session.user for path in some}),
        sum(path.is_chain for path in some),
        sum((path.session.idle_s or 0.0) >= IDLE_S for path in some),
        detached,
    )
