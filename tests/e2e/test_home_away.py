"""Jobs on node2 use the files of their home node1, while either side stalls, reboots or gives them up."""

import json
import os
import signal

import pytest

from omcore.engine.launch import ALL_ENDS
from tests.support.lab.home_site import STATE, WRITER, Site
from tests.support.lab.making import lab_of_three
from tests.support.waiting import wait_for

pytestmark = [
    pytest.mark.lab,
    pytest.mark.criu,
    pytest.mark.timeout(240),
    pytest.mark.skipif(not os.access("/dev/fuse", os.W_OK), reason="home's files need /dev/fuse"),
]

IDLE = "echo 0 >$0; exec sleep 600"


@pytest.fixture(scope="module")
def whole_site(shared):
    for cluster in lab_of_three(shared, own=(disk := shared / "disk-away",), settings=("restart_after_s = 20",)):
        yield Site(cluster, disk)


@pytest.fixture
def site(whole_site):
    yield whole_site
    whole_site.cluster.end_jobs()


def shut_down(site):
    """Switch home off in order."""
    site.sh(f"kill -{ALL_ENDS.value} {' '.join(site.cluster.engine('node1'))}")
    wait_for(lambda: not site.cluster.engine("node1"))
    assert not site.pids("omview-files", "node1")
    site.switch_off("node1")


def test_a_node_has_a_grant_only_while_it_has_the_job(site):
    site.away("granted")
    for node in ("node3", "node2"):
        site.cluster.migrate("granted", node)
        wait_for(lambda: site.granted() == ["granted"])
    site.cluster.migrate("granted", "home")
    wait_for(lambda: site.granted() == [])
    site.cluster.migrate("granted", "node2")
    site.finishes("granted")
    wait_for(lambda: site.granted() == [] and not site.pids("omview-files", "node1"))


@pytest.mark.long
def test_a_move_that_outlives_its_engine_leaves_one_grant(site):
    site.away("interrupted")
    shim = site.sh(f"ps -o ppid= -p {site.cluster.jobs('node2')['interrupted']['pid']}", "node2").strip()
    site.sh(f"kill -STOP {shim}", "node2")
    site.sh("omview migrate interrupted node3 >/dev/null 2>&1 </dev/null &")
    wait_for(lambda: len(site.granted()) == 2)
    site.cluster.restart("node1")
    site.sh(f"kill -CONT {shim}", "node2")
    wait_for(lambda: site.granted() == ["interrupted"])
    site.finishes("interrupted")


def test_the_jobs_of_a_dead_view_are_lost(site):
    site.away("viewless", IDLE)
    site.cluster.restart("node2")  # the next engine takes up the watch
    site.cluster.until("viewless", state="running")
    site.signal("KILL", "omview-view", "node2")
    assert "the service for its home's files has ended" in site.cluster.until("viewless", state="lost")["note"]
    wait_for(lambda: site.granted() == [] and not site.pids("sleep", "node2"))


@pytest.mark.long
def test_a_job_can_be_killed_while_its_view_is_silent(site):
    site.away("unheard")
    site.signal("STOP", "omview-view", "node2")
    try:
        site.sh("omview kill -s KILL unheard")
        assert site.sh("timeout 50 omview wait unheard >/dev/null 2>&1 || echo $?") == "137\n"
    finally:
        site.signal("CONT", "omview-view", "node2")


@pytest.mark.long
def test_a_task_that_its_view_has_lost_runs_again(site):
    site.task("requeued", "echo run >>$0; exec sleep 600")
    site.signal("KILL", "omview-view", "node2")
    wait_for(lambda: site.sh("cat requeued") == "run\nrun\n")


@pytest.mark.long
def test_a_view_exits_when_its_last_job_has_ended(site):
    site.away("last", IDLE)
    site.sh("omview kill last")
    wait_for(lambda: not site.pids("'omview-(view|mounts)'", "node2"), 120)


@pytest.mark.long
def test_a_job_that_waits_for_home_is_stalled_and_can_be_killed(site):
    site.away("patient"), site.away("killed")
    site.signal("STOP", "omview-files", "node1")
    try:
        assert "the files of its home node1" in site.cluster.until("patient", state="stalled")["note"]
        assert "waits for the files of its home node1" in site.refusal("migrate patient home")
        site.sh("omview kill -s KILL killed")
        site.cluster.until("killed", state="ended")
    finally:
        site.signal("CONT", "omview-files", "node1")
    site.cluster.until("patient", state="running")
    site.finishes("patient")


@pytest.mark.long
def test_a_move_of_a_sleeping_job_blames_the_home_that_does_not_serve(site):
    site.away("blameless", "echo 0 >$0; exec sleep 600 3>>$0")
    site.signal("STOP", "omview-files", "node1")
    try:
        assert "waits for the files of its home node1" in site.refusal("migrate blameless home")
    finally:
        site.signal("CONT", "omview-files", "node1")
    site.cluster.until("blameless", state="running")
    site.cluster.migrate("blameless", "home")


@pytest.mark.long
def test_a_job_continues_after_an_orderly_reboot_of_its_home(site):
    site.away("survivor"), site.away("orphan")
    mounts = f"cut -d' ' -f1,5 /proc/{site.cluster.jobs('node2')['survivor']['pid']}/mountinfo"
    before = site.sh(mounts, "node2").splitlines()
    shut_down(site)
    assert "for the files of its home" in site.cluster.until("survivor", "node2", state="stalled")["note"]
    site.refusal("resolve survivor takeover", "node2")
    assert "kill -s KILL orphan" in site.refusal("kill orphan", "node2")
    site.sh("omview kill -s KILL orphan", "node2")
    site.boot("node1")
    site.writes("survivor")
    assert site.sh(mounts, "node2").splitlines() == before
    site.cluster.migrate("survivor", "home")
    site.finishes("survivor")
    site.cluster.until("orphan", state="ended", status=-signal.SIGKILL)


@pytest.mark.long
def test_a_job_is_lost_if_a_crash_of_its_home_may_have_undone_its_write(site):
    """The second has written only at home, before it left."""
    site.away("unsynced", WRITER.replace("exec 3>>", "exec 3>")), site.away("left", IDLE)
    site.switch_off("node1")
    site.boot("node1")
    for name in ("unsynced", "left"):
        assert "its home has crashed" in site.cluster.until(name, state="lost")["note"]
    wait_for(lambda: site.granted() == [])


@pytest.mark.long
def test_a_paused_node_cannot_write_once_its_job_is_lost(site):
    site.away("fenced", WRITER.replace("exec 3>>", "exec 3>"))
    site.away("bystander", IDLE)  # so its node is still served
    with site.paused("node2"):
        site.cluster.until("fenced", state="doubt")
        site.sh("omview resolve fenced off node2 --yes")
        site.cluster.until("fenced", state="lost")
        assert "fenced" not in site.granted()
        site.sh("echo restarted >fenced")
        site.switch_off("node1")
        site.cluster.restart("node1")
    wait_for(lambda: "given this copy of it up" in site.cluster.jobs()["fenced"]["note"])
    assert site.sh("cat fenced") == "restarted\n"


@pytest.mark.long
def test_a_checkpoint_resumes_without_the_late_writes_of_the_paused_copy(site):
    site.away("restored", options="--checkpoint 1h")
    site.sh("omview checkpoint restored")
    site.writes("restored")
    with site.paused("node2"):
        site.cluster.until("restored", state="doubt")
        site.sh("omview restore restored --yes")
        assert site.granted() == []
    wait_for(lambda: not site.sh("pgrep -f 'n=[0]; while' || true", "node2"))
    site.finishes("restored")


@pytest.mark.long
def test_a_task_that_waits_for_home_outlives_the_expiry_of_its_lease(site):
    site.task("expired", WRITER.replace("exec 3>>", "exec 3>"))
    with site.paused("node3"):
        shut_down(site)  # a power cut would lose a task that writes
        wait_for(lambda: any("it is frozen" in (job["note"] or "") for job in site.cluster.jobs("node2").values()))
        wait_for(lambda: site.sh("grep -Els '^(State:.T|ShdPnd:.*40000$)' /proc/[0-9]*/status || true", "node2"))
        site.cluster.restart("node1")
        site.writes("expired")
    # A task that starts before its witness is back has none until a renewal, and would wait for the user.
    wait_for(lambda: {node["state"] for node in json.loads(site.sh("omview nodes --json"))} == {"up"})
    site.finishes("expired")
    assert [task["runs"] for task in json.loads(site.sh("omview tasks expired --json"))] == [1]


@pytest.mark.long
def test_a_task_that_has_restarted_gets_no_line_from_its_first_node(site):
    site.task("twice", WRITER.replace("echo $n", "echo $HOST").replace("n=0", "HOST=$(uname -n); n=0"))
    site.away("dropped")
    site.sh("omview job twice only node3")
    site.sh("ip link set eth0 down", "node2")
    try:
        site.cluster.until("dropped", state="doubt")
        site.sh("omview resolve dropped drop --yes")
        assert "dropped" not in site.granted()
        wait_for(lambda: "node3" in site.sh("cat twice"))
    finally:
        site.sh("ip link set eth0 up", "node2")
    wait_for(lambda: not site.sh("pgrep -f 'n=[0]; while' || true", "node2"))
    site.sh("touch twice.stop; ! omview wait twice")
    (task,) = json.loads(site.sh("omview tasks twice --json; true"))
    assert ("it has added to" in task["note"], "old copy" in task["note"]) == (True, False)
    lines = site.sh("cat twice").split()
    assert lines == sorted(lines)


def test_a_drain_of_their_home_names_the_jobs_that_will_pause_and_those_that_a_reboot_would_lose(site):
    wait_for(lambda: [node["state"] for node in json.loads(site.sh("omview nodes --json"))] == ["up"] * 3)
    site.away("gone", IDLE)
    site.sh(f"omview run -d --name stayer --files home -- sh -c '{WRITER}' stayer")
    try:
        said = site.sh("omview drain node1")
        assert "safe to reboot" in said
        assert "2 jobs use the files of node1, and pause while it is off: gone, stayer." in said
        assert "Shut node1 down in order: a power cut" in said
        assert "keep running" not in said
        site.finishes("stayer")
        for name, holds in (("locker", "flock 3"), ("unlinker", "rm $0.file")):
            script = f"exec 3>$0.file; {holds}; {IDLE}"
            site.sh(f"omview run -d --name {name} --files home --on node2 -- sh -c '{script}' {name}")
            wait_for(lambda name=name: site.sh(f"cat {name} || true"))
        holds = "import os, signal; os.open('.', os.O_TMPFILE | os.O_RDWR); print('open', flush=True); signal.pause()"
        site.sh(f'omview run -d --name unnamed --files home --on node2 -- /usr/bin/python3 -c "{holds}"')
        wait_for(lambda: site.sh("omview logs unnamed"))
        said = site.refusal("drain node1")
        assert "safe to reboot" not in said
        assert "node1 is not done: 3 jobs elsewhere need it" in said
        assert f"it uses a file without a name in {site.disk} " in said
        assert f"it holds a lock on {site.disk}/locker.file" in said
        assert "unlinker needs node1: a reboot of node1 would lose it" in said
        assert "1 job uses the files of node1, and pauses while it is off: gone." in said
    finally:
        site.cluster.end_jobs()
        site.sh("omview undrain node1")


@pytest.mark.long
def test_a_node_and_a_home_that_have_parted_keep_nothing_of_each_other(site):
    """It comes last, because node2 and node3 leave."""
    site.away("parted")
    site.cluster.migrate("parted", "node3")
    assert site.sh(f"ls {STATE}/home-files", "node2")
    site.sh("omview leave --yes", "node2")
    wait_for(lambda: not site.sh(f"ls {STATE}/home-files", "node2"))
    with site.paused("node3"):
        site.cluster.until("parted", state="doubt")
        site.sh("omview forget node3 --yes")
        wait_for(lambda: site.granted() == [])
    site.sh("omview kill -s KILL parted")
