"""Promises of docs/design/security.md, tried with the commands that people type."""

from __future__ import annotations

import os

import pytest

from omcore.pods.control import guest_limits
from tests.support.pods.kit import CRIU
from tests.support.systemkit import in_own_world

pytestmark = [
    pytest.mark.io,
    pytest.mark.criu,
    pytest.mark.skipif(CRIU is None, reason="no CRIU"),
    pytest.mark.skipif(os.geteuid() != 0, reason="a system engine is root's"),
]

SCENES = "tests.support.scenes.promisescenes"


def test_digits_mean_the_number_whatever_a_node_calls_itself() -> None:
    in_own_world(SCENES, "digits_mean_the_number")


@pytest.mark.long
def test_an_invitation_says_what_it_gives_and_is_taken_back() -> None:
    in_own_world(SCENES, "an_invitation_is_taken_back")


def test_a_caller_gets_no_more_than_he_has() -> None:
    in_own_world(SCENES, "a_caller_gets_no_more_than_he_has")


@pytest.mark.long
def test_a_job_stays_in_its_callers_cgroup(monkeypatch: pytest.MonkeyPatch) -> None:
    try:
        group = guest_limits._own("pids")[0] / f"omtest-{os.getpid()}"
        group.mkdir()
    except OSError, LookupError:
        pytest.skip("no control group with a limit of tasks can be made here")
    try:
        (group / "pids.max").write_text("25")
        monkeypatch.setenv("LIMITED_GROUP", str(group))
        in_own_world(SCENES, "a_job_stays_in_its_callers_cgroup", limited=True)
    finally:
        group.rmdir()


@pytest.mark.long
def test_rules_see_what_their_asker_sees() -> None:
    in_own_world(SCENES, "rules_see_what_their_asker_sees", hidepid=True)


def test_the_command_for_an_end_runs_as_the_owner_without_the_engines_environment() -> None:
    in_own_world(SCENES, "on_end_runs_as_the_owner")


@pytest.mark.long
def test_output_niceness_and_busy_programs_are_their_owners() -> None:
    in_own_world(SCENES, "output_and_niceness_are_the_owners", hidepid=True)


@pytest.mark.long
def test_command_lines_stay_on_their_node() -> None:
    in_own_world(SCENES, "command_lines_stay_on_their_node")


@pytest.mark.long
def test_a_node_may_not_order_a_job_to_a_friend() -> None:
    """Attack case 19."""
    in_own_world(SCENES, "a_friend_gets_no_job_either")


@pytest.mark.long
def test_refusals_and_deeds_are_logged() -> None:
    """Attack case 20: nobody looks into another's process."""
    in_own_world(SCENES, "refusals_and_deeds_are_logged")


@pytest.mark.long
def test_one_user_crowds_out_no_other() -> None:
    in_own_world(SCENES, "one_user_crowds_out_no_other")


@pytest.mark.long
def test_only_a_keyholder_removes_several_and_logs_each() -> None:
    in_own_world(SCENES, "each_removal_is_logged")


@pytest.mark.long
def test_refused_commands_leave_a_look_member_in() -> None:
    in_own_world(SCENES, "a_look_member_stays_in")


@pytest.mark.long
def test_a_hint_holds_no_trap() -> None:
    in_own_world(SCENES, "a_hint_holds_no_trap")


@pytest.mark.long
def test_the_last_places_are_for_other_users() -> None:
    in_own_world(SCENES, "the_last_places_are_for_others")


@pytest.mark.long
def test_records_of_moves_are_counted_for_their_user():
    in_own_world(SCENES, "records_of_moves_are_counted")


@pytest.mark.long
def test_who_has_used_his_time_waits_alone() -> None:
    in_own_world(SCENES, "who_has_used_his_time_waits_alone")


@pytest.mark.long
def test_what_a_user_sends_does_not_pile_up() -> None:
    in_own_world(SCENES, "unread_input_is_bounded")
