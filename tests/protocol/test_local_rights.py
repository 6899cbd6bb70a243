"""The table of what front ends ask, and who may ask it of a system engine."""

from __future__ import annotations

from omcore.protocol import requests
from omcore.protocol.requests import CONTROL, ITEMS, ROWS, TABLE, Nature, Who, who_may


def test_no_number_stands_in_the_table_twice() -> None:
    assert len(CONTROL.kinds) == len(TABLE) + len(ITEMS)


def test_what_only_looks_needs_no_root_and_what_changes_a_node_does() -> None:
    assert {kind for kind in requests.LOOKING if who_may(kind) is Who.ROOT} == set()
    assert {kind.__name__ for kind in ROWS if who_may(kind) is Who.ROOT} >= {
        "AcceptKey", "AdmitKey", "Drain", "ExportKey", "Forget", "ImportKey", "Invite", "Join", "Leave",
        "RevokeInvitations", "RotateKey", "SetNode", "ShareKey", "Stop", "TakeSeat",
    }  # fmt: skip


def test_a_login_for_looking_may_ask_all_but_what_programs_keep_to_themselves() -> None:
    asks = {kind for kind in ROWS if kind.__name__.startswith("Ask")}
    assert asks - requests.LOOKING == {requests.AskInside}  # environments hold more than figures


def test_what_is_not_in_it_is_roots() -> None:
    assert who_may(requests.Done) is Who.ROOT


def test_each_request_is_a_question_or_an_order() -> None:
    undecided = [row.kind.__name__ for row in TABLE if not isinstance(row.nature, Nature)]
    assert not undecided, (
        f"Give {undecided} a fourth column in TABLE, in omcore/protocol/requests/__init__.py: "
        "ORDER if it changes something and must be finished when its caller hangs up, else QUESTION."
    )
    assert [row.kind.__name__ for row in TABLE if row.looks and row.nature is Nature.ORDER] == []
