"""What the view asks its home about directories with many names."""

import stat
from collections import Counter
from types import SimpleNamespace

import msgspec
import pytest

from omcore.files.service import wire
from omcore.files.service.view.known_files import Nodes
from omcore.files.service.view.loop import Future, spawn
from omcore.files.service.view.name_requests import NameRequests
from omcore.files.service.view.names_ahead import NamesAhead
from omcore.files.service.view.shown_owners import ShownOwners


def facts(number, mode=stat.S_IFREG):
    return wire.Facts(mode, *[0] * 8, (0, number, 0), 7, False, False, None, lent=True, watched=True)


class Home:
    """A young directory of files that are named by their numbers, and a view of it."""

    def __init__(self, count):
        self.numbers, self.asked, self.facts = list(range(1, count + 1)), Counter(), facts(0, stat.S_IFDIR)
        self.nodes = Nodes(None, None, ShownOwners())
        self.nodes.meet = lambda *_: None
        self.nodes.root = self.nodes.learn(self.facts)
        points = SimpleNamespace(is_preparing=lambda _: False)
        self.names = NameRequests(None, self, self.nodes, None, points, most_files=100_000)

    def ask(self, _, call):
        self.asked[type(call)] += 1
        lends = isinstance(call, wire.List)
        entries = tuple(wire.Entry(b"%d" % one, facts(one) if lends else None, one, 8, one) for one in self.numbers)
        (answer := Future()).give(wire.Answer(facts=self.facts, entries=entries, complete=lends))
        return answer

    def listed(self):
        self.names._reading[1] = [], False
        return [int(name) for name, *_ in spawn(self.names._entries(self.nodes.root, 1, 0, 0)).result()]


def test_a_busy_directory_is_borrowed_again_only_for_many_new_names_or_after_a_while():
    home = Home(300)
    for new in (1001, 1002, 1003):
        home.numbers.append(new)
        assert home.listed() == home.numbers
    assert home.asked == {wire.List: 1, wire.Scan: 2}
    home.numbers += range(2000, 2100)
    assert (home.listed(), home.asked[wire.List]) == (home.numbers, 2)
    home.nodes.root.listing.listed_at -= 60
    assert (home.listed(), home.asked[wire.List]) == (home.numbers, 3)


@pytest.mark.parametrize(("count", "watched"), [(20, True), (300, False)])
def test_a_small_or_unwatched_directory_is_borrowed_at_each_listing(count, watched):
    home = Home(count)
    home.facts = msgspec.structs.replace(home.facts, watched=watched)
    assert (home.listed(), home.listed(), home.asked) == (home.numbers, home.numbers, {wire.List: 2})


@pytest.mark.parametrize(("uses", "least", "most"), [(100, 0, 0), (300, 1000, 2400), (3000, 5000, 6000)])
def test_the_names_ahead_are_bounded_by_the_uses_and_by_the_views_room(uses, least, most):
    ahead, taken = NamesAhead(most_unused=3000), []
    for _ in range(uses):
        ahead.used()
        if ahead.is_due:
            if ahead.needs_names:
                following = range(ahead.position + 1, ahead.position + 1 + wire.MOST_NAMES)
                ahead.read(tuple(wire.Entry(b"%d" % one, None, position=one) for one in following))
            taken += ahead.take(known={b"7"})
    assert least <= len(taken) <= most
    assert taken == [b"%d" % one for one in range(1, len(taken) + 2) if one != 7][: len(taken)]
