"""The hosts of a test lab differ as real ones do, and a job keeps what the manual promises."""

import json
import os
import sys
from pathlib import Path

import pytest

from omcore.setup import lab
from tests.support.lab.cluster import finish

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.slow]

NODES = ("node1", "node2", "node3")
ZONES = pytest.mark.skipif(
    not (os.path.exists("/usr/share/zoneinfo/Asia/Kathmandu") and os.path.exists("/etc/localtime")), reason="no tzdata"
)
LOOK = """
import json, os, resource, sys, time
for line in sys.stdin:
    time.tzset()
    os.umask(mask := os.umask(0))
    seen = {"umask": mask, "groups": os.getgroups(), "zone": time.strftime("%z"), "device": os.stat(".").st_dev}
    print(json.dumps(seen | {"signals": resource.getrlimit(resource.RLIMIT_SIGPENDING)[1]}), flush=True)
"""


def look(job):
    job.stdin.write(b"\n")
    job.stdin.flush()
    return json.loads(job.stdout.readline())


def journey(cluster, name, *before):
    """What a job sees on node1, on node2, and on node1 again."""
    words = "--name", name, "--", *before, sys.executable, "-c", LOOK
    job = cluster.start("node1", *words, stdin=-1, cwd=cluster.mounted or cluster.shared)
    seen = [look(job)]
    for node in ("node2", "node1"):
        assert cluster.omview("node1", "migrate", "--verify", name, node).returncode == 0
        seen.append(look(job))
    assert finish(job)[0] == 0
    return seen


def of_engines_and_logins(cluster, file, start):
    """A line of a file in /proc/PID for each host, which must be the same for its init and for a command there."""
    lines = []
    for host in lab.status(cluster.name).hosts:
        texts = Path(f"/proc/{host.pid}/{file}").read_text(), cluster.on(host.name, "cat", f"/proc/self/{file}").stdout
        (line,) = {line for text in texts for line in text.splitlines() if line.startswith(start)}
        lines.append(line)
    return lines


@pytest.mark.parametrize("name", ["processes", "pending signals", "locked memory"])
def test_hosts_differ_in_hard_limits(cluster, name):
    assert len({line.split()[-2] for line in of_engines_and_logins(cluster, "limits", f"Max {name}")}) == 3


def test_hosts_differ_in_umask(cluster):
    assert of_engines_and_logins(cluster, "status", "Umask")[1:] == ["Umask:\t0077", "Umask:\t0002"]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can set groups")
def test_hosts_differ_in_groups(cluster):
    assert len(set(of_engines_and_logins(cluster, "status", "Groups"))) == 3


@ZONES
def test_hosts_differ_in_time_zone(cluster):
    zones = [cluster.on(node, "env", "-u", "TZ", "date", "-d", "2020-01-01", "+%z").stdout for node in NODES]
    assert zones[1:] == ["+0545\n", "-0330\n"]
    assert cluster.on("node2", "env", "TZ=Etc/UTC", "date", "+%z").stdout == "+0000\n"


def test_hosts_differ_in_the_device_of_a_file(cluster):
    if cluster.mounted is None:
        pytest.skip("it needs /dev/fuse and libfuse")
    seen = [cluster.on(node, "stat", "-c", "%d %i", str(cluster.mounted / "ticker.py")).stdout for node in NODES]
    devices, inodes = zip(*map(str.split, seen), strict=True)
    assert (len(set(devices)), len(set(inodes))) == (3, 1)


def test_a_job_keeps_its_umask_its_groups_and_its_own_time_zone(cluster):
    first, away, back = journey(cluster, "keeps", "sh", "-c", 'umask 013; TZ=XXX-3 exec "$@"', "sh")
    assert (first["umask"], first["zone"]) == (0o013, "+0300")
    for fact in ("umask", "zone", "groups"):
        assert first[fact] == away[fact] == back[fact]
    assert (first["device"] != away["device"]) == bool(cluster.mounted)
    assert away["signals"] == back["signals"] <= first["signals"]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can set groups")
def test_a_job_of_root_without_groups_does_not_get_those_of_an_engine(cluster):
    assert [seen["groups"] for seen in journey(cluster, "bare", "setpriv", "--clear-groups")] == [[], [], []]


@ZONES
def test_a_job_that_moves_keeps_the_time_zone_of_its_home(cluster):
    first, away, back = journey(cluster, "zones", "env", "-u", "TZ")
    assert first["zone"] == away["zone"] == back["zone"] != "+0545"


@ZONES
@pytest.mark.parametrize(("home", "node"), [("node2", "node1"), ("node2", "node3"), ("node1", "node3")])
def test_a_job_starts_with_the_time_zone_of_its_home(cluster, home, node):
    dates = "unset TZ; date -d @1700000000; TZ=Etc/UTC date -d @0; readlink /etc/localtime | sed 's,.*zoneinfo/,,'"
    job = cluster.omview(home, "run", "--on", node, "--", "sh", "-c", dates)
    assert job.stdout == cluster.on(home, "sh", "-c", dates).stdout, job.stderr


def test_a_saved_job_resumes_where_its_files_have_another_device(cluster):
    if cluster.mounted is None:
        pytest.skip("it needs /dev/fuse and libfuse")
    job = cluster.ticker("elsewhere", 6)
    cluster.migrate("elsewhere", "node2")
    saved = str(cluster.shared / "elsewhere.saved")
    done = cluster.omview("node1", "save", "elsewhere", saved)
    assert done.returncode == 0, done.stderr
    assert finish(job)[0] == os.EX_TEMPFAIL
    cluster.stop("elsewhere")
    done = cluster.omview("node3", "resume", saved)
    assert done.returncode == 6, done.stderr
