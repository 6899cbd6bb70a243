"""The demo tells its story without a key being pressed."""

import json
import os
import signal
import uuid

import pytest

from omcore.setup.lab.demo import start_jobs
from tools.bench.lab import OMVIEW, PYTHON, hosts

pytestmark = [pytest.mark.io, pytest.mark.lab, pytest.mark.criu, pytest.mark.long]


@pytest.fixture
def demo():
    cores = os.sched_getaffinity(0)
    handler = signal.getsignal(signal.SIGTERM)
    os.sched_setaffinity(0, sorted(cores)[:2])
    try:
        with hosts(f"story-{uuid.uuid4().hex[:8]}", 3) as made:
            yield made
    finally:
        os.sched_setaffinity(0, cores)
        signal.signal(signal.SIGTERM, handler)


def test_work_leaves_the_overloaded_node_and_a_list_runs(demo):
    def listed(*words):
        return json.loads(demo.on("node1", OMVIEW, *words, "--json"))

    began_on_node1 = start_jobs(demo.status)["node1"]
    demo.on("node1", PYTHON, "-P", "-m", "tools.demo.story")
    assert any(job["name"].startswith(began_on_node1) and job["node"] != "node1" for job in listed("jobs"))
    states = {task["state"] for task in listed("tasks", "sweep")}
    assert "done" in states
    assert "failed" not in states
