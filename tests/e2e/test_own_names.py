"""Under the engine for all users, with its default settings, a job's name and arguments are its owner's."""

import os

import pytest

from tests.support.lab.all_users import shared_lab

pytestmark = [
    pytest.mark.lab,
    pytest.mark.slow,
    pytest.mark.criu,
    pytest.mark.xdist_group("own names"),
    pytest.mark.skipif(os.geteuid() != 0, reason="a system engine is root's"),
]


@pytest.fixture(scope="module")
def lab():
    with shared_lab(f"names{os.getpid()}") as made:
        yield made


def test_a_name_means_the_user_s_own_job(lab):
    lab.type("ana", "omview run -d --name solve -- sleep 600")
    assert "You have no job 'solve'" in lab.type("bob", "! omview job solve 2>&1")
    said = lab.type("bob", "omview run -d --name solve -- sh -c 'exit 5'; timeout 60 omview wait solve || echo $?")
    assert said.split()[-1] == "5"


def test_others_do_not_see_the_arguments_of_an_ended_job(lab):
    lab.type("ana", "omview run -d --name fetch -- env TOKEN=secret true; omview wait fetch")
    own, others = (lab.type(user, "omview jobs --all --json") for user in ("ana", "bob"))
    assert ("TOKEN=secret" in own, "fetch" in others, "TOKEN" in others) == (True, True, False)
