"""Whose job a name means under the engine for all users."""

import pytest

from omcore.errors import UsageError
from omcore.types import ClusterView, JobState, JobView
from omview.cli import find

USERS = {0: "root", 1001: "ana", 1002: "bob"}


def view_of(engine):
    job = JobView("a" * 32, "solve", command=(), user="ana", home=1, node=1, pid=0, state=JobState.RUNNING)
    return ClusterView(b"", 1, "", engine, nodes=(), jobs=(job,), moves=(), events=())


def act_as(uid, monkeypatch):
    monkeypatch.setattr(find.os, "getuid", lambda: uid)
    monkeypatch.setattr(find, "user_name", USERS.get)


def test_a_colleague_s_job_is_found_only_by_its_id(monkeypatch):
    act_as(1002, monkeypatch)
    with pytest.raises(UsageError, match="You have no job 'solve'"):
        find.find_job(view_of("system"), "solve")
    assert find.find_job(view_of("system"), "aaaaaaaa").user == "ana"


@pytest.mark.parametrize(("uid", "engine"), [(1001, "system"), (0, "system"), (1002, "user")])
def test_its_owner_and_root_find_a_job_by_its_name(monkeypatch, uid, engine):
    act_as(uid, monkeypatch)
    assert find.find_job(view_of(engine), "solve").user == "ana"
