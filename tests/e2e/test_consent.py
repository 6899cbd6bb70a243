"""Commands name a loss beforehand: they ask at a terminal, and refuse elsewhere without --yes."""

import contextlib
import json

import pytest

from tests.e2e.refusalkit import refused
from tests.support.lab.cluster import Screen

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.slow]

LIMITED = """
import signal, socket, resource, time
resource.setrlimit(resource.RLIMIT_CPU, (999, 999))
signal.signal(10, lambda *_: (globals().update(kept=socket.create_server(("127.0.0.1", 0))), print("port", flush=True)))
print("up", flush=True)
time.sleep(600)
"""


@pytest.fixture
def limited(cluster):
    """A job on node2 that loses its limit on CPU time in a move, and opens a port at SIGUSR1."""
    job = cluster.start("node1", "--name", "limited", "--on", "node2", "--", "python3", "-c", LIMITED)
    assert job.stdout.readline() == b"up\n"
    yield job
    cluster.omview("node1", "kill", "-s", "KILL", "limited")
    job.communicate(timeout=60)
    cluster.omview("node1", "undrain", "node2")


def typed(cluster, *words):
    return contextlib.closing(Screen(cluster.words("node1", "omview", *words)))


def test_migrate_needs_yes_without_a_terminal(cluster, limited):
    refused(cluster.omview("node1", "migrate", "limited", "node3"), "ulimit -t", "--yes")
    answer = json.loads(cluster.omview("node1", "migrate", "limited", "node3", "--json").stdout)
    assert (answer["ok"], "ulimit -t" in answer["error"]) == (False, True)
    assert cluster.jobs()["limited"]["node"] == "node2"
    moved = cluster.omview("node1", "migrate", "limited", "node3", "--yes")
    assert (moved.returncode, moved.stderr.startswith("omview: warning: ")) == (0, True)
    (loss,) = cluster.migrate("limited", "home")["losses"]
    assert "ulimit -t" in loss


def test_migrate_asks_at_a_terminal_and_again_for_a_loss_that_appears_meanwhile(cluster, limited):
    with typed(cluster, "migrate", "limited", "node3") as screen:
        assert "ulimit -t" in screen.wait(r"Move it anyway\? \[y/N\]")
        cluster.omview("node1", "kill", "-s", "USR1", "limited")
        assert limited.stdout.readline() == b"port\n"
        screen.type("y\n")
        second = screen.wait("Move it anyway")
        assert ("listens on" in second, "ulimit" in second) == (True, False)
        screen.type("\n")
        screen.wait("keeps running where it is")
        assert screen.status() == 1
    assert cluster.jobs()["limited"]["node"] == "node2"
    with typed(cluster, "migrate", "limited", "node3") as screen:
        screen.wait("Move it anyway")
        screen.type("y\n")
        screen.wait("moved limited")
        assert screen.status() == 0


def test_drain_and_undrain_leave_a_job_with_a_loss_without_yes(cluster, limited):
    plan = json.loads(cluster.omview("node1", "drain", "node2", "--dry-run", "--json").stdout)
    assert [(row["state"], "ulimit -t" in row["losses"][0]) for row in plan["jobs"]] == [("stays", True)]
    drained = cluster.omview("node1", "drain", "node2")
    assert (drained.returncode, "safe to reboot" in drained.stdout) == (1, False)
    assert "omview drain node2 --yes" in drained.stderr
    drained = cluster.omview("node1", "drain", "node2", "--yes")
    assert (drained.returncode, "ulimit -t" in drained.stdout) == (0, True)
    assert cluster.omview("node1", "undrain", "node2").returncode == 1
    assert cluster.omview("node1", "undrain", "node2", "--yes").returncode == 0
    assert cluster.omview("node1", "drain", "node2", "--dry-run").returncode == 1  # it is back


@pytest.mark.long
def test_drain_and_undrain_ask_at_a_terminal(cluster, limited):
    for command, answer, status in (("drain", "n", 1), ("drain", "y", 0), ("undrain", "y", 0)):
        with typed(cluster, command, "node2") as screen:
            assert "ulimit -t" in screen.wait("Move it anyway")
            screen.type(f"{answer}\n")
            screen.wait("1 job stays" if status else "1 job (moved away|came back)")
            assert screen.status() == status


@pytest.mark.long
def test_suspend_save_and_expel_need_yes_too(cluster, limited):
    refused(cluster.omview("node1", "suspend", "limited"), "ulimit -t", "--yes")
    refused(cluster.omview("node1", "save", "limited", str(cluster.shared / "limited.omview")), "ulimit -t", "--yes")
    try:
        assert cluster.omview("node1", "node", "node2", "expel").returncode == 1
        assert cluster.omview("node1", "node", "node2", "expel", "--yes").returncode == 0
    finally:
        cluster.omview("node1", "node", "node2", "block", "off")
    assert cluster.omview("node1", "suspend", "limited", "--yes").returncode == 0
