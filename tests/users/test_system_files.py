"""A system engine serves each user's files with that user's rights, also where /dev/fuse is root's alone."""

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


def play(scene):
    in_own_world("tests.support.scenes.system_files", scene, "/srv", limited=True)


def test_a_job_elsewhere_has_its_owners_rights_at_home_and_no_more():
    play("each_user_has_their_own_rights")


def test_no_user_reaches_a_server_a_view_or_a_cache():
    play("no_user_reaches_the_service")


@pytest.mark.long
def test_the_engine_takes_no_path_from_a_users_server():
    play("root_takes_no_path_from_a_server")


@pytest.mark.long
def test_a_users_job_keeps_its_lock_outlives_its_server_and_is_called_back():
    play("a_job_keeps_its_lock_and_outlives_its_server")


@pytest.mark.long
def test_a_cache_stays_within_its_users_share_of_the_disk():
    play("a_cache_stays_within_its_users_share")


@pytest.mark.long
def test_files_go_unasked_only_to_nodes_that_may_act_as_their_owner():
    play("files_go_unasked_only_to_trusted_nodes")
