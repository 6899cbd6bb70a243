"""Programs that judge their own results, in a terminal and under automatic balancing.  Nothing is moved manually."""

import contextlib
import json
import math
import os
import re
import shutil
import time
import timeit
from pathlib import Path

import pytest

from tests.support.lab.cluster import Screen, run_lock
from tests.support.lab.making import lab_of_three
from tests.support.workers.kit import needs_forwarding

pytestmark = [pytest.mark.criu, pytest.mark.lab, pytest.mark.long, pytest.mark.timeout(600), needs_forwarding]
PROGRAMS = Path(__file__).with_name("programs")
PYTHON = "/usr/bin/python3"
RUNNERS = {".py": PYTHON, ".sh": "bash", ".pl": "perl", ".R": "Rscript"}
ON_NETWORK = ("mapped-results.py", "library-log.py")
STAY = {
    "local-server.py": "listens at port",
    "tmp-lock-own-pool.py": "a copy of its job's /tmp",
    "joblib_memmap.py": "memory|mapped",
    "pool_manager.py": "listens",
    "dask_local.py": "listens|socket",
    "dataloader.py": "PyTorch|memory",
    "ffmpeg_pool.py": "keys",
}
"""The programs that do not spread, and a word of the reason."""
TOO_FEW = ("pool_default.py", "optuna_jobs.py")  # busy processes
COMMANDS = {"Snakefile": "snakemake -q -c6", "many_checks.py": f"{PYTHON} -m pytest -q -n6 many_checks.py && echo GOOD"}


def names(folder):
    return sorted(one.name for one in (PROGRAMS / folder).iterdir() if one.is_file() and one.name != "common.py")


@pytest.fixture(scope="module")
def cluster(shared):
    for made in lab_of_three(shared):
        made.omview("node1", "node", "all", "balance", "on")
        yield made


def scale():
    """The factor for the workloads' sizes, so that they outlast the balancer's first move on a fast machine too."""
    seconds = min(timeit.repeat("total = 0\nfor i in range(1_500_000): total += i & 7", number=1, repeat=3))
    return math.ceil(0.2 / seconds)


def parts_that_left(cluster, job):
    decisions = json.loads(cluster.omview("node1", "decisions", "--json").stdout)
    return [one for one in decisions if one["name"].startswith(f"{job}/") and one["outcome"] == "done"]


def await_balancer(cluster, job, name):
    """Wait until a process has left the job, or the user is told why none does."""
    until, said = time.monotonic() + 120, ""
    while time.monotonic() < until:
        ended = cluster.jobs()[job]["state"] == "ended"
        said = said if ended else cluster.omview("node1", "why", job).stdout
        if re.search(STAY[name], said) if name in STAY else parts_that_left(cluster, job):
            return
        assert not ended, said + cluster.omview("node1", "logs", job).stdout
        time.sleep(2)
    pytest.fail(said)


def run(cluster, folder, name):
    if name in ON_NETWORK and not cluster.mounted:
        pytest.skip("it takes libfuse")
    job = Path(name).stem
    place = shutil.copytree(PROGRAMS / folder, (cluster.mounted if name in ON_NETWORK else cluster.shared) / job)
    command = COMMANDS.get(name) or f"exec {RUNNERS[Path(name).suffix]} {name}"
    words = "omview", "run", "--name", job, "--", "env", f"SCALE={scale()}", "sh", "-c", command
    screen = Screen(cluster.words("node1", *words), cwd=place)
    try:
        cluster.until(job, state="running")
        if name not in TOO_FEW:
            await_balancer(cluster, job, name)
        (place / "go").touch()
        (place / "hurry").touch()
        said = screen.wait(r"GOOD|BAD.*\n", 450)
        assert said.endswith("GOOD"), said
        assert "Permission denied" not in cluster.omview("node1", "decisions", "--json").stdout
    finally:
        cluster.end_jobs()
        screen.close()


@pytest.mark.parametrize("name", names("parts"))
def test_a_part_behaves_as_if_it_had_stayed(cluster, name):
    with run_lock(cluster) if name == "var-lock.sh" else contextlib.nullcontext():
        run(cluster, "parts", name)


@pytest.mark.skipif(not os.environ.get("OMVIEW_TEST_WORKLOADS"), reason="they need all cores: make test-workloads")
@pytest.mark.parametrize("name", names("workloads"))
def test_an_ordinary_program_spreads_or_its_user_learns_why_not(cluster, name):
    run(cluster, "workloads", name)
