"""The queue as two ordinary users type it, on the engines for all users of two hosts."""

import json
import os
import shlex
import sys
import uuid

import pytest

from tests.support.lab.all_users import shared_lab
from tests.support.waiting import wait_for

pytestmark = [
    pytest.mark.criu,
    pytest.mark.long,
    pytest.mark.xdist_group("queue"),
    pytest.mark.skipif(os.geteuid() != 0, reason="a system engine is root's"),
]


@pytest.fixture(scope="module")
def site():
    with shared_lab(f"queue-{uuid.uuid4().hex[:8]}", "lend_idle_s = 10\nkeep_log_hours = 0.01") as made:
        yield made


def test_a_list_runs_as_its_user_and_is_closed_to_others(site):
    site.type("ana", r"printf 'id -un\r\n# no\r\nexit 3\r\necho c' | omview run -d --name sweep --retries 1 --each -")
    assert "2/3 done, 1 failed" in site.type("ana", "omview wait sweep", fails=True)
    assert "2/3 done, 1 failed" in site.type("ana", "omview jobs --all", "node2")
    assert (site.type("ana", "omview logs sweep"), site.type("ana", "omview logs sweep.3")) == ("ana\nc\n", "c\n")
    assert [(one["number"], one["status"], one["runs"]) for one in site.json("ana", "omview tasks sweep --failed")] == [
        (2, 3, 2)
    ]
    assert "sweep.2  failed 3" in site.type("ana", "omview tasks sweep")
    for words in ("tasks sweep", "logs sweep.1", "retry sweep", "kill sweep", "job sweep priority 1"):
        for node in ("node1", "node2"):
            assert "not yours" in site.type("bob", f"omview {words}", node, fails=True)
    assert "Look on node1" in site.type("ana", "omview logs sweep.1", "node2", fails=True)
    assert "1 task is queued again" in site.type("ana", "omview retry sweep", "node2")


def test_a_kept_result_is_closed_to_other_users(site):
    job = site.type("ana", "omview run -qd --name kept -- echo secret").strip()
    site.type("ana", "omview wait kept")
    wait_for(lambda: job not in site.type("ana", "sleep 2; omview jobs --all --json", "node2"), 90)
    assert site.type("ana", "omview logs kept") == "secret\n"
    assert "not yours" in site.type("bob", "omview logs kept", fails=True)


def test_one_user_waits_for_what_another_has_reserved(site):
    cores = int(site.json("ana", "omview nodes")[0]["cores"])
    site.type("ana", f"omview run -qd --name full --on node1 --cores {cores} -- sleep 600")
    wait_for(lambda: "running" in site.type("ana", "omview jobs name=full"), 90)
    site.type("bob", "omview run -qd --name next --on node1 --priority 9 -- sh -c 'exit 5'")
    site.type("ana", "omview lock full")
    wait_for(lambda: "waits for 1 core: node1 lacks 1 core" in site.type("bob", "omview why next"), 90)
    for command in ("-- true", "--each -"):
        interrupted = f"cd; echo true | timeout -s INT 4 omview run -q --on node1 {command} || :"
        assert "waits for 1 core" in site.type("bob", interrupted)
    assert [job["name"] for job in site.json("bob", "omview jobs user=bob")] == ["next"]
    assert site.type("ana", "omview kill full >/dev/null; omview wait full 2>/dev/null || echo $?") == "143\n"
    assert site.type("bob", "omview wait next || echo $?") == "5\n"


@pytest.mark.parametrize("owner", ["sh -c 'while :; do :; done'", "script -qc cat /dev/null"], ids=["load", "input"])
def test_a_guest_yields_to_the_owner_but_not_to_its_own_load(site, owner):
    def reclaimed():
        return site.json("ana", "omview node node2")["settings"].get("reclaimed")

    def state():
        return json.loads(site.type("ana", "omview jobs --json name=guest"))[0]["state"]

    site.hosts.on("node1", "omview", "node", "node2", "lend", "idle")
    wait_for(lambda: reclaimed() is False, 90)
    site.type("ana", "omview run -qd --name guest --on node2 --max-moves 0 -- sh -c 'while :; do /bin/true; done'")
    wait_for(lambda: state() == "running", 90)
    assert not any(reclaimed() for _ in range(6))
    pid = site.type("bob", f"(while sleep 1; do echo; done | timeout 100 {owner} >&2 & echo $!) 2>/dev/null", "node2")
    wait_for(lambda: state() == "frozen", 90)
    site.type("bob", f"kill {pid}", "node2")
    wait_for(lambda: state() == "running", 90)
    site.type("ana", "omview kill guest; omview wait guest || :")


FOLLOW = """
import asyncio, sys
from omcore.client import connect
from omcore.protocol.requests import FollowList
async def main():
    print(await anext((await connect()).open(FollowList(sys.argv[1]))))
asyncio.run(main())
"""


def test_a_user_cannot_follow_another_users_list_in_the_foreground(site):
    site.type("ana", "cd; echo 'sleep 600' >private; (setsid omview run --each private </dev/null >/dev/null 2>&1 &)")
    wait_for(lambda: site.json("ana", "omview jobs name=private"), 90)
    job = site.json("ana", "omview jobs name=private")[0]["id"]
    said = site.type("bob", f"{sys.executable} -c {shlex.quote(FOLLOW)} {job} 2>&1 || :")
    site.type("ana", "omview kill private")
    assert "not yours" in said
