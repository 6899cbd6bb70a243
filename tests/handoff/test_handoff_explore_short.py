"""The smallest worlds of the explorer, so that `make test` sees a broken invariant of the handoff."""

import pytest

from omcore.types import replace
from tests.handoff.explorer import Bounds, Explorer, Healer, Violation, sizes
from tests.handoff.kit import name, source_resumes_on_a_timeout

pytestmark = pytest.mark.usefixtures("no_search_for_cycles")

TINY = [
    Bounds(home="d", eager=True),
    Bounds(home="s", failures=1, eager=True),
    Bounds(home="s", sync_failures=1, eager=True),
    Bounds(home="s", locks=True, eager=True),
]


@pytest.mark.parametrize("bounds", TINY, ids=name)
def test_every_order_of_events_ends_with_one_copy(bounds):
    explorer = Explorer(bounds)
    worlds = explorer.run()
    healer = Healer(explorer)
    for world in {one._replace(net=0, left=()) for one in worlds}:
        healer.check(world)
    assert sizes(worlds) > 400


def test_so_small_a_world_shows_a_source_that_resumes_unasked(monkeypatch):
    bounds = replace(source_resumes_on_a_timeout(monkeypatch), home="d", eager=True)
    with pytest.raises(Violation):
        Explorer(bounds).run()
