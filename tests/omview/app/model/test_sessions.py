"""Ways of people over nodes, and their groups."""

from __future__ import annotations

import pytest

from omcore.protocol.requests import SessionsSeen
from omcore.types import Connection, replace
from omview.model.session_groups import groups, paths, sums, through
from tests.support import demo

VIEW = demo.view()
SEEN = demo.people()


def names(seen: SessionsSeen = SEEN) -> dict[tuple[str, int], list[str]]:
    return {(p.session.user, p.session.key.node): [hop.name for hop in p.hops] for p in paths(seen, VIEW)}


def test_a_connection_made_by_one_session_is_how_the_next_came() -> None:
    found = names()
    assert found["ana", 4] == ["laptop", "atlas", "delta"]
    assert found["ben", 4] == ["198.51.100.7", "atlas", "cedar", "delta"]
    assert found["chen", 2] == ["console", "birch"]


def test_from_a_member_but_by_no_session() -> None:
    assert names()["root", 2] == ["atlas", "birch"]


def test_where_nothing_is_known_it_says_so() -> None:
    one = replace(SEEN.sessions[0], came_by=None, origin="")
    assert names(SessionsSeen((one,)))["ana", 1] == ["?", "atlas"]


def test_a_circle_of_lies_ends() -> None:
    one, two = SEEN.sessions[0], SEEN.sessions[1]
    a, b = Connection("10.0.0.1", 22, "10.0.0.4", 7), Connection("10.0.0.4", 22, "10.0.0.1", 8)
    one = replace(one, came_by=a, out=(b.turned(),))
    two = replace(two, came_by=b, out=(a.turned(),))
    assert all(len(path.hops) <= 3 for path in paths(SessionsSeen((one, two)), VIEW))


def test_what_ends_with_a_node() -> None:
    users = sorted(path.session.user for path in through(paths(SEEN, VIEW), 1))
    assert users == ["ana", "ana", "ben", "ben", "ben", "root"]


@pytest.mark.parametrize(
    ("by", "first", "note"), [("person", "ana", "laptop"), ("node", "atlas", "2 people"), ("origin", "198", "1 person")]
)
def test_groups(by: str, first: str, note: str) -> None:
    found = groups(paths(SEEN, VIEW), by, VIEW)  # type: ignore[arg-type]
    assert found[0].name.startswith(first)
    assert note in found[0].note
    assert sum(len(group.paths) for group in found) == len(SEEN.sessions)


def test_sums() -> None:
    total = sums(paths(SEEN, VIEW))
    assert (total.sessions, total.people, total.chains, total.idle) == (9, 5, 3, 2)
