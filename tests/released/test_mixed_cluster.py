"""A cluster in the middle of an update: node1 is today's, and node2 is of another version."""

from __future__ import annotations

import subprocess
import time

import pytest

from tests.released.install import install
from tests.released.unpack import FIRST, LATEST, SECOND
from tests.support.lab.cluster import SECONDS, Cluster, counted, finish

pytestmark = [pytest.mark.lab, pytest.mark.slow, pytest.mark.xdist_group("mixed")]


def moves(mixed: Cluster, job: str, to: str, home: str = "node1") -> None:
    """Move a job as soon as a restarted engine takes orders again."""
    deadline = time.monotonic() + SECONDS
    while (said := mixed.omview(home, "can-move", job, "--to", to)).returncode:
        assert time.monotonic() < deadline, said.stdout + said.stderr
    mixed.migrate(job, to, home)


@pytest.mark.parametrize(
    ("commit", "version"),
    [
        pytest.param(FIRST, "older omview", marks=pytest.mark.long),
        pytest.param(SECOND, f"0.1.0+{SECOND}", marks=pytest.mark.long),
        (LATEST, f"0.1.0+{LATEST}"),
        pytest.param("HEAD", "9.0", marks=pytest.mark.long),
    ],
    ids=[FIRST, SECOND, LATEST, "ahead"],
)
def test_jobs_move_between_versions_and_outlive_the_update(mixed: Cluster, commit: str, version: str) -> None:
    other = install(mixed, commit)
    mixed.omview("node2", "serve", "--stop")
    assert (started := mixed.on("node2", *other, "serve", "--daemon")).returncode == 0, started.stderr
    name = f"ours-{commit}"
    ours = mixed.ticker(name, 3)
    words = mixed.words("node2", *other, "run", "--name", f"its-{commit}", "python3", "ticker.py", f"stop-{name}", "4")
    its = subprocess.Popen(words, cwd=mixed.shared, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)
    mixed.until(f"its-{commit}", state="running")
    for to in ("node2", "node3", "node2"):
        moves(mixed, name, to)
    for to in ("node1", "node2"):
        moves(mixed, f"its-{commit}", to, "node2")
    assert f"{version} still runs" in mixed.omview("node2", "nodes").stderr
    if commit == FIRST:
        assert "too old" in mixed.omview("node1", "migrate", f"{name}/77", "node3").stderr
    assert mixed.omview("node2", "serve", "--restart").returncode == 0
    moves(mixed, name, "node1")
    moves(mixed, f"its-{commit}", "node3", "node2")
    mixed.stop(name)
    for job, status in ((ours, 3), (its, 4)):
        ended, out, _ = finish(job)
        assert ended == status
        counted(out)


@pytest.mark.long
def test_a_job_moves_right_after_its_node_got_a_new_engine(mixed: Cluster) -> None:
    job = mixed.ticker("restarts")
    for _ in range(3):
        mixed.migrate("restarts", "node2")
        assert mixed.omview("node2", "serve", "--restart").returncode == 0
        mixed.migrate("restarts", "node1")
    mixed.stop("restarts")
    counted(finish(job)[1])
