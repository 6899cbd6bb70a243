"""A lock in /run/lock is one at the job's home, or cannot be taken."""

import os
import subprocess

import pytest

from tests.support.lab.cluster import finish, run_lock

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.slow]
needs_fuse = pytest.mark.skipif(not os.access("/dev/fuse", os.W_OK), reason="home's files need /dev/fuse")
HOLD = "exec 9>/run/lock/x; flock 9; echo held; read line"
TRY = "sh", "-c", "exec 9>/run/lock/x; flock -n -E 7 9"


@pytest.fixture(scope="module", autouse=True)
def _run_lock(cluster):
    with run_lock(cluster):
        yield


def started(cluster, name, script, *options):
    return cluster.start("node1", "--name", name, *options, "--", "sh", "-c", script, stdin=subprocess.PIPE)


def tries(cluster, *nodes):
    """Return the statuses of a plain program at home, and of a job on each node, that ask for the lock."""
    jobs = [cluster.omview("node1", "run", "--on", node, "--", *TRY) for node in nodes]
    return {one.returncode for one in (cluster.on("node1", *TRY), *jobs)}


def end(job):
    job.stdin.write(b"\n")
    assert finish(job)[0] == 0


@needs_fuse
def test_jobs_and_a_plain_program_exclude_each_other_wherever_the_holder_moves(cluster):
    job = started(cluster, "holds", HOLD)
    assert job.stdout.readline() == b"held\n"
    assert tries(cluster, "node1", "node2") == {7}
    for node in ("node2", "node3", "node1"):
        answer = cluster.omview("node1", "migrate", "holds", node)
        assert answer.returncode == 0, answer.stderr
        assert tries(cluster, "node1", "node2") == {7}
    end(job)
    assert tries(cluster, "node1", "node2") == {0}


@needs_fuse
@pytest.mark.parametrize("files", ["auto", "home"])
def test_a_lock_that_is_first_taken_after_a_move_is_one_at_home(cluster, files):
    cluster.on("node1", "rm", "-f", "/run/lock/x")
    job = started(cluster, f"late-{files}", f"echo up; read line; {HOLD}", "--files", files)
    assert job.stdout.readline() == b"up\n"
    cluster.migrate(f"late-{files}", "node2")
    job.stdin.write(b"\n")
    job.stdin.flush()
    assert job.stdout.readline() == b"held\n"
    assert tries(cluster, "node1") == {7}
    end(job)


def test_without_home_s_files_no_lock_is_taken_or_left_behind(cluster):
    answer = cluster.omview("node1", "run", "--on", "node2", "--files", "check", "--", *TRY)
    assert (answer.returncode > 0, "Read-only file system" in answer.stderr) == (True, True)
    job = started(cluster, "stays", HOLD)
    assert job.stdout.readline() == b"held\n"
    cluster.on("node2", "touch", "/run/lock/x")
    answer = cluster.omview("node1", "migrate", "stays", "node2", "--files", "check", "--yes")
    assert answer.returncode
    assert "/run/lock/x" in answer.stderr
    assert tries(cluster) == {7}
    end(job)


@pytest.mark.long
def test_a_suspended_job_gets_its_lock_again_even_if_the_file_has_gone(cluster):
    assert cluster.omview("node1", "run", "-d", "--name", "sleeps", "--", "flock", "/run/lock/x", "sleep", "600").stdout
    cluster.on("node1", "sh", "-c", "while flock -n /run/lock/x true; do sleep 0.1; done")
    for words in (("suspend", "sleeps", "--yes"), ("resume", "sleeps", "-d")):
        answer = cluster.omview("node1", *words)
        assert answer.returncode == 0, answer.stderr
        if words[0] == "suspend":
            assert cluster.on("node1", "rm", "/run/lock/x").returncode == 0
    assert tries(cluster, "node1") == {7}
    cluster.end_jobs()
