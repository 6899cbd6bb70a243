"""`omview batch` when logind empties /dev/shm.  Two scripts stand in for Slurm's commands."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from omcore.host.criu import find_criu
from omcore.setup import lab
from omcore.types import SAVED_STATUS
from tests.support.waiting import wait_for
from tools.bench.lab import Hosts

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.skipif(find_criu() is None, reason="no CRIU: make criu")]

SLURM = {
    "squeue": "echo UNLIMITED",
    "scontrol": '[ "$1" != requeue ] || { echo "$2" >>requeued; kill -TERM $PPID; }',
}
PROGRAM = (sys.executable, "simulate.py", "1")


@pytest.fixture
def node(work):
    """A host with a /dev/shm of its own, and no engine."""
    (work / "bin").mkdir()
    for name, line in SLURM.items():
        (work / "bin" / name).write_text(f"#!/bin/sh\n{line}\n")
        (work / "bin" / name).chmod(0o755)
    shutil.copy(Path(__file__).with_name("simulate.py"), work)
    (work / "input").write_text("".join(f"{number}\n" for number in range(3000)))
    name = f"logout{os.getpid()}"
    hosts = Hosts(name, lab.up(name, 1, engine_command=("sleep", "infinity")))
    try:
        assert int(hosts.on("node1", "stat", "-c", "%d", "/dev/shm")) != os.stat("/dev/shm").st_dev
        yield hosts
    finally:
        lab.down(name)


def allocation_with_logout(node, work):
    """Start the next allocation, and empty /dev/shm once the program works."""
    script = "echo $$ >pid; export PATH=$PWD/bin:$PATH SLURM_JOB_ID=7; "
    script += 'exec omview batch --dir saves -- "$@" <input >>out 2>>errors'
    log, steps = work / "saves/log", work / "steps"
    lines = len(log.read_text().splitlines()) if log.exists() else 0
    batch = subprocess.Popen(node.words("node1", "sh", "-c", script, "sh", *PROGRAM), cwd=work)
    wait_for(lambda: log.exists() and len(log.read_text().splitlines()) > lines and steps.exists(), 60)
    before = steps.stat().st_size
    wait_for(lambda: steps.stat().st_size > before, 60)
    assert node.on("node1", "find", "/dev/shm", "-xdev", "-mindepth", "1", "-delete", "-print")
    return batch


def test_a_job_is_saved_requeued_and_ends_after_a_logout(node, work):
    batch = allocation_with_logout(node, work)
    pid = (work / "pid").read_text().strip()
    links = node.on("node1", "sh", "-c", f"readlink /proc/{pid}/fd/* || true")  # descriptors close meanwhile
    (held,) = (link for link in links.splitlines() if link.endswith("/state/lock"))
    node.on("node1", "sh", "-c", f"kill -USR1 {pid}")
    assert batch.wait(60) == SAVED_STATUS
    assert "and ended" in (work / "saves/log").read_text()
    assert (work / "requeued").read_text() == "7\n"
    assert not Path(held).parents[1].exists()

    batch = allocation_with_logout(node, work)
    (work / "hurry").touch()
    assert batch.wait(60) == 7
    assert (work / "errors").read_text() == ""
    assert len(list(work.glob("start.*"))) == 1
    assert node.on("node1", "ls", "-A", "/dev/shm") == ""
    plain = subprocess.run(PROGRAM, cwd=work, input=(work / "input").read_bytes(), capture_output=True, check=False)
    assert (work / "out").read_bytes().splitlines() == plain.stdout.splitlines()
