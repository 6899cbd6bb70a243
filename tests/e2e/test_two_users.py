"""ana and bob share two machines, and type documented commands."""

import os
import re
import time
from pathlib import Path

import psutil
import pytest

from omcore.engine.node.deputy_server import SPARE_OF_USER
from omcore.host.sensors.job_trees import FEW_JOBS
from omcore.monitor.metrics import CONNECTIONS_PER_S
from omcore.pods.control import guest_limits
from tests.support.lab.all_users import shared_lab
from tests.support.waiting import wait_for

pytestmark = [
    pytest.mark.long,
    pytest.mark.criu,
    pytest.mark.xdist_group("two users"),
    pytest.mark.skipif(os.geteuid() != 0, reason="a system engine is root's"),
]
MIB = 1 << 20


@pytest.fixture(scope="module")
def lab():
    with shared_lab(f"two{os.getpid()}", 'views = "names"', 'metrics = "127.0.0.1:9633"') as made:
        yield made


@pytest.fixture
def group(lab):
    """A control group with 200 MiB of memory."""
    try:
        path = guest_limits._own("memory")[0] / f"omtest-{os.getpid()}"
        path.mkdir()
    except OSError, LookupError:
        pytest.skip("no control group with a limit of memory can be made here")
    try:
        next(filter(Path.exists, (path / "memory.max", path / "memory.limit_in_bytes"))).write_text(str(200 * MIB))
        yield path
    finally:
        wait_for(lambda: not (path / "cgroup.procs").read_text())
        path.rmdir()


def await_output(lab, job, word):
    wait_for(lambda: word in lab.type("ana", f"omview logs {job}"), 120)


def test_a_rule_of_long_ranges_costs_the_engine_little(lab):
    before = lab.engine().memory_info().rss
    lab.type("bob", f"omview alerts 'jobs name=n[1-4000]{'*a' * 60} -> notify'")
    assert lab.engine().memory_info().rss - before < 20 * MIB


def test_private_results_do_not_come_home_into_another_users_directory(lab):
    lab.type("bob", "mkdir -m777 /tmp/results")
    script = "mkdir -m700 /tmp/results; echo secret >/tmp/results/a"
    said = lab.type("ana", f"omview run --files check --on node2 -- sh -c '{script}'")
    assert "/tmp/results.job" in said
    assert lab.type("bob", "ls /tmp/results") == ""
    assert lab.type("ana", "cat /tmp/results.job/a") == "secret\n"
    assert ["results" in str(lab.events(user)) for user in ("root", "bob")] == [True, False]


def test_a_job_that_works_in_its_private_directory_does_not_move_into_another_users(lab):
    script = "mkdir -m700 /tmp/private; cd /tmp/private; echo secret >a; echo up; exec sleep 600"
    lab.type("ana", f"omview run -d --name works --files check --on node2 -- sh -c '{script}'")
    await_output(lab, "works", "up")
    lab.type("bob", "mkdir -m777 /tmp/private")
    said = lab.type("ana", "omview migrate works home || :")
    assert lab.type("bob", "ls /tmp/private; rm -r /tmp/private") == ""
    assert "another user has that name" in said
    assert lab.type("ana", "omview migrate works home; omview kill works; cat /tmp/private/a >&2").endswith("secret\n")


def test_a_job_ends_although_another_user_has_its_names(lab):
    lab.type("bob", "mkdir -m755 /tmp/build; ln -s /var/tmp /tmp/link")
    script = "for d in build link; do mkdir /tmp/$d; echo $d >/tmp/$d/a; done"
    lab.type("ana", f"omview run --files check --on node2 -- sh -c '{script}'")
    assert lab.type("ana", "cat /tmp/build.job/a /tmp/link.job/a") == "build\nlink\n"


def test_files_that_come_home_into_memory_count_for_their_owner(lab, group):
    run = "omview run --on node2 -- sh -c 'yes | head -c {0}M >/dev/shm/{0}'"
    lab.type("ana", run.format(30), first=f"echo 0 >{group}/cgroup.procs")
    assert int(re.search(r"^shmem (\d+)", (group / "memory.stat").read_text(), re.MULTILINE)[1]) > 25 * MIB


def test_files_beyond_the_owners_memory_limit_are_kept_whole(lab, group):
    run = "omview run --on node2 -- sh -c 'yes | head -c 250M >/dev/shm/large'"
    said = lab.type("ana", run, first=f"echo 0 >{group}/cgroup.procs")
    kept = re.search(r"do not fit your memory limit here, and are kept in (\S+)", said)
    assert kept, said
    lab.type("ana", f"yes | head -c 250M | cmp - {kept[1]}/dev/shm/large; rm -r {kept[1]}; ! test -e /dev/shm/large")


def test_own_files_below_another_users_directory_still_go_along(lab):
    lab.type("bob", "mkdir -m755 /tmp/team; mkdir -m777 /tmp/team/drop")
    script = "echo mine >/tmp/team/drop/a; echo up; until [ $(uname -n) = node2 ]; do sleep 1; done; cat /tmp/t*/drop/a"
    lab.type("ana", f"echo '{script}' >~/job; omview run -d --name below -- sh -c 'eval \"$(cat ~/job)\"'")
    await_output(lab, "below", "up")
    lab.type("ana", "omview migrate below node2")
    await_output(lab, "below", "mine")


def test_the_forecast_counts_files(lab):
    lab.type("ana", "omview run -d --name few --files check --on node2 -- sleep 600")
    script = "cd /tmp; seq -f many%g 5000 | xargs touch; echo up; sleep 600 || rm many*"
    lab.type("ana", f"omview run -d --name many --files check --on node2 -- sh -c '{script}'")
    await_output(lab, "many", "up")
    few, many = (lab.json("ana", f"omview can-move {job}")["targets"][0]["freeze_s"] for job in ("few", "many"))
    lab.type("ana", "pkill -xu ana sleep", "node2")
    assert many > 2 * few


def test_idle_connections_keep_no_scrape_out(lab):
    idle = "held = [socket.create_connection(('127.0.0.1', 9633)) for _ in range(40)]"
    scrape = "print(urllib.request.urlopen('http://127.0.0.1:9633/metrics').status)"
    assert lab.type("bob", f'python -c "import socket, urllib.request; {idle}; {scrape}"') == "200\n"


def test_a_loop_of_scrapes_is_slowed_down(lab):
    scrape = "urllib.request.urlopen('http://127.0.0.1:9633/metrics').read()"
    began = time.monotonic()
    lab.type("bob", f'python -c "import urllib.request; [{scrape} for _ in range(500)]"')
    assert 499 / (time.monotonic() - began) <= CONNECTIONS_PER_S


@pytest.mark.parametrize("helper_dies", [False, True])
def test_the_engine_does_not_wait_for_its_helper_to_kill_a_pod(lab, helper_dies):
    command = ["sleep", f"600.{os.getpid()}"]
    lab.type("bob", f"omview run -d --name buried -- {' '.join(command)}")
    (program,) = (one for one in psutil.process_iter(["cmdline"]) if one.info["cmdline"] == command)
    (helper,) = (one for one in lab.engine().children() if one.cmdline()[-1:] == ["users.helper"])
    pod = program.parent()
    helper.suspend()
    try:
        program.kill()
        wait_for(lambda: "SIGKILL" in lab.type("ana", "timeout 30 omview jobs | grep buried"))
        lab.type("ana", "for i in 1 2 3; do timeout 30 omview jobs; done")
        assert pod.is_running()
        assert ["logs buried" in lab.type(user, "timeout 30 omview jobs") for user in ("bob", "ana")] == [True, False]
    finally:
        helper.kill() if helper_dies else helper.resume()
    wait_for(lambda: not pod.is_running(), 120)


def test_failed_lines_are_not_written_through_another_users_link(lab):
    lab.type("bob", "mkdir -m777 /tmp/lists; ln -s /var/cache/ana/thesis /tmp/lists/todo.failed")
    lab.type("ana", "echo mine >~/thesis; cd /tmp/lists; echo false >todo; omview run --each todo", fails=True)
    assert lab.type("ana", "cat ~/thesis /tmp/lists/todo.failed") == "mine\nfalse\n"


@pytest.mark.parametrize("target", ["/dev/stdout", "/dev/fd/1", "~/link"])
def test_failed_lines_go_where_the_user_says(lab, target):
    script = f"ln -sf /dev/stdout ~/link; echo false | omview run --each - --failed {target} 2>/dev/null | cat"
    assert lab.type("ana", script) == "false\n"


def test_ended_jobs_leave_a_bounded_number_of_records(lab):
    lab.type("bob", "yes true | head -130 | omview run --on node1 --each -")
    wait_for(lambda: sum(1 for _ in lab.path("/run/omview").rglob("record")) in range(1, 120))


CALLER = """
import os, select, socket, subprocess, time
print(subprocess.Popen(["sleep", "600"]).pid, flush=True)
while not os.path.exists("/var/cache/bob/go"):
    time.sleep(0.2)
held = [socket.socket(socket.AF_UNIX) for _ in range(12)]
for one in held:
    one.connect("/run/omview-deputies")
select.select(held[-1:], [], [])
print("open", len(held) - len(select.select(held, [], [], 0)[0]), flush=True)
time.sleep(600)
"""


def test_idle_callers_are_counted_for_their_user(lab):
    lab.path("/var/cache/caller.py").write_text(CALLER)
    start = "omview run -d --name c$i -- python /var/cache/caller.py"
    send = "until pid=$(omview logs c$i | grep .); do :; done; omview migrate c$i/$pid node2"
    lab.type("bob", f"for i in $(seq 10); do {start}; {send}; done; touch ~/go")
    said = lab.type("bob", "for i in $(seq 10); do until omview logs c$i | grep open; do :; done; done")
    assert 0 < sum(map(int, said.split()[1::2])) <= SPARE_OF_USER + 10
    lab.type("ana", "omview run -- true")


def test_ended_jobs_keep_their_output_but_no_descriptors(lab):
    lab.type("bob", "for i in 1 2 3; do omview run --name ended$i -- echo $i; done")
    ids = [job["id"] for job in lab.json("bob", "omview jobs --all") if job["name"].startswith("ended")]
    assert len(ids) == 3
    wait_for(lambda: not any(job in file.path for file in lab.engine().open_files() for job in ids))
    assert lab.type("bob", "omview logs ended2") == "2\n"
    lab.type("ana", f"omview logs {ids[0]}", fails=True)


def test_a_node_is_safe_to_reboot_only_when_files_with_taken_names_are_home(lab):
    lab.type("bob", "mkdir -m755 /tmp/drained")
    script = "mkdir /tmp/drained; echo result >/tmp/drained/a; echo up"
    lab.type("ana", f"omview run -d --name drained --files check --on node2 -- sh -c '{script}'")
    await_output(lab, "drained", "up")
    lab.type("root", "pkill -KILL -x sleep || :", "node2")
    try:
        assert "safe to reboot" in lab.type("root", "omview drain node2", "node2")
        assert lab.type("ana", "cat /tmp/drained.job/a") == "result\n"
    finally:
        lab.type("root", "omview undrain node2", "node2")


def test_a_job_that_wakes_among_many_sleepers_is_measured(lab):
    def cpu():
        return lab.viewed("ana", "{job.name: job.cpu_percent for job in view.jobs}")["wakes"]

    lab.type("ana", "mkfifo ~/bell; omview run -d --name wakes -- sh -c 'read word <~/bell; while :; do :; done'")
    lab.type("bob", f"for i in $(seq {2 * FEW_JOBS}); do omview run -d -- sleep 600; done")
    wait_for(lambda: cpu() == 0)
    lab.type("ana", "echo >~/bell")
    wait_for(cpu)
    lab.type("ana", "omview kill wakes")


def test_a_crowd_of_busy_guests_gets_one_users_share_of_a_core(lab):
    place, version = guest_limits._own("cpu")
    if version == 2 or not os.access(place, os.W_OK):
        pytest.skip("with cgroup v2 only the service divides the cores; make test-machines looks at that")
    core = min(os.sched_getaffinity(0))
    crowd = 'for n in $(seq $0); do setsid awk "BEGIN { while (1); }" & done; wait'

    def used(user):
        script = f"for pid in $(pgrep -xu {user} awk); do cut -d' ' -f1 /proc/$pid/schedstat; done"
        return [int(word) / 1e9 for word in lab.type("root", script, "node2").split()]

    try:
        for user, count in (("ana", 1), ("bob", 16)):
            lab.type(user, f"omview run -d --on node2 -- taskset -c {core} sh -c '{crowd}' {count}")
        wait_for(lambda: len(used("bob")) == 16 and used("ana"), 120)
        hers, his = sum(used("ana")), sum(used("bob"))
        wait_for(lambda: sum(used("bob")) > his + 2, 120)
        assert sum(used("ana")) - hers > (sum(used("bob")) - his) / 4
    finally:
        lab.type("root", "pkill -xu ana,bob awk", "node2")
