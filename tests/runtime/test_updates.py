"""Which of two releases is older, and what may pass between them."""

import itertools

import pytest

from omcore.common.releases import rank
from omcore.protocol import messages, requests
from omcore.runtime import updates
from omcore.types import JobId, MoveChoice, NodeId, NodeInfo, NodeSettings


def node(name, version, proto=2, aliases=()):
    return NodeInfo(NodeId(name), 1, name, version=version, proto=proto, settings=NodeSettings(aliases=aliases))


def test_releases_are_ordered_by_their_numbers():
    ranks = [rank(version) for version in ("", "0.2.0+f", "0.2.1+0", "0.3.0.dev+a", "0.3.0+a", "0.10.0", "1.0.0")]
    assert all(one < later for one, later in itertools.pairwise(ranks))


@pytest.mark.parametrize(
    "other", [node("birch", "0.3.0+other"), node("birch", "0.3.0+a", proto=0), node("birch", "", proto=0)]
)
def test_another_build_and_a_node_that_has_said_nothing_are_not_refused(other):
    assert updates.refusal(node("ash", "0.3.0+a"), other, system=False) is None


def test_both_ends_name_the_same_step_with_the_name_that_ssh_knows():
    new, old = node("ash", "0.3.0+a"), node("birch", "0.2.0+b", aliases=("birch.lab",))
    said = {(one.text, one.hint) for one in (updates.refusal(new, old, False), updates.refusal(old, new, False))}
    assert said == {("birch needs an update from omview 0.2.0 to 0.3.0.", "Run on ash: omview add birch.lab")}
    assert updates.refusal(new, old, system=True).hint.endswith("omview service install")


def test_the_newest_node_is_ours_if_we_have_its_release():
    ours, later = node("ash", "0.3.0+a"), node("elm", "0.4.0+c")
    assert updates.newest([node("birch", "0.3.0+b"), node("cedar", "0.2.0+b")], ours) is ours
    assert updates.newest([node("cedar", "0.2.0+b"), later, node("birch", "0.3.0+b")], ours) is later


def test_a_request_about_a_move_is_new_work_if_it_names_a_file_policy():
    job = JobId("a" * 32)
    for files in (None, "auto"):
        asked = requests.Migrate(job, "ash", files=files), requests.MovePart(job, 2, "ash", files=files)
        asked += (requests.AskPlan(job, MoveChoice(files)),)
        assert {*map(requests.chooses_files, asked)} == {bool(files)}


def test_what_running_work_needs_is_no_new_work():
    """A row that is marked by mistake would strand a job in the middle of an update."""
    needed = {messages.Gossip, messages.Forward, messages.ReadOutput, messages.SignalHere, messages.SendCheckpoint}
    needed |= {messages.BringFiles, messages.AskDeputies, messages.DeputyBytes, messages.JoinCalls, messages.Recall}
    modules = {f"omcore.protocol.messages.{name}" for name in ("members", "leases", "terminal", "views")}
    needed |= {row.kind for row in messages.TABLE if row.kind.__module__ in {*modules, "omcore.handoff.messages"}}
    assert [kind for kind in needed if messages.ROWS[kind].new_work] == []
    assert not requests.NEW_WORK & {requests.Signal, requests.Attach, requests.Stop, *requests.LOOKING}
