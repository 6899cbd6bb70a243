"""`omview rebalance`: before and after first, then the moves, and what became of them."""

from __future__ import annotations

import json

import pytest

from omcore.errors import Refused
from omcore.types import ProposedMove, RebalanceView, Rule, replace
from tests.omview.cli.fake import WORKER, FakeClient, Omview

MOVE = ProposedMove(WORKER, "worker", 2, 1, Rule.BALANCE, 12.3, (3.0, 2.0), (0.0, 1.0))
PLAN = RebalanceView((MOVE,), ((1, 0.0, 1.0), (2, 3.0, 2.0)), 0.5, 0.75)


@pytest.fixture
def planned(client: FakeClient) -> FakeClient:
    client.rebalanced = PLAN
    return client


def test_a_dry_run_shows_before_and_after_and_moves_nothing(planned: FakeClient, omview: Omview) -> None:
    said = omview("rebalance", "--dry-run")
    lines = said.out.splitlines()
    assert lines[1].split() == ["worker", "birch", "ash", "12", "s", "less", "loaded", "there"]
    assert lines[4].split() == ["ash", "0.00", "1.00"]
    assert lines[-1] == "balance 50% -> 75%"
    assert (said.code, planned.told) == (0, [])


def test_the_moves_are_made_and_a_failure_is_named(planned: FakeClient, omview: Omview) -> None:
    said = omview("rebalance")
    assert (said.code, said.err) == (0, "moved  worker  birch -> ash\n")
    assert planned.told == [("migrate", WORKER, "1")]
    planned.result = Refused("worker is locked.")
    said = omview("rebalance")
    assert (said.code, said.err) == (1, "omview: worker stays on birch: worker is locked.\n")


def test_where_nothing_helps_it_says_so(client: FakeClient, omview: Omview) -> None:
    assert omview("rebalance").out == "No move would help: there is no load, or no other node\n"


def test_where_nothing_helps_it_names_the_nodes_that_take_no_guests(client: FakeClient, omview: Omview) -> None:
    client.rebalanced = RebalanceView((), ((1, 0.0, 0.0), (2, 3.0, 3.0)), 0.5, 0.5)
    closed = replace(client.view.nodes[0], can_guest=False, why_not="it takes no guests (block)")
    client.view = replace(client.view, nodes=(closed, *client.view.nodes[1:]))
    assert omview("rebalance").out == "No move would help: balance 50%\nash: it takes no guests (block)\n"


def test_json_has_the_promised_fields(planned: FakeClient, omview: Omview) -> None:
    found = json.loads(omview("rebalance", "--dry-run", "--json").out)
    assert " ".join(found) == "balance balance_after nodes moves"
    assert " ".join(found["nodes"][0]) == "name load load_after"
    assert " ".join(found["moves"][0]) == "job name from to rule gain_s"
