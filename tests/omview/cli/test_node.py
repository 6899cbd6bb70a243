"""`omview node`: what it shows, what it asks for."""

from __future__ import annotations

import json

import pytest

from omcore.errors import Refused
from omcore.types import DrainView, NodeSettings, replace
from tests.omview.cli.fake import FakeClient, Omview


@pytest.fixture
def stubborn(client: FakeClient) -> FakeClient:
    ash, birch, *others = client.view.nodes
    info = replace(birch.info, settings=NodeSettings(stay=True, speed=1.5, guests_most=3))
    client.view = replace(client.view, nodes=(ash, replace(birch, info=info), *others))
    return client


def test_it_sends_the_words_for_the_node_that_is_meant(client: FakeClient, omview: Omview) -> None:
    said = omview("node", "birch", "stay", "on", "max-guests", "3")
    assert (said.code, said.out) == (0, "2: stay on max-guests 3\n")
    assert client.told == [("set_node", "2", ("stay", "on", "max-guests", "3"))]


def test_several_nodes_are_told_at_once_and_one_that_refuses_stops_no_other(
    client: FakeClient, omview: Omview, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert omview("node", "all", "balance", "on").out == "1: balance on\n2: balance on\n3: balance on\n"
    assert omview("node", "birch,ash", "stay", "on").out == "2: stay on\n1: stay on\n"

    async def refuse_birch(node: str, words: tuple[str, ...]) -> str:
        if node == "2":
            raise Refused("Only root may do that.")
        return node

    monkeypatch.setattr(client, "set_node", refuse_birch)
    said = omview("node", "all", "balance", "on")
    assert (said.code, said.out, said.err) == (1, "1\n3\n", "omview: birch: Only root may do that.\n")


def test_what_moves_jobs_stands_alone(client: FakeClient, omview: Omview) -> None:
    said = omview("node", "birch", "expel", "stay", "on")
    assert (said.code, client.told) == (1, [])
    assert "expel and stay and on cannot be used together" in said.err
    client.drained = [DrainView(2, "birch", "expel")]
    said = omview("node", "birch", "expel")
    assert (said.code, said.out) == (0, "birch has no guests and takes none (block); 0 jobs left it.\n")
    assert client.told == [("drain", "2", "expel", 0.0)]


def test_an_unknown_node_is_refused_and_nothing_is_sent(client: FakeClient, omview: Omview) -> None:
    said = omview("node", "brich", "stay", "on")
    assert (said.code, client.told) == (1, [])
    assert "did you mean birch?" in said.err


def test_it_shows_the_true_state_with_what_it_means(stubborn: FakeClient, omview: Omview) -> None:
    said = omview("node", "birch").out.splitlines()
    assert said[0] == "balance     off    jobs are moved away only manually"
    assert said[1] == "stay        on     no job moves away automatically"
    assert said[3].startswith("block       off ")
    assert said[5].endswith("of a core, set manually")
    assert said[6] == "max-guests  3      set manually"
    assert "stay, speed 1.5, max-guests 3" in omview("nodes").out


def test_json_has_the_promised_fields(stubborn: FakeClient, omview: Omview) -> None:
    found = json.loads(omview("node", "birch", "--json").out)
    wished = {
        "balance": False,
        "stay": True,
        "lstay": False,
        "block": False,
        "quiet": False,
        "drain": False,
        "isolated": False,
        "speed": 1.5,
        "max_guests": 3,
    }
    assert found == {"name": "birch", "number": 2, "settings": wished}
    assert [one["settings"]["stay"] for one in json.loads(omview("nodes", "--json").out)] == [False, True, False]


@pytest.mark.parametrize("what", ["expel", "bring", "isolate", "rejoin"])
def test_actions_take_lists_and_print_json(client: FakeClient, omview: Omview, what: str) -> None:
    client.drained = [DrainView(2, "birch", what)]
    assert omview("node", "birch,nosuch", what).code == 1
    assert omview("node", "birch,ash", what).code == 0
    assert client.told == [("drain", "2", what, 0.0), ("drain", "1", what, 0.0)]
    one = json.loads(omview("node", "birch", what, "--json").out)
    assert (one["node"], one["what"]) == ("birch", what)
    assert json.loads(omview("node", "all", what, "--json").out) == [one] * 3


def test_a_node_that_refuses_an_action_stops_no_other(
    client: FakeClient, omview: Omview, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse_birch(node: str, what: str, deadline_s: float, *, accept):
        if node == "2":
            raise Refused("Only root may do that.")
        yield DrainView(int(node), node, what)

    monkeypatch.setattr(client, "drain_node", refuse_birch)
    said = omview("node", "all", "expel", "--json")
    assert (said.code, said.err) == (1, "omview: birch: Only root may do that.\n")
    assert [one["node"] for one in json.loads(said.out)] == ["1", "3"]


def test_a_change_is_reported_as_json(client: FakeClient, omview: Omview) -> None:
    birch = {"name": "birch", "number": 2, "result": "2: stay on"}
    assert json.loads(omview("node", "birch", "stay", "on", "--json").out) == birch
    assert json.loads(omview("node", "ash,birch", "stay", "on", "--json").out)[1:] == [birch]


def test_the_settings_of_several_nodes_are_shown(stubborn: FakeClient, omview: Omview) -> None:
    assert f"\n\nbirch:\n{omview('node', 'birch').out}" in omview("node", "all").out
    assert [one["settings"]["stay"] for one in json.loads(omview("node", "ash,birch", "--json").out)] == [False, True]
