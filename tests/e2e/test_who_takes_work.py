"""Each node has a disk of its own, and node3 cannot use FUSE: who gets which work, and what users are told."""

import json
import os

import pytest

from tests.support.lab.home_site import Site
from tests.support.lab.making import lab_of_three
from tests.support.waiting import wait_for

pytestmark = [
    pytest.mark.lab,
    pytest.mark.criu,
    pytest.mark.timeout(240),
    pytest.mark.skipif(not os.access("/dev/fuse", os.W_OK), reason="home's files need /dev/fuse"),
]

CLOSE_FUSE = "python3 -c 'import os; os.mknod(\"/tmp/closed\", 0o140666)'; mount --bind /tmp/closed /dev/fuse"
COMPUTES = "while :; do :; done"
MAKES_FILES = 'while :; do for n in $(seq 500); do echo >"$0-$n"; done; rm "$0"-*; done'


@pytest.fixture(scope="module")
def whole(shared):
    for cluster in lab_of_three(shared, own=(shared / "disk-takes",)):
        assert cluster.on("node3", "sh", "-ec", CLOSE_FUSE).returncode == 0
        cluster.restart("node3")
        yield cluster


@pytest.fixture
def say(whole):
    def run(script, status=0, where=whole.shared / "disk-takes"):
        done = whole.on("node1", "sh", "-ec", f"cd {where}; {script}")
        assert done.returncode == status, done.stdout + done.stderr
        return " ".join((done.stdout + done.stderr).split())

    wait_for(lambda: "FUSE cannot be used there" in whole.omview("node1", "doctor").stdout)
    yield run
    whole.end_jobs()


def state_of(cluster, name):
    return next(
        one["state"] for one in json.loads(cluster.omview("node1", "nodes", "--json").stdout) if one["name"] == name
    )


def nodes(cluster):
    return {job["node"] for job in cluster.jobs().values() if job["state"] == "running"}


def test_the_doctor_says_which_disks_each_node_shares(say, whole):
    lines = json.loads(whole.omview("node1", "doctor", "--json").stdout)
    second, third = (line for line in lines if line["subject"] == "shared disks")
    assert (second["level"], third["level"]) == ("ok", "warn")
    assert str(whole.shared / "disk-takes") in second["text"].partition("; not ")[2]
    assert third["text"].startswith("node3: ")


def test_the_queue_passes_by_a_node_that_cannot_have_the_files_and_says_so(say, whole):
    said = say("seq 8 | omview run -d --name sweep --not node1 --each - -- sh -c 'uname -n >out-$0' {}")
    assert "node3 is passed by" in said
    assert "FUSE" in said
    say("omview wait sweep")
    assert say("cat out-*") == " ".join(["node2"] * 8)
    assert "node3 is passed by" in say("echo true | omview run --each -")
    assert "No node that it may use can take it" in say("! omview run -d -q --on node3 -- true")
    assert "a job may use the /tmp of node1" in say("! omview run -d -q --on node3 -- true", where=whole.shared)
    assert say("omview run -q --on node3 --files check -- uname -n", where=whole.shared) == "node3"


@pytest.mark.long
def test_it_is_passed_by_also_while_it_is_late(say, whole):
    assert "node3 is passed by" in say("echo true | omview run --each -")
    with Site(whole, whole.shared).paused("node3"):
        wait_for(lambda: state_of(whole, "node3") != "up")
        assert "node3 is passed by" in say("echo true | omview run --each -")
    wait_for(lambda: state_of(whole, "node3") == "up")


def test_best_and_a_drain_pass_it_by_too(say, whole):
    for name in "abc":
        say(f"omview run -d --name {name} --on best --not node1 -- sleep 600; omview job {name} not none")
    assert nodes(whole) == {"node2"}
    try:
        say("omview drain node2")
        assert nodes(whole) == {"node1"}
    finally:
        say("omview undrain node2")


def test_can_move_and_why_say_whether_a_job_depends_on_its_home(say, whole):
    say("omview run -d --name bound -- sleep 600")
    say("omview run -d --name free --on node2 -- sleep 600", where=whole.shared)
    assert "home_files" in say("omview can-move bound --to node2")
    assert "On node2 it would use the files of node1" in say("omview why bound")
    whole.migrate("bound", "node2")
    wait_for(lambda: "It uses the files of node1, and pauses" in say("omview why bound"))
    assert "It does not depend on node1 for files" in say("omview why free")


@pytest.mark.long
def test_balancing_moves_a_job_that_computes_and_leaves_one_that_makes_files(say, whole):
    for name, script in (("maker", MAKES_FILES), *((f"sum{n}", COMPUTES) for n in range(3))):
        say(f"omview run -d --name {name} --together -- sh -c '{script}' {name}")
    try:
        say("omview node node1 balance on")
        wait_for(lambda: "node2" in nodes(whole))
        wait_for(lambda: "mostly wait for its home's files" in say("omview why maker; omview decisions --json"))
        assert whole.jobs()["maker"]["moves"] == 0
        assert "node3" not in nodes(whole)
    finally:
        say("omview node node1 balance off")
