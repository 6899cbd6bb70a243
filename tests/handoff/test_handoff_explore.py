"""Everything that can happen to the real handoff machines within bounds: never two copies, never none, a quiet end."""

from __future__ import annotations

import os

import pytest

from tests.handoff.explorer import Bounds, Explorer, Healer, sizes
from tests.handoff.kit import name
from tests.support.tiers import long_except

pytestmark = pytest.mark.usefixtures("no_search_for_cycles")

# Under a minute each; `make test-rest` has a quarter of them.
SMALL = [
    Bounds(),
    Bounds(home="s"),
    Bounds(home="d"),
    Bounds(cancels=1),
    Bounds(home="s", exits=1, eager=True),
    Bounds(home="d", failures=1),
    Bounds(home="s", failures=1, eager=True),
    Bounds(home="d", deaths=1, eager=True),
    Bounds(home="s", sync_failures=1),
    Bounds(home="d", engine_crashes=1, eager=True),
    Bounds(home="d", node_crashes=1, crashing="s", eager=True, decisions=1),
    Bounds(home="s", oaths=1, eager=True),
    Bounds(locks=True, home="s", cancels=1, eager=True),
    Bounds(locks=True, home="d", failures=1, eager=True),
    Bounds(locks=True, home="d", engine_crashes=1, eager=True),
    Bounds(home="s", node_crashes=1, crashing="d", eager=True, oaths=1),
    Bounds(takeovers=1, eager=True),
    Bounds(takeovers=1, home="d", eager=True),
    Bounds(takeovers=1, home="s", exits=1, eager=True),
    Bounds(takeovers=1, home="s", failures=1, eager=True),
    Bounds(takeovers=1, home="s", sync_failures=1, engine_crashes=1, crashing="d", eager=True),
    Bounds(noted=True, home="s", node_crashes=1, crashing="d", decisions=1, eager=True),
    Bounds(noted=True, home="s", engine_crashes=1, sync_failures=1, crashing="d", eager=True),
    Bounds(part=True, home="d", failures=1),
    Bounds(part=True, home="d", engine_crashes=1, eager=True),
    Bounds(part=True, home="d", node_crashes=1, crashing="s", eager=True, decisions=1),
    Bounds(part=True, home="s", deaths=1, eager=True),
    Bounds(part=True, locks=True, home="s", cancels=1, eager=True),
    Bounds(part=True, locks=True, home="d", failures=1, eager=True),
    Bounds(part=True, locks=True, home="d", engine_crashes=1, eager=True),
    Bounds(part=True, locks=True, home="s", engine_crashes=1, eager=True),
    Bounds(part=True, locks=True, home="s", node_crashes=1, crashing="d", eager=True, decisions=1),
    Bounds(part=True, locks=True, home="s", deaths=1, eager=True),
    Bounds(drops=1, home="s", engine_crashes=1, eager=True),
    Bounds(drops=1, home="d", exits=1, eager=True),
    Bounds(drops=1, takeovers=1, eager=True),
    Bounds(drops=1, home="s", node_crashes=1, crashing="d", oaths=1, eager=True),
]

# OMVIEW_EXPLORE=1 adds these, for changes of the protocol.
BIG = [
    Bounds(locks=True, cancels=1),
    Bounds(locks=True, deaths=1, cancels=1, eager=True),
    Bounds(locks=True, engine_crashes=1, cancels=1, eager=True),
    Bounds(locks=True, node_crashes=1, decisions=1, eager=True),
    Bounds(locks=True, home="s", sync_failures=1, engine_crashes=1, eager=True),
    Bounds(home="s", node_crashes=1, crashing="d", eager=True, oaths=1, decisions=1),
    Bounds(oaths=2, eager=True),
    Bounds(node_crashes=1, crashing="s", eager=True, oaths=1),
    Bounds(node_crashes=1, crashing="d", eager=True, oaths=1, decisions=1),
    Bounds(home="s", node_crashes=1, crashing="d", eager=True, decisions=1),
    Bounds(home="s", engine_crashes=1),
    Bounds(home="d", sync_failures=1, engine_crashes=1, eager=True),
    Bounds(engine_crashes=1),
    Bounds(home="s", engine_crashes=2),
    Bounds(node_crashes=1, crashing="h", eager=True),
    Bounds(node_crashes=1, crashing="s", eager=True, decisions=1),
    Bounds(node_crashes=1, crashing="d", eager=True, decisions=1),
    Bounds(home="s", node_crashes=1),
    Bounds(home="d", node_crashes=1),
    Bounds(sync_failures=1, node_crashes=1, crashing="h", eager=True),
    Bounds(exits=1, failures=1, engine_crashes=1, eager=True),
    Bounds(home="s", moves=("d", "s"), eager=True),
    Bounds(home="s", moves=("d", "s"), engine_crashes=1, eager=True),
    Bounds(home="s", node_crashes=2, decisions=1, eager=True),
    Bounds(noted=True, node_crashes=1, crashing="sd", decisions=1, eager=True),
    Bounds(noted=True, home="s", node_crashes=2, decisions=1, eager=True),
    Bounds(takeovers=1, home="s"),
    Bounds(takeovers=1, home="s", engine_crashes=1, eager=True),
    Bounds(takeovers=1, home="d", engine_crashes=1, eager=True),
    Bounds(takeovers=1, home="s", node_crashes=1, decisions=1, eager=True),
    Bounds(takeovers=1, home="d", node_crashes=1, crashing="sd", decisions=1, eager=True),
    Bounds(takeovers=1, home="s", node_crashes=1, crashing="d", decisions=1, oaths=1, eager=True),
    Bounds(takeovers=1, locks=True, home="s", cancels=1, eager=True),
    Bounds(takeovers=2, home="s", failures=1, eager=True),
    Bounds(drops=1),
    Bounds(drops=1, engine_crashes=1, node_crashes=1, decisions=1, eager=True),
    Bounds(drops=2, home="s", moves=("d", "s"), exits=1, sync_failures=1, eager=True),
]


def explore(bounds: Bounds) -> None:
    """All orders; then, from every combination of node states, an empty network and no more faults."""
    explorer = Explorer(bounds)
    worlds = explorer.run()
    healer = Healer(explorer)
    for world in {w._replace(net=0, left=()): w for w in worlds}.values():
        healer.check(world)
    assert sizes(worlds) > 100


@pytest.mark.slow
@pytest.mark.timeout(1800)  # pure computation, which a slow and busy machine stretches tenfold
@pytest.mark.parametrize("bounds", long_except(SMALL, *SMALL[1:29:4], SMALL[28]), ids=name)
def test_no_order_of_events_breaks_an_invariant(bounds: Bounds) -> None:
    explore(bounds)


@pytest.mark.slow
@pytest.mark.timeout(7200)
@pytest.mark.skipif("OMVIEW_EXPLORE" not in os.environ, reason="set OMVIEW_EXPLORE=1: minutes to hours")
@pytest.mark.parametrize("bounds", BIG, ids=name)
def test_no_order_of_events_breaks_an_invariant_at_length(bounds: Bounds) -> None:
    explore(bounds)
