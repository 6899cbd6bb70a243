"""A pool on hosts that have their own /tmp, /dev/shm and network, through the command line."""

import sys

import pytest

from tests.e2e.kit import finish
from tests.io.enginekit import until
from tests.workers.kit import MARKS

pytestmark = [*MARKS, pytest.mark.lab]

POOL = """
import multiprocessing, os, pathlib, sys, tempfile
def task(path):
    pathlib.Path(f"{sys.argv[1]}/worker").write_text(str(os.getpid()))
    while os.uname().nodename == "node1":
        pass
    path.with_suffix(".out").write_text(path.read_text().upper())
    return os.uname().nodename
with multiprocessing.get_context("fork").Pool(1) as pool, tempfile.TemporaryDirectory(dir="/tmp") as place:
    path, node = pathlib.Path(place, "task"), ""
    while node != "node3":
        path.write_text(word := os.urandom(8).hex())
        node = pool.apply(task, [path])
        assert path.with_suffix(".out").read_text() == word.upper()
        pathlib.Path(sys.argv[1], node).touch()
print("exact")
"""


async def test_a_worker_sees_the_tmp_of_its_job_wherever_both_are(cluster):
    (place := cluster.shared / "pool").mkdir()
    job = cluster.start("node1", "--name", "pool", "--", sys.executable, "-c", POOL, str(place))
    await until(lambda: (place / "worker").exists() and (place / "worker").read_text())
    worker = f"pool/{(place / 'worker').read_text()}"
    assert "as a worker" in cluster.omview("node1", "can-move", worker).stdout
    cluster.migrate(worker, "node2")
    await until(lambda: (place / "node2").exists() or job.poll() is not None)
    assert job.poll() is None, finish(job)
    cluster.migrate("pool", "node3")
    cluster.omview("node1", "migrate", worker, "node3")  # the job ends as soon as a task has run there
    assert finish(job)[:2] == (0, b"exact\n")
