"""What a move must not do unasked to a job that works in /tmp: leave its lock behind, or confuse tar."""

import os
import subprocess
import sys

import pytest

from tests.support.lab.cluster import finish

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.slow]


def started(cluster, name, script):
    job = cluster.start("node1", "--name", name, "--", "sh", "-c", script, stdin=subprocess.PIPE)
    assert job.stdout.readline() == b"up\n"
    return job


def test_a_lock_in_tmp_is_not_left_behind_unasked(cluster):
    job = started(cluster, "holder", "exec 9>/tmp/holder.lock; flock 9; echo up; read line")
    answer = cluster.omview("node1", "migrate", "holder", "node2", "--files", "check")
    assert answer.returncode
    assert "holds a lock on /tmp/holder.lock, which in a copy" in " ".join((answer.stdout + answer.stderr).split())
    assert cluster.on("node1", "flock", "-n", "/tmp/holder.lock", "true").returncode == 1
    job.stdin.write(b"\n")
    assert finish(job)[0] == 0
    cluster.on("node1", "rm", "/tmp/holder.lock")


def test_a_refusal_of_the_destination_is_named_instead_of_a_loss(cluster):
    (own := cluster.shared / "only-at-home").mkdir()
    cluster.on("node1", "sh", "-c", f"mount -t tmpfs own {own}; touch {own}/input")
    job = started(cluster, "both", f"ulimit -t 500; exec 3<{own}/input; echo up; read line")
    said = cluster.omview("node1", "migrate", "both", "node2", "--files", "check").stderr
    job.stdin.write(b"\n")
    finish(job)
    cluster.on("node1", "umount", "-l", str(own))
    assert "input is not on node2" in " ".join(said.split())


@pytest.mark.skipif(not os.access("/dev/fuse", os.W_OK), reason="home's files need /dev/fuse")
def test_a_job_that_keeps_home_s_tmp_moves_with_a_nameless_file_there(cluster):
    code = (
        "import multiprocessing, tempfile; d = multiprocessing.Manager().dict(a=1); t = tempfile.TemporaryFile('w+');"
        "t.write('kept'); t.flush(); print('up', flush=True); input(); t.seek(0); print(t.read(), d['a'])"
    )
    job = started(cluster, "nameless", f'{sys.executable} -c "{code}"')
    for node in ("node2", "node3", "node1"):
        cluster.migrate("nameless", node)
    job.stdin.write(b"\n")
    assert finish(job)[:2] == (0, b"kept 1\n")


def test_a_job_fails_whose_lock_file_home_has_made_too(cluster):
    job = started(cluster, "twice", "echo up; read line; flock /tmp/new.lock true")
    cluster.migrate("twice", "node2", files="check")
    cluster.on("node1", "flock", "/tmp/new.lock", "true")
    job.stdin.write(b"\n")
    finish(job)
    answer = cluster.omview("node1", "wait", "twice")
    cluster.on("node1", "rm", "/tmp/new.lock")
    assert (answer.returncode, "/tmp/new.lock was written both" in " ".join(answer.stderr.split())) == (1, True)


@pytest.mark.long
def test_tar_moves_only_after_it_has_packed_a_directory_in_tmp(cluster):
    script = (
        "mkdir /tmp/packed; head -c 1M /dev/zero >/tmp/packed/file; exec 3<&0; "
        "{ tar cf - -C /tmp packed; echo $? >&2; } | "
        "{ head -c 4096 >/dev/null; echo up; read line <&3; cat >/dev/null; }; echo packed; read line"
    )
    job = started(cluster, "packer", script)
    answer = cluster.omview("node1", "migrate", "packer", "node2")
    assert answer.returncode
    assert "probably knows /tmp" in " ".join(answer.stderr.split())
    job.stdin.write(b"\n")
    job.stdin.flush()
    assert job.stdout.readline() == b"packed\n"
    assert cluster.omview("node1", "migrate", "packer", "node2").returncode == 0
    job.stdin.write(b"\n")
    assert finish(job)[::2] == (0, b"0\n")
