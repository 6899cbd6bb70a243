"""Home's files get another device number in each move, so a job moves when it is not comparing any."""

import contextlib
import os
import sqlite3
import subprocess
import sys

import pytest

from omcore.engine.launch import ALL_ENDS
from tests.support.lab.making import lab_of_three
from tests.support.waiting import wait_for

pytestmark = [
    pytest.mark.lab,
    pytest.mark.criu,
    pytest.mark.slow,
    pytest.mark.skipif(not os.access("/dev/fuse", os.W_OK), reason="no FUSE"),
]

JOB = """
import os, select, sqlite3, sys, time
os.chdir(sys.argv[1])
for line in sys.stdin: exec(line); print('done', flush=True)
"""


@pytest.fixture(scope="module")
def hosts(shared):
    yield from lab_of_three(shared)


class Job:
    def __init__(self, hosts, name, *options):
        self.name, self.place = name, hosts.shared / name
        self.place.mkdir()
        command = ("--", sys.executable, "-ISc", JOB, str(self.place))
        self.process = hosts.start(
            "node1", "--name", name, "--files", "home", *options, *command, stdin=subprocess.PIPE
        )

    def begin(self, line):
        self.process.stdin.write(f"{line}\n".encode())
        self.process.stdin.flush()

    def do(self, line):
        self.begin(line)
        assert self.process.stdout.readline() == b"done\n"

    def end(self):
        self.process.communicate(timeout=30)
        assert self.process.returncode == 0


def test_an_open_database_is_a_loss_on_every_way(hosts):
    job = Job(hosts, "base")
    job.do("base = sqlite3.connect('base'); base.execute('create table t (x)')")
    for node in ("node2", "node3", "home"):
        assert "/base by its device and inode numbers" in hosts.migrate(job.name, node)["losses"][0]
    plan = hosts.omview("node1", "drain", "node1", "--dry-run")
    assert "inode numbers" in plan.stdout + plan.stderr
    assert "omview drain node1 --suspend; to accept the loss: --yes" in plan.stdout
    job.do("base.close()")
    assert not hosts.migrate(job.name, "node2").get("losses")
    job.end()


@pytest.mark.long
def test_can_move_says_that_a_database_in_wal_mode_keeps_its_job_at_home(hosts):
    job = Job(hosts, "logged")
    job.do("base = sqlite3.connect('base'); base.executescript('pragma journal_mode = wal; create table t (x)')")
    for asked in (("can-move", job.name), ("migrate", job.name, "node2")):
        said = hosts.omview("node1", *asked)
        assert (said.returncode, "locked an SQLite database" in said.stdout + said.stderr) == (1, True)
    job.do("base.close()")
    job.end()


@pytest.mark.long
def test_a_drain_leaves_a_job_with_an_open_directory_until_it_has_closed_that(hosts):
    job = Job(hosts, "walks", "--on", "node3")
    job.do("os.mkdir('tree'); before = os.lstat('tree'); top = os.open('tree', os.O_RDONLY)")
    drained = hosts.omview("node1", "drain", "node3")
    hosts.omview("node1", "undrain", "node3")
    assert "inode numbers" in drained.stdout + drained.stderr
    job.do("assert os.path.samestat(before, os.fstat(top))")
    job.begin("time.sleep(1.5); assert os.path.samestat(before, os.fstat(top)); os.close(top)")
    assert not hosts.migrate(job.name, "node2").get("losses")
    job.end()


@pytest.mark.long
def test_a_move_by_hand_changes_the_device_under_a_walk_and_says_so(hosts):
    job = Job(hosts, "fails")
    job.do("os.mkdir('tree'); before = os.lstat('tree'); top = os.open('tree', os.O_RDONLY)")
    assert "/tree by its device and inode numbers" in hosts.migrate(job.name, "node2")["losses"][0]
    job.do("after = os.fstat(top); assert after.st_ino == before.st_ino and after.st_dev != before.st_dev")
    job.end()


@pytest.mark.long
def test_a_freeze_at_the_return_of_stat_is_a_loss(hosts):
    job = Job(hosts, "same")
    job.do("for n in range(39): os.symlink('./' * 2000 + f'{n + 1}' * (n < 38), f'{n}')")  # a stat() takes long
    job.begin("while not select.select([0], [], [], 0)[0]: os.stat('0')")
    assert "/same by its device and inode numbers" in hosts.migrate(job.name, "node2")["losses"][0]
    hosts.omview("node1", "kill", "-s", "KILL", job.name)
    job.process.communicate(timeout=30)


@pytest.mark.long
def test_a_job_with_an_open_database_gets_a_checkpoint_and_resumes_from_it(hosts):
    place = hosts.shared / "restarts"
    place.mkdir()
    program = """
import os, sqlite3, sys, time
os.chdir(sys.argv[1])
base = sqlite3.connect('base', isolation_level=None)
base.executescript('pragma journal_mode = wal; create table t (x); insert into t values (1)')
open('begun', 'w').close()
while not os.path.exists('../go'): time.sleep(0.1)
base.execute('insert into t values (2)')
base.close()
"""
    options = ("--detach", "--name", "restarts", "--files", "home", "--on", "node2", "--checkpoint", "1h")
    assert hosts.omview("node1", "run", *options, "--", sys.executable, "-ISc", program, str(place)).returncode == 0
    wait_for((place / "begun").exists)
    taken = hosts.omview("node1", "checkpoint", "restarts")
    assert taken.returncode == 0, taken.stderr
    hosts.on("node2", "sh", "-c", "kill -KILL $(pgrep -x --ns $$ --nslist net omview-view)")
    wait_for(lambda: hosts.jobs()["restarts"]["node"] == "node1" and hosts.jobs()["restarts"]["state"] == "running")
    (hosts.shared / "go").touch()
    assert hosts.omview("node1", "wait", "restarts").returncode == 0
    with contextlib.closing(sqlite3.connect(place / "base")) as base:
        assert base.execute("select x from t").fetchall() == [(1,), (2,)]


@pytest.mark.long
def test_a_shutdown_saves_a_job_with_an_open_database(hosts):
    job = Job(hosts, "saved", "--on", "node3")
    job.do("base = sqlite3.connect('base', isolation_level=None); base.execute('create table t (x)')")
    hosts.on("node3", "kill", f"-{ALL_ENDS.value}", *hosts.engine("node3"))
    wait_for(lambda: not hosts.engine("node3"))
    job.do("base.execute('insert into t values (1)')")
    assert hosts.jobs()["saved"]["node"] != "node3"
    job.end()
