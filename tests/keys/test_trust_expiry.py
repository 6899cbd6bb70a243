"""Passes that run out, in simulated time: renewed for the living, over for the absent, in spite of wrong clocks."""

from __future__ import annotations

import pytest

from omcore.keys.keys import ClusterKey, generate_cluster_key
from omcore.keys.pass_expiry import DAY_S, LAST_S, due, expired
from omcore.keys.passes import Role
from omcore.keys.roster import Roster
from omcore.types import NodeId

NOW = 1_800_000_000.0
HOUR_S = 3600.0
ASH, BIRCH, CEDAR = (NodeId(digit * 64) for digit in "123")


@pytest.fixture(scope="module")
def key() -> ClusterKey:
    return generate_cluster_key()


@pytest.fixture
def roster(key: ClusterKey) -> Roster:
    """Three members without an end; ash and birch hold the key."""
    made = Roster.new(key.public)
    for node in (ASH, BIRCH, CEDAR):
        made.admit(key, node, ASH, NOW, keyholder=node != CEDAR)
    return made


def turn(roster: Roster, key: ClusterKey, now: float, up: set[NodeId], first: bool = True) -> list[NodeId]:
    """A keyholder looks once; whom it renewed."""
    found = due(roster, up.__contains__, now, first)
    for node in found:
        roster.renew(key, node, now)
    return found


def test_without_the_setting_nothing_runs_out(roster: Roster, key: ClusterKey) -> None:
    assert turn(roster, key, NOW + 4000 * DAY_S, {ASH, BIRCH, CEDAR}) == []
    assert len(roster.members(NOW + 4000 * DAY_S)) == 3


@pytest.mark.parametrize("skew_h", [-11, 0, 11])
def test_the_living_are_members_for_ever_though_clocks_differ_and_the_absent_are_out(
    roster: Roster, key: ClusterKey, skew_h: int
) -> None:
    """A month with passes of one day; cedar sleeps from the tenth day on, somebody's clock is 11 hours wrong."""
    roster.life_s = DAY_S
    renewed = 0
    for hour in range(30 * 24):
        now = NOW + hour * HOUR_S
        up = {ASH, BIRCH, CEDAR} if hour < 240 else {ASH, BIRCH}
        renewed += len(turn(roster, key, now, up))
        seen = {member.id for member in roster.members(now + skew_h * HOUR_S)}
        assert up <= seen
        if hour > 240 + 24 + 11:
            assert seen == {ASH, BIRCH}
            assert expired(roster, CEDAR, now + skew_h * HOUR_S)
    assert renewed < 30 * 2 * 3 + 10  # at half-life, not at each look
    assert not expired(roster, ASH, now)
    back = roster.admit(key, CEDAR, ASH, now)
    assert (back.number, back.role, roster.is_member(CEDAR, now)) == (3, Role.WORK, True)


def test_a_keyholder_whose_clock_is_wrong_shortens_no_life(roster: Roster, key: ClusterKey) -> None:
    roster.life_s = DAY_S
    turn(roster, key, NOW, {ASH, BIRCH, CEDAR})
    before = roster.entry(CEDAR)
    assert before is not None
    assert before.expires == NOW + DAY_S
    assert roster.renew(key, CEDAR, NOW - 300 * DAY_S).expires >= before.expires  # its clock was never set
    newcomer = roster.admit(key, NodeId("4" * 64), BIRCH, NOW - 20 * HOUR_S)
    assert newcomer.expires >= NOW + DAY_S  # the newest signature is a better clock
    assert roster.renew(key, CEDAR, NOW + 20 * HOUR_S).expires == NOW + 44 * HOUR_S


def test_another_keyholder_renews_where_the_first_did_not(roster: Roster, key: ClusterKey) -> None:
    roster.life_s = 10 * DAY_S
    up = {ASH, BIRCH, CEDAR}
    assert turn(roster, key, NOW, up, first=False) == []
    turn(roster, key, NOW, up)
    assert turn(roster, key, NOW + 5.5 * DAY_S, up, first=False) == []
    assert len(turn(roster, key, NOW + 6.1 * DAY_S, up, first=False)) == 3
    assert turn(roster, key, NOW + 6.1 * DAY_S, up) == []


def test_a_setting_that_was_switched_off_locks_nobody_out(roster: Roster, key: ClusterKey) -> None:
    roster.life_s = 2 * DAY_S
    up = {ASH, BIRCH, CEDAR}
    turn(roster, key, NOW, up)
    roster.life_s = 0
    assert turn(roster, key, NOW + 2 * DAY_S - LAST_S - 1, up) == []
    assert len(turn(roster, key, NOW + 2 * DAY_S - LAST_S, up)) == 3
    assert len(roster.members(NOW + 400 * DAY_S)) == 3


def test_a_new_cluster_key_and_a_new_node_key_keep_the_end(roster: Roster, key: ClusterKey) -> None:
    roster.life_s = DAY_S
    turn(roster, key, NOW, {ASH, BIRCH, CEDAR})
    new = generate_cluster_key()
    roster.rotate(key, new, ASH, NOW + HOUR_S)
    entry = roster.entry(CEDAR)
    assert entry is not None
    assert entry.expires == NOW + DAY_S
    _, heir = roster.rekey(new, CEDAR, NodeId("5" * 64), NOW + 2 * HOUR_S)
    assert heir.expires == NOW + DAY_S + 2 * HOUR_S
    gone = roster.forget(new, CEDAR, ASH, NOW + 3 * HOUR_S)
    assert gone.expires == 0
    assert not roster.is_member(CEDAR, NOW + 100 * DAY_S)
