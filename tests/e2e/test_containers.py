"""With an ordinary user's own engines, jobs run containers.  Only node1 has the user's files."""

import os
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

from omcore.forwarding import fuse
from tests.support.lab.all_users import shared_lab
from tests.support.userkit import OPEN_FUSE

pytestmark = [
    pytest.mark.lab,
    pytest.mark.criu,
    pytest.mark.slow,
    pytest.mark.timeout(240),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root makes a lab for another user"),
    pytest.mark.skipif(not fuse.may_mount(), reason="home's files need /dev/fuse"),
    pytest.mark.skipif(not shutil.which("bwrap"), reason="needs bubblewrap"),
]
PATH = f"{os.environ['PATH']}:{Path(__file__).parents[2]}/build/apptainer/bin"
WORK = "/var/cache/ana/work"
BWRAP = f"bwrap --ro-bind / / --bind {WORK} {WORK} --tmpfs {WORK}/private --dev /dev --proc /proc --unshare-all"
POOL = f"""
import multiprocessing, os
def work():
    lines = open(0)
    next(lines), print(os.getpid(), flush=True)
    for command in ("uname -n", "{BWRAP} uname -n"):
        next(lines), os.system(command)
multiprocessing.get_context("fork").Pool(1).apply(work)
"""
IMAGE = """
for file in $(for program in sh cat uname; do echo /bin/$program; ldd /bin/$program | grep -o '/[^ ]*'; done); do
    install -D $file root$file
done
apptainer -q build image.sif root
"""


@pytest.fixture(scope="module")
def lab():
    with shared_lab(f"boxes{os.getpid()}", owner="ana") as made:
        for node in ("node1", "node2"):
            made.type("root", OPEN_FUSE, node)
        made.type("ana", f"mkdir -p {WORK}/private; echo input >{WORK}/input; touch {WORK}/private/key")
        yield made


def runs(lab, container, node):
    script = f"cat input; echo private/*; uname -n >{node}"
    said = lab.type(
        "ana", f"cd {WORK}; rm -f {node}; omview run --on {node} -- {container} sh -ec '{script}'; cat {node}"
    )
    return said.split()[-3:]


@pytest.mark.parametrize("node", ["node1", "node2"])
def test_bubblewrap_works_on_homes_files(lab, node):
    assert runs(lab, BWRAP, node) == ["input", "private/*", node]


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("apptainer", path=PATH), reason="needs Apptainer: make test-all")
def test_so_does_apptainer(lab, monkeypatch):
    monkeypatch.setenv("PATH", PATH)
    lab.type("ana", f"cd {WORK}; {IMAGE}")
    for node in ("node1", "node2"):
        for image in ("image.sif", "root"):
            assert runs(lab, f"apptainer --silent exec {image}", node) == ["input", "private/key", node]


def hear(job):
    print(file=job.stdin, flush=True)
    return job.stdout.readline().strip()


def started(lab, options, script):
    words = lab.words("ana", f"cd {WORK}; exec omview run {options} -- sh -c {shlex.quote(script)}")
    return subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


def test_a_job_stays_while_it_has_namespaces_and_moves_afterwards(lab):
    inside = "read _; echo inside; read _; echo private/*; read _"
    outside = "echo outside; read _; uname -n; read _; exec unshare -U sh -c 'echo itself; read _'"
    with started(lab, "--name box --on node2", f"{BWRAP} sh -c '{inside}'; {outside}") as job:
        assert hear(job) == "inside"
        assert "namespaces of its own" in lab.type("ana", "omview migrate box node1", fails=True)
        lab.type("ana", f"cd {WORK}; touch new private/new; mv new newer; chmod 700 private")
        assert (hear(job), hear(job)) == ("private/*", "outside")
        lab.type("ana", "omview migrate box node1")
        assert (hear(job), hear(job)) == ("node1", "itself")
        assert "namespaces of its own (user)" in lab.type("ana", "omview migrate --dry-run box node2", fails=True)
        print(file=job.stdin)
    assert job.returncode == 0


def test_no_part_leaves_a_container(lab):
    with started(lab, "--name nest", "unshare -Urm sh -c 'sh -c \"read _; echo \\$\\$; read _\"; true'; true") as job:
        said = lab.type("ana", f"omview migrate --dry-run nest/{hear(job)} node2", fails=True)
        assert "namespaces of its own" in said
        print(file=job.stdin)
    assert job.returncode == 0


def test_a_worker_returns_to_start_a_container(lab):
    with started(lab, "--name pool", f"/usr/bin/python3 -c {shlex.quote(POOL)}") as job:
        lab.type("ana", f"omview migrate pool/{hear(job)} node2")
        assert (hear(job), hear(job)) == ("node2", "node1")
    assert job.returncode == 0
