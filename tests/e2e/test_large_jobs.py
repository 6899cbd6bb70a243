"""A job that fills most of its host leaves it: manually, by a drain, and when memory is short."""

import os
import re
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import pytest

from omcore.setup import lab
from tests.support.lab.cluster import Cluster
from tests.support.waiting import wait_for
from tools.bench.large import AS_CHILD, HOLDER
from tools.bench.migrate import GIGABIT

pytestmark = [
    pytest.mark.lab,
    pytest.mark.criu,
    pytest.mark.long,
]
HOST_MIB = int(os.environ.get("OMVIEW_TEST_HOST_MIB", 2048))
LIMITS = {"memory.current": "memory.max", "memory.usage_in_bytes": "memory.limit_in_bytes"}


@pytest.fixture
def two(shared):
    made = Cluster(f"large-{uuid.uuid4().hex[:8]}", shared)
    groups = lab.up(made.name, 2, memory_bytes=HOST_MIB << 20).hosts[0].cgroup
    try:
        if not any(Path(group, "memory.stat").exists() for group in groups):
            assert "OMVIEW_TEST_HOST_MIB" not in os.environ
            pytest.skip("this user cannot limit the memory of a lab's hosts")
        yield made
    finally:
        made.close()
        lab.down(made.name)


def typed(two, *words):
    done = two.on("node1", "omview", *words, timeout=240)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def start(two, name, percent, *options, before=()):
    """Return the holder's PID in its job."""
    typed(two, "run", "-d", "--name", name, "--", *before, *HOLDER, str(HOST_MIB * percent // 100), *options)
    wait_for(lambda: "READY" in typed(two, "logs", name), 240)
    return typed(two, "logs", name).split()[1]


def verdict(two, name):
    def verdicts():
        return re.findall("^(?:exact|DAMAGED).*", typed(two, "logs", name.partition("/")[0]), re.MULTILINE)

    before = verdicts()
    typed(two, "kill", "-s", "USR1", name)
    wait_for(lambda: verdicts() != before, 120)
    return verdicts()[-1]


@pytest.mark.timeout(900)
def test_80_percent_move_although_a_part_is_in_swap(two):
    if not psutil.swap_memory().free:
        pytest.skip("this machine has no swap")
    start(two, "big", 80, "--swapped")
    assert psutil.swap_memory().used > HOST_MIB // 10 << 20
    typed(two, "migrate", "big", "node2")
    assert verdict(two, "big") == "exact node2"


@pytest.mark.timeout(900)
def test_a_child_of_60_percent_leaves_its_job(two):
    part = f"big/{start(two, 'big', 60, before=AS_CHILD)}"
    typed(two, "migrate", part, "node2")
    assert verdict(two, part) == "exact node2"


def test_a_move_for_which_the_memory_runs_out_says_so(two):
    start(two, "big", 45)
    groups = lab.status(two.name).hosts[1].cgroup
    (usage,) = (file for group in groups for name in LIMITS if (file := Path(group, name)).exists())
    if psutil.swap_memory().free:
        pytest.skip("the destination would swap")
    two.on("node1", "tc", "qdisc", "add", "dev", "eth0", "root", *GIGABIT).check_returncode()
    with ThreadPoolExecutor() as pool:
        move = pool.submit(two.on, "node1", "omview", "migrate", "big", "node2", timeout=240)
        wait_for(lambda: int(usage.read_text()) > 300 << 20, 120)
        usage.with_name(LIMITS[usage.name]).write_text(str(700 << 20))
    assert "ran out of memory" in move.result().stderr
    assert verdict(two, "big") == "exact node1"


@pytest.mark.timeout(600)
def test_85_percent_with_a_lock_move_manually_and_by_a_drain(two):
    start(two, "big", 85, "--lock", f"{two.name}.lock")
    two.on("node1", "tc", "qdisc", "add", "dev", "eth0", "root", *GIGABIT).check_returncode()
    typed(two, "migrate", "big", "node2")
    assert verdict(two, "big") == "exact node2"
    wait_for(lambda: two.omview("node1", "migrate", "--dry-run", "big", "home").returncode == 0, 60)
    typed(two, "drain", "node2")
    assert verdict(two, "big") == "exact node1"


@pytest.mark.timeout(600)
def test_the_balancer_relieves_a_full_host_of_its_large_job(two):
    start(two, "big", 70)
    start(two, "other", 19)
    typed(two, "lock", "other")
    typed(two, "node", "all", "balance", "on")
    wait_for(lambda: two.jobs()["big"]["node"] == "node2", 240)
    assert [verdict(two, name) for name in ("big", "other")] == ["exact node2", "exact node1"]
