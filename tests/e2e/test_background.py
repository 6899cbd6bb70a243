"""What a job leaves in the background runs on as it would without omview."""

import contextlib
import json
import os
import signal
import subprocess
import sys

import pytest

from tests.support.lab.cluster import Screen
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.slow]

GATE = "until [ -e go ]; do sleep .05; done"
AGENT = """
import os, socket, time
listener = socket.create_server(("127.0.0.1", 0))
while not os.path.exists("go"):
    time.sleep(0.05)
open("lived", "w")
"""


@pytest.fixture
def place(cluster, request):
    path = cluster.shared / f"background-{request.node.name}".replace("[", "-").rstrip("]")
    path.mkdir()
    yield path
    (path / "go").touch()


def run(cluster, place, name, script, *options, **streams):
    return cluster.start("node1", "--name", name, *options, "--", "sh", "-c", script, cwd=place, **streams)


def test_run_returns_with_the_first_status_and_the_rest_moves_and_keeps_its_output(cluster, place):
    job = run(cluster, place, "lasts", f"({GATE}; seq 100000; echo late >&2) & echo first; exit 3")
    assert (job.wait(60), job.stdout.readline()) == (3, b"first\n")
    assert cluster.jobs()["lasts"]["state"] == "running"
    for node in ("node2", "node3"):
        cluster.migrate("lasts", node)
    (place / "go").touch()
    assert (job.stdout.read().split(), job.stderr.read()) == ([b"%d" % n for n in range(1, 100001)], b"late\n")
    assert cluster.omview("node1", "wait", "lasts").returncode == 3


@pytest.mark.parametrize("node", ["node1", "node2"])
def test_a_job_is_killed_with_its_command(cluster, place, node):
    caller = f"""import subprocess
command = ["omview", "run", "--name", "shot-{node}", "--on", "{node}", "--", "sh", "-c", "echo ready; {GATE}"]
with subprocess.Popen(command, stdout=subprocess.PIPE) as job:
    job.stdout.readline()
    job.kill()
"""
    assert cluster.on("node1", "env", "-C", str(place), sys.executable, "-c", caller).returncode == 0
    assert cluster.omview("node1", "wait", f"shot-{node}").returncode == 128 + signal.SIGKILL


def test_the_next_stage_finds_the_whole_archive(cluster, place):
    assert run(cluster, place, "packs", f"({GATE}; seq 50000) | gzip >frames.gz &", "-d").wait(60) == 0
    assert run(cluster, place, "counts", "zcat frames.gz | wc -l >count", "-d", "--after", "packs").wait(60) == 0
    wait_for(lambda: "in the background" in cluster.jobs()["packs"]["note"])
    (place / "go").touch()
    assert cluster.omview("node1", "wait", "counts").returncode == 0
    assert (place / "count").read_text() == "50000\n"


def test_a_reader_sees_the_end_of_a_stream_that_the_rest_does_not_hold(cluster, place):
    job = run(cluster, place, "quiet", f"({GATE}) >/dev/null 2>&1 & echo $((6 * 7))", stdin=subprocess.PIPE)
    assert (job.stdout.read(), job.stderr.read(), job.wait(60)) == (b"42\n", b"", 0)
    with pytest.raises(BrokenPipeError):
        os.write(job.stdin.fileno(), bytes(1 << 20)), os.write(job.stdin.fileno(), b"more")
    job.stdin.close()
    assert cluster.jobs()["quiet"]["state"] == "running"


def test_the_rest_reads_its_input_and_writes_its_file(cluster, place):
    with (place / "out").open("wb") as out:
        script = "exec 3<&0; tr a-z A-Z <&3 & echo first"
        job = run(cluster, place, "reads", script, stdin=subprocess.PIPE, stdout=out)
    assert job.wait(60) == 0
    job.stdin.write(b"late\n")
    job.stdin.close()
    assert job.stderr.read() == b""
    wait_for(lambda: (place / "out").read_bytes() == b"first\nLATE\n")


def test_the_shell_gets_its_terminal_back_and_shows_the_late_output(cluster, place):
    with contextlib.closing(Screen(cluster.words("node1", "bash", "--norc", "-i"), cwd=place)) as screen:
        screen.type(f"omview run --name shown -- sh -c '({GATE}; echo late$((1 + 1))) & exit 4'; echo status$?\n")
        screen.wait("status4")
        screen.type("echo typed$((2 + 1))\n")
        screen.wait("typed3")
        cluster.migrate("shown", "node2")
        (place / "go").touch()
        screen.wait("late2")


@pytest.mark.parametrize("node", ["node1", "node2"])
def test_a_daemon_lives_on_delays_nothing_and_is_named_by_a_drain(cluster, place, node):
    (place / "agent.py").write_text(AGENT)
    script = f"setsid {sys.executable} agent.py >/dev/null 2>&1 & echo started"
    job = run(cluster, place, f"agent-{node}", script, "--on", node, "-q", "--cores", "1")
    assert (job.communicate(timeout=60), job.returncode) == ((b"started\n", b""), 0)
    assert cluster.omview("node1", "wait", f"agent-{node}").returncode == 0

    def daemons():
        return json.loads(cluster.omview("node1", "drain", node, "--dry-run", "--json").stdout)["daemons"]

    wait_for(daemons)
    assert f"daemon that a job has left ({daemons()[0]})" in cluster.omview("node1", "drain", node, "--dry-run").stdout
    (place / "go").touch()
    wait_for((place / "lived").exists)
    wait_for(lambda: not daemons())
    wait_for(lambda: not cluster.leftovers())


def test_a_worker_with_a_session_of_its_own_keeps_its_output_and_moves(cluster, place):
    job = run(cluster, place, "detached", f"setsid sh -c '{GATE}; echo late' &")
    assert job.wait(60) == 0
    cluster.migrate("detached", "node2")
    (place / "go").touch()
    assert job.stdout.read() == b"late\n"


def test_a_guest_s_silent_worker_brings_its_temporary_files_home(cluster, place):
    script = f"setsid sh -c '{GATE}; echo late >/dev/shm/late' >/dev/null 2>&1 &"
    job = run(cluster, place, "silent", script, "--on", "node2")
    assert (job.communicate(timeout=60)[0], job.returncode) == (b"", 0)
    (place / "go").touch()
    assert cluster.omview("node1", "wait", "silent").returncode == 0
    assert cluster.on("node1", "sh", "-c", "cat /dev/shm/late; rm /dev/shm/late").stdout == "late\n"


def test_a_stopped_child_is_hung_up_unless_it_ignores_that(cluster, place):
    stops = "kill -STOP $!; until grep -q stopped /proc/$!/status; do :; done"
    script = f"trap '' HUP; ({GATE}; echo late) & {stops}; trap - HUP; tail -f /dev/null & {stops}; touch go"
    assert run(cluster, place, "stops", script).communicate(timeout=60)[0] == b"late\n"
    assert cluster.omview("node1", "wait", "stops").returncode == 0


@pytest.mark.long
def test_a_crash_spares_what_the_shell_had_put_in_the_background(cluster, place):
    job = run(cluster, place, "crashes", f"({GATE}; echo late) & kill -KILL $$")
    assert job.wait(60) in (-signal.SIGKILL, 128 + signal.SIGKILL)
    (place / "go").touch()
    assert job.stdout.read() == b"late\n"
