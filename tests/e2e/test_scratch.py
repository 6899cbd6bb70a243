"""A job that does not get its home's /tmp takes its files there along, and its results are at home."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.lab.cluster import Cluster, finish
from tests.support.lab.making import lab_of_three
from tests.support.tiers import long_except

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.slow]

SCRIPT = """
file=$(mktemp) && echo data > $file && exec 3> /tmp/log-$1 && echo begins >&3 && echo up && read line
cat $file && rm $file && echo ends >&3 && echo result > /tmp/out-$1 && exit 7
"""


@pytest.fixture(scope="module")
def cluster(shared):
    yield from lab_of_three(shared, settings=('own_paths = ["/tmp"]',))


def worker(cluster: Cluster, name: str, *options: str) -> subprocess.Popen[bytes]:
    job = cluster.start("node1", "--name", name, *options, "--", "sh", "-c", SCRIPT, "sh", name, stdin=subprocess.PIPE)
    assert job.stdout is not None
    assert job.stdout.readline() == b"up\n"
    return job


def read(cluster: Cluster, node: str, name: str) -> str:
    return cluster.on(node, "sh", "-c", f"cd /tmp; head -n 9 *{name}*").stdout


def test_a_job_that_ends_elsewhere_leaves_its_results_at_home(cluster: Cluster) -> None:
    job = worker(cluster, "away")
    cluster.migrate("away", "node2")
    assert "log-away" not in cluster.on("node2", "ls", "/tmp").stdout
    cluster.migrate("away", "node3")
    cluster.on("node1", "sh", "-c", "echo home > /tmp/out-away")
    status, out, err = finish_with_a_line(job)
    assert (status, out) == (7, b"data\n")
    assert b"/tmp/out-away: another program has made or changed a file of that name" in err
    assert kept_in(err) == {"/tmp/out-away": "result\n"}
    assert read(cluster, "node1", "away") == "==> log-away <==\nbegins\nends\n\n==> out-away <==\nhome\n"
    assert read(cluster, "node2", "away") == read(cluster, "node3", "away") == ""
    assert cluster.leftovers() == []


@pytest.mark.long
def test_a_job_that_began_elsewhere_leaves_its_results_at_home(cluster: Cluster) -> None:
    job = worker(cluster, "abroad", "--on", "node2")
    assert finish_with_a_line(job)[:2] == (7, b"data\n")
    assert "==> out-abroad <==\nresult\n" in read(cluster, "node1", "abroad")
    assert read(cluster, "node2", "abroad") == ""


@pytest.mark.long
def test_a_moved_job_starts_no_job_in_its_copy_of_tmp(cluster):
    slurm = cluster.shared / "slurm-copy"
    starts = f"omview run -- true; echo $?; {slurm}/sbatch --wrap true; echo $?"
    script = f"d=$(mktemp -d); echo up; read; omview slurm install {slurm} >&2; cd $d; {starts}; cd /; rmdir $d"
    job, _ = started(cluster, "driver", f"{script}; omview run -- echo fine")
    cluster.migrate("driver", "node2")
    status, out, err = finish_with_a_line(job)
    assert (status, out, b" ".join(err.split()).count(b"own copy of /tmp")) == (0, b"1\n1\nfine\n", 2)


def test_a_job_that_works_in_dev_shm_starts_only_at_home(cluster):
    done = cluster.on("node1", "sh", "-c", "cd /dev/shm && omview run --on node2 -- ls")
    assert (done.returncode != 0, "cannot see /dev/shm" in " ".join(done.stderr.split())) == (True, True)


def test_a_directory_in_run_goes_along(cluster: Cluster) -> None:
    """With the program that works there, as gpg's agent does."""
    script = "mkdir /run/agent; cd /run/agent; echo kept > file; echo up; read line; cat file"
    job = cluster.start("node1", "--name", "agent", "--", "sh", "-c", script, stdin=subprocess.PIPE)
    assert job.stdout is not None
    assert job.stdout.readline() == b"up\n"
    cluster.migrate("agent", "node2")
    assert finish_with_a_line(job)[:2] == (0, b"kept\n")


SQLITE = """
import os, sqlite3, sys, tempfile
with tempfile.TemporaryDirectory(dir=sys.argv[1]) as place:
    db = sqlite3.connect(place + "/a.db", isolation_level=None)
    for step in (sys.argv[2], "create table t (n)", "insert into t values (1)", "insert into t values (2)"):
        db.execute(step)
        if step in (sys.argv[2], "insert into t values (1)"):
            input("up\\n")
    db.close()
    input("up\\n")
    db = sqlite3.connect(place + "/a.db")
    print(*os.listdir(place), *db.execute("select sum(n) from t").fetchone())
    db.close()
"""


@pytest.mark.parametrize("way", long_except(["empty", "wal"], "empty"))
def test_a_job_stays_while_it_has_an_sqlite_database_open(cluster, way):
    place = "/tmp"
    program = sys.executable, "-c", SQLITE, place, "pragma journal_mode = wal" if way == "wal" else "select 1"
    job = cluster.start("node1", "--name", f"sqlite-{way}", "--", *program, stdin=subprocess.PIPE)
    for _ in range(2):
        assert job.stdout.readline() == b"up\n"
        refusal = cluster.omview("node1", "migrate", f"sqlite-{way}", "node2")
        assert refusal.returncode
        assert f"has the SQLite database {place}/" in refusal.stderr
        job.stdin.write(b"\n")
        job.stdin.flush()
    assert job.stdout.readline() == b"up\n"
    assert cluster.omview("node1", "migrate", f"sqlite-{way}", "node2").returncode == 0
    assert finish_with_a_line(job)[:2] == (0, b"a.db 3\n")


def finish_with_a_line(job: subprocess.Popen[bytes]) -> tuple[int, bytes, bytes]:
    assert job.stdin is not None
    job.stdin.write(b"\n")
    job.stdin.flush()
    return finish(job)


def started(cluster, name, script):
    """Start a script, and return it with the first line that it prints."""
    job = cluster.start("node1", "--name", name, "--", "bash", "-c", script, stdin=subprocess.PIPE)
    return job, job.stdout.readline().decode().strip()


def kept_in(err):
    """Return the names and contents in the directory that a message names, and delete it: all hosts share /var/tmp."""
    kept = Path(re.search(r"/\S*/omview-kept-\w+", err.decode())[0])
    try:
        return {f"/{path.relative_to(kept)}": path.read_text() for path in kept.rglob("*") if path.is_file()}
    finally:
        shutil.rmtree(kept)


def test_what_a_part_changes_reaches_its_parent_on_another_node(cluster):
    script = """
        cd $(mktemp -d); echo 1 >same; touch -d @1 same file key; cd - >/dev/null
        (echo $BASHPID; read; cd -; echo 2 >same; touch -d @1 same; chmod 600 key; rm file; mkdir -m 500 file) >&1
        cd -; cat same; stat -c '%n %A' file key
    """
    job, pid = started(cluster, "changes", script)
    cluster.migrate(f"changes/{pid}", "node2")
    cluster.migrate("changes", "node3")
    status, out, err = finish_with_a_line(job)
    assert (status, out.splitlines()[2:], err) == (0, [b"2", b"file dr-x------", b"key -rw-------"], b"")


@pytest.mark.skipif(os.geteuid() != 0, reason="it mounts a file system")
def test_a_job_ends_although_home_has_no_room_for_one_of_its_files(cluster):
    script = "echo up; read; mkdir /tmp/small; seq 9999 >/tmp/small/big; echo fits >/tmp/out-fits; exit 7"
    job, _ = started(cluster, "room", script)
    cluster.migrate("room", "node2")
    assert (
        cluster.on("node1", "sh", "-c", "mkdir /tmp/small && mount -t tmpfs -o size=4k none /tmp/small").returncode == 0
    )
    try:
        status, _, err = finish_with_a_line(job)
        assert cluster.on("node1", "ls", "-A", "/tmp/small").stdout == ""
    finally:
        cluster.on("node1", "umount", "/tmp/small")
    assert status == 7
    assert b"/tmp/small/big: No space left on device" in err
    assert kept_in(err) == {"/tmp/small/big": "".join(f"{n}\n" for n in range(1, 10000))}
    assert cluster.on("node1", "cat", "/tmp/out-fits").stdout == "fits\n"
    assert "omview-kept-" in cluster.omview("node1", "jobs", "--all").stdout


@pytest.mark.skipif(os.geteuid() != 0, reason="it mounts a file system")
@pytest.mark.parametrize(
    ("node", "obstacle", "why"),
    [
        ("node1", "-o ro", "node1 cannot receive them: Read-only"),
        pytest.param("node1", "-o size=8k", "", marks=pytest.mark.long),  # each transfer fails
        pytest.param("node2", "-o size=8k", "No space left", marks=pytest.mark.long),  # no image can be written
    ],
)
def test_files_that_home_cannot_receive_are_kept_where_the_job_ended(cluster, node, obstacle, why):
    job, _ = started(cluster, "refused", "echo up; read; seq 9999 >/tmp/refused; exit 7")
    cluster.migrate("refused", "node2")
    (images,) = cluster.on(node, "sh", "-c", "echo /dev/shm/omview-*").stdout.split()
    assert cluster.on(node, "sh", "-c", f"mount -t tmpfs {obstacle} none {images}").returncode == 0
    try:
        status, _, err = finish_with_a_line(job)
    finally:
        cluster.on(node, "umount", "-l", images)
    assert status == 7
    assert re.search(f"did not come home, and are kept on node2 in .*{why}", err.decode())
    assert kept_in(err) == {"/tmp/refused": "".join(f"{n}\n" for n in range(1, 10000))}


@pytest.mark.long
def test_files_that_wait_are_shown_hold_up_a_drain_and_are_kept_after_kill(cluster):
    """They are a part's, which its open directory keeps from a live /tmp.  Its parent's engine is down."""
    go = cluster.shared / "go-waits"
    waits = f"until [ -e {go} ]; do sleep 0.1; done"
    script = f"(exec 3</tmp; echo $BASHPID; {waits}; echo result >/tmp/waits; exit 5); echo status $?"
    job, pid = started(cluster, "waits", script)
    part = f"waits/{pid}"
    cluster.migrate(part, "node2")
    cluster.migrate("waits", "node3")
    cluster.on("node3", "kill", "-9", *cluster.engine("node3"))
    try:
        go.touch()
        while b"its files in /tmp wait on node2" not in (line := job.stderr.readline()):
            assert line
        assert f"! {part}: has ended; its files in /tmp wait on node2" in cluster.omview("node1", "jobs").stdout
        drain = cluster.omview("node1", "drain", "node2", "--deadline", "1s")
        assert (drain.returncode, "safe to reboot" in drain.stdout) == (1, False)
        assert f"{part} stays: it has ended; its files in /tmp wait on node2: node3" in drain.stderr
        assert cluster.omview("node1", "kill", "-s", "KILL", part).returncode == 0
        assert "safe to reboot" in cluster.omview("node1", "drain", "node2").stdout
    finally:
        cluster.restart("node3")
        cluster.omview("node1", "undrain", "node2")
    status, out, err = finish(job)
    assert (status, out) == (0, b"status 5\n")
    assert kept_in(err) == {"/tmp/waits": "result\n"}
