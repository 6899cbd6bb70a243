"""A word for a node has one meaning, whatever the nodes call themselves."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from omcore.errors import UsageError
from omcore.language.node_names import check_name, usable_name
from omcore.runtime.known_nodes import Cluster, save_known
from omcore.types import NodeId, NodeInfo

ASH, BIRCH, CEDAR = (NodeId(letter * 64) for letter in "abc")
MISLEADING = ["3", "home", "best", "all", CEDAR, "--yes", "cedar(3)", "birch; true #", "$(true)", ""]


def three(state: Path) -> Cluster:
    cluster = Cluster(NodeInfo(ASH, 1, "ash"), state)
    cluster.set_members([(ASH, 1), (BIRCH, 2), (CEDAR, 3)])
    return cluster


@pytest.mark.parametrize("stored", [False, True])
@pytest.mark.parametrize("name", MISLEADING)
def test_a_peers_name_is_a_plain_word_that_means_nothing_else(tmp_path: Path, name: str, stored: bool) -> None:
    info = NodeInfo(BIRCH, 2, name, serial=1)
    if stored:
        save_known(tmp_path, [info])
    cluster = three(tmp_path)
    if not stored:
        assert cluster.learn(info, itself=True)
    shown = cluster.name(BIRCH)
    assert name != shown == shlex.quote(shown) == usable_name(shown)
    assert [cluster.find(word) for word in (shown, "3", CEDAR)] == [BIRCH, CEDAR, CEDAR]


def test_a_name_that_begins_another_nodes_key_means_neither(tmp_path: Path) -> None:
    cluster = three(tmp_path)
    cluster.learn(NodeInfo(BIRCH, 2, CEDAR[:8], serial=1), itself=True)
    with pytest.raises(UsageError, match="2 nodes"):
        cluster.find(CEDAR[:8])


@pytest.mark.parametrize("name", ["1", "home"])
def test_a_misleading_name_is_refused_with_one_that_works(name: str) -> None:
    with pytest.raises(UsageError) as refusal:
        check_name(name)
    check_name(refusal.value.hint.split()[-1])
