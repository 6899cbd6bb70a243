"""What can be done with the guests and lists of a home that has been removed from the cluster."""

import subprocess

import pytest

from tests.support.lab.cluster import OMVIEW
from tests.support.lab.making import lab_of_three
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.criu, pytest.mark.lab, pytest.mark.long]


@pytest.fixture(scope="module")
def cluster(shared):
    for made in lab_of_three(shared):
        start = "omview run -d --on node3 --restart auto" + ' --name {0} --each <(echo "sleep 600")'
        lists = "; ".join(map(start.format, ("ended", "kept")))
        jobs = "omview run -d --on node3 --name orphan -- sleep 600"
        if made.mounted:
            jobs += "; omview run -d --on node3 --files home --name rooted -- sleep 600"
        assert made.on("node2", "bash", "-ec", f"cd {shared}; {lists}; {jobs}").returncode == 0
        wait_for(lambda made=made: {"ended.1", "kept.1"} <= made.jobs("node2").keys())
        made.until("kept.1", "node2", state="running")
        made.until("ended.1", "node2", state="running")
        made.doors.pop("node2").close()
        subprocess.run([*OMVIEW, "lab", "off", "--name", made.name, "node2"], check=True)
        wait_for(lambda made=made: made.omview("node1", "forget", "--yes", "node2").returncode == 0)
        wait_for(lambda made=made: "omview kill kept" in made.jobs().get("kept", {}).get("note", ""))
        yield made


def test_other_orders_name_the_two_that_work(cluster):
    said = cluster.omview("node1", "lock", "kept.1").stderr
    assert "omview kill kept.1. To keep it: omview resolve kept.1 takeover" in said


def test_a_guest_can_be_killed_from_any_node(cluster):
    said = cluster.omview("node1", "kill", "orphan")
    assert said.returncode == 0, said.stderr
    cluster.until("orphan", state="ended")


def test_a_guest_on_its_homes_files_can_be_killed_and_is_then_gone(cluster):
    if not cluster.mounted:
        pytest.skip("needs /dev/fuse")
    said = cluster.omview("node1", "kill", "-9", "rooted")
    assert said.returncode == 0, said.stderr
    cluster.until("rooted", state="ended")


def test_a_list_can_be_killed(cluster):
    said = cluster.omview("node1", "kill", "ended")
    assert said.returncode == 0, said.stderr
    wait_for(lambda: "ended" not in cluster.jobs())
    cluster.until("ended.1", state="ended")


def test_the_tasks_of_a_list_can_be_taken_over(cluster):
    said = cluster.omview("node1", "resolve", "--yes", "kept", "takeover")
    assert "node3 is the home of kept.1 now" in said.stdout, said.stderr
    wait_for(lambda: "kept" not in cluster.jobs())
