"""Lazy moves between hosts: engines may die in the tail, and no page is lost by it."""

from __future__ import annotations

import subprocess
import time

import pytest

from tests.support.lab.cluster import Cluster, finish
from tests.support.pods.lazy import BIG

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.slow, pytest.mark.usefixtures("big_pipes")]


def ask(job: subprocess.Popen[bytes]) -> bytes:
    """Have it look at every page of its memory."""
    assert job.stdin is not None
    assert job.stdout is not None
    job.stdin.write(b"1\n")
    job.stdin.flush()
    return job.stdout.readline()


def frozen(cluster: Cluster, node: str, job: str) -> str:
    script = f"find $(awk '$3 == \"cgroup2\" {{print $2; exit}}' /proc/mounts) -type d -name 'omview-{job[:16]}'"
    return cluster.on(node, "sh", "-c", script).stdout


@pytest.mark.long
@pytest.mark.parametrize("victim", ["node1", "node2"])
def test_an_engine_that_dies_in_the_tail_loses_nothing(cluster: Cluster, victim: str) -> None:
    words = ("--name", f"big-{victim}", "--lazy", "--", "python3", "-c", BIG, "300")
    job = cluster.start("node1", *words, stdin=subprocess.PIPE)
    assert job.stdout is not None
    assert job.stdout.readline() == b"up\n"
    moving = subprocess.Popen(
        cluster.words("node3", "omview", "migrate", "--limit", "60M", f"big-{victim}", "node2"),
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        stdin=subprocess.DEVNULL,
        cwd=cluster.shared,
    )
    while cluster.jobs()[f"big-{victim}"]["node"] != "node2":  # before the commit a death takes the move back
        assert moving.poll() is None
    fetches = "grep -lx omview-pod /proc/[0-9]*/comm | wc -l"  # its guardian is a second one
    assert int(cluster.on("node2", "sh", "-c", fetches).stdout) >= 2, "the tail is over"
    cluster.restart(victim)
    assert ask(job) == b"wrong 0\n"
    cluster.until(f"big-{victim}", state="running", node="node3")
    moving.wait(60)
    view = cluster.jobs()[f"big-{victim}"]
    name = view["id"]
    assert view["node"] == "node2"
    assert ask(job) == b"wrong 0\n"
    assert job.stdin is not None
    job.stdin.close()
    job.stdin = None
    status, out, _ = finish(job)
    assert (status, out) == (0, b"")
    assert cluster.leftovers() == []
    assert frozen(cluster, "node1", name) == ""


def test_the_limit_holds_for_the_memory_that_follows(cluster: Cluster) -> None:
    job = cluster.start("node1", "--name", "held", "--lazy", "--", "python3", "-c", BIG, "100", stdin=subprocess.PIPE)
    assert job.stdout is not None
    assert job.stdout.readline() == b"up\n"
    began = time.monotonic()
    moved = cluster.omview("node1", "migrate", "--limit", "30M", "held", "node2")
    assert moved.returncode == 0, moved.stderr
    assert time.monotonic() - began > 3
    assert ask(job) == b"wrong 0\n"
    assert finish(job)[:2] == (0, b"")
