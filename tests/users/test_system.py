"""System engines: one for all users of a machine, who may do what the kernel lets them do, on every node."""

from __future__ import annotations

import os

import pytest

from tests.support.pods.kit import CRIU
from tests.support.systemkit import in_own_world

pytestmark = [
    pytest.mark.io,
    pytest.mark.criu,
    pytest.mark.skipif(CRIU is None, reason="no CRIU"),
    pytest.mark.skipif(os.geteuid() != 0, reason="a system engine is root's"),
]


SCENES = "tests.support.scenes.systemscenes"


def test_a_job_keeps_who_it_is_on_another_node_and_back() -> None:
    in_own_world(SCENES, "a_users_job_goes_and_comes")


def test_a_users_job_that_exceeds_its_memory_is_taken_first() -> None:
    in_own_world(SCENES, "a_users_job_that_exceeds_its_memory_is_taken_first", limited=True)


@pytest.mark.long
def test_a_users_scratch_files_come_home() -> None:
    in_own_world(SCENES, "a_users_scratch_files_come_home", limited=True)


@pytest.mark.long
def test_a_node_of_all_users_is_emptied_and_filled_again() -> None:
    in_own_world(SCENES, "a_node_of_all_users_is_emptied_and_filled_again")


@pytest.mark.long
def test_an_engine_that_starts_anew_finds_its_users_jobs() -> None:
    in_own_world(SCENES, "an_engine_that_starts_anew_finds_its_users_jobs", limited=True)


def test_nobody_else_signals_moves_locks_or_reads_a_users_job() -> None:
    """Attack case 20."""
    in_own_world(SCENES, "attacks_on_a_users_job")


@pytest.mark.long
def test_another_nodes_word_counts_for_users_that_are_the_same_here() -> None:
    """Attack case 18."""
    in_own_world(SCENES, "words_for_users_that_do_not_count")


@pytest.mark.long
def test_a_destination_without_that_user_refuses_beforehand() -> None:
    in_own_world(SCENES, "a_destination_without_that_user_refuses_beforehand")


@pytest.mark.long
def test_a_node_may_not_order_a_job_to_itself() -> None:
    """Attack case 19, `remote_pull`."""
    in_own_world(SCENES, "a_node_may_not_order_a_job_to_itself")


@pytest.mark.long
def test_users_without_an_engine_of_their_own_find_the_systems() -> None:
    in_own_world(SCENES, "faces_find_the_system_engine", "/run", "/var/lib", "/var/cache", "/dev/shm", limited=True)


def test_only_root_may_serve_all() -> None:
    in_own_world(SCENES, "only_root_may_serve_all")


@pytest.mark.long
def test_four_capabilities_are_enough() -> None:
    """Attack case 43: what the unit gives, and the doctor means, is what the engine needs."""
    in_own_world(SCENES, "with_the_privileges_of_the_unit", limited=True)


@pytest.mark.long
def test_where_proc_hides_others_so_does_the_engine() -> None:
    """Attack case 22, its second half."""
    in_own_world(SCENES, "others_processes_are_seen_as_proc_shows_them", hidepid=True)


@pytest.mark.long
def test_others_command_lines_may_be_kept_back() -> None:
    in_own_world(SCENES, "others_processes_are_seen_by_their_names")
