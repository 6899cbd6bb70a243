"""A job that fills most of its host leaves it: manually, by a drain, and when memory is short."""

import os
import sys
import uuid

import pytest

from omcore.setup import lab
from tests.support.lab.cluster import Cluster
from tools.bench.lab import wait_for
from tools.bench.migrate import GIGABIT

pytestmark = [
    pytest.mark.lab,
    pytest.mark.criu,
    pytest.mark.long,
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can limit the memory of a lab's hosts"),
]
HOST_MIB = 2048
HOLDER = """
import fcntl, mmap, os, signal, sys, zlib
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
memory, block = mmap.mmap(-1, int(sys.argv[1]) << 20, mmap.MAP_PRIVATE), os.urandom((1 << 20) - 8)
for number in range(len(memory) >> 20):
    memory.write(b"%8d" % number + block)
fcntl.flock(lock := open(sys.argv[2], "w"), fcntl.LOCK_EX)
first = zlib.crc32(memory)
while True:
    print("exact" if zlib.crc32(memory) == first else "DAMAGED", os.uname().nodename, flush=True)
    signal.sigwait([signal.SIGUSR1])
"""


@pytest.fixture
def two(shared):
    made = Cluster(f"large-{uuid.uuid4().hex[:8]}", shared)
    lab.up(made.name, 2, memory_bytes=HOST_MIB << 20)
    try:
        yield made
    finally:
        made.close()
        lab.down(made.name)


def typed(two, *words):
    done = two.on("node1", "omview", *words, timeout=240)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def start(two, name, percent):
    size, lock = str(HOST_MIB * percent // 100), f"{two.name}-{name}"
    typed(two, "run", "-d", "--name", name, "--", sys.executable, "-c", HOLDER, size, lock)
    wait_for(lambda: "exact" in typed(two, "logs", name), 120)


def verdict(two, name):
    before = typed(two, "logs", name)
    typed(two, "kill", "-s", "USR1", name)
    wait_for(lambda: typed(two, "logs", name) != before, 120)
    return typed(two, "logs", name).splitlines()[-1]


@pytest.mark.timeout(600)
def test_85_percent_with_a_lock_move_manually_and_by_a_drain(two):
    start(two, "big", 85)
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
