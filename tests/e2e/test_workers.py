"""A pool on hosts that have their own /tmp, /dev/shm and network, through the command line."""

import sys

import pytest

from tests.support.lab.cluster import finish
from tests.support.tiers import long_except
from tests.support.waiting import until
from tests.support.workers.kit import MARKS, PROGRAMS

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
    (place := cluster.shared / "of-workers" / "pool").mkdir(parents=True)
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


LATE_MEMORY = """
import multiprocessing.resource_tracker, os, pathlib, sys, time
from multiprocessing.shared_memory import SharedMemory
def leave():
    pathlib.Path(f"{sys.argv[1]}/worker").write_text(str(os.getpid()))
    while os.uname().nodename == "node1":
        pass
def fill(memory):
    memory.buf[:5] = os.uname().nodename.encode()
multiprocessing.resource_tracker.ensure_running()
with multiprocessing.get_context("fork").Pool(1) as pool:
    pool.apply(leave)
    while os.uname().nodename == "node1":
        time.sleep(0.01)
    pool.apply(fill, [memory := SharedMemory(create=True, size=4096)])
    print(bytes(memory.buf[:5]).decode())
    memory.unlink()
"""


@pytest.mark.long
async def test_a_worker_gets_the_memory_of_a_job_that_is_a_guest(cluster):
    (place := cluster.shared / "of-workers" / "late").mkdir(parents=True)
    job = cluster.start("node1", "--name", "late", "--", sys.executable, "-c", LATE_MEMORY, str(place))
    await until(lambda: (place / "worker").exists() and (place / "worker").read_text())
    cluster.migrate(f"late/{(place / 'worker').read_text()}", "node2")
    cluster.omview("node1", "migrate", "late", "node3")
    assert finish(job)[:2] == (0, b"node3\n")


@pytest.mark.long
async def test_a_job_moves_with_its_connection_to_a_worker(cluster):
    (place := cluster.shared / "of-workers" / "connected").mkdir(parents=True)
    (log := place / "log").touch()
    script = f"cd {place}; {sys.executable} {PROGRAMS}/connected.py tcp echo | cat >>log"
    job = cluster.start("node1", "--name", "connected", "--", "sh", "-c", script)
    await until(lambda: "worker" in log.read_text())
    for moved, to in ((f"connected/{log.read_text().split()[1]}", "node2"), ("connected", "node3")):
        cluster.migrate(moved, to)
        enough = log.read_text().count("away") + 50
        await until(lambda enough=enough: log.read_text().count("away") > enough)
    (place / "stop").touch()
    assert (finish(job)[0], log.read_text().split()[-1]) == (0, "exact")


CHILD = "echo $BASHPID >child; until [ $(uname -n) = node2 ]; do sleep 0.05; done; touch away"
PARENT = "until [ -e away ]; do sleep 0.05; done"
IN_TMP = {
    "lock": f"""({CHILD}; until [ -e held ]; do sleep 0.05; done; flock -n $d/lock true || echo good) &
        {PARENT}; exec 9>$d/lock; flock 9; touch held; wait""",
    "named pipe": f"mkfifo $d/pipe; ({CHILD}; echo good >$d/pipe) & {PARENT}; timeout 30 cat $d/pipe",
    "open file": f"""exec 3>$d/log; (exec 3<$d/log; {CHILD}; until grep . <&3; do :; done) &
        {PARENT}; echo good >&3; wait""",
    "renamed": f"""bash -c '{CHILD}; until [ -e renamed ]; do sleep 0.05; done; echo good' >$d/new &
        {PARENT}; mv $d/new $d/out; touch renamed; wait; cat $d/out""",
    "streams": f"""({PARENT}; echo good) | bash -c '{CHILD}; [ -p /dev/stdin ] && tail -n1' | cat""",
}


@pytest.mark.parametrize("sign", long_except(IN_TMP, "lock"))
async def test_the_child_of_a_script_sees_tmp_live(cluster, sign):
    (place := cluster.shared / "of-workers" / sign.replace(" ", "-")).mkdir(parents=True)
    (place / "script").write_text(f"cd {place}; d=$(mktemp -d -p /tmp)\n{IN_TMP[sign]}\n")
    job = cluster.start("node1", "--name", place.name, "--", "bash", str(place / "script"))
    await until(lambda: (place / "child").exists() and (place / "child").read_text())
    cluster.migrate(f"{place.name}/{(place / 'child').read_text().strip()}", "node2")
    assert finish(job)[:2] == (0, b"good\n")


@pytest.mark.long
async def test_why_says_what_has_gathered_a_sharer(cluster):
    (place := cluster.shared / "of-workers" / "sharers").mkdir(parents=True)
    script, log = f"cd {place}; exec {sys.executable} {PROGRAMS}/memory.py named >>log", place / "log"
    job = cluster.start("node1", "--name", "sharers", "--share-memory", "--", "sh", "-c", script)
    await until(lambda: log.exists() and "worker" in log.read_text())
    cluster.migrate(part := f"sharers/{log.read_text().split()[1]}", "node2")
    (place / "parent").symlink_to("by_name")
    await until(lambda: "done" in log.read_text())
    assert "opened by its name" in cluster.omview("node1", "why", part).stdout
    assert "a worker that has returned" in cluster.omview("node1", "migrate", "sharers", "node3").stderr
    (place / "stop").touch()
    assert (finish(job)[0], log.read_text().split()[-1]) == (0, "exact")


LISTENS = """
import os, pathlib, socket, sys, tempfile, time
place = tempfile.mkdtemp(dir="/tmp")
if not os.fork():
    server = socket.create_server(("127.0.0.1", 0))
    pathlib.Path(sys.argv[1]).write_text(str(os.getpid()))
    while os.uname().nodename != "node3":
        time.sleep(0.02)
    socket.create_connection(server.getsockname()).send(b"heard")
    os.mkdir(name := f"{place}/{server.accept()[0].recv(9).decode()}")
    while os.path.exists(name):
        time.sleep(0.02)
else:
    while not os.listdir(place):
        time.sleep(0.02)
    os.rmdir(f"{place}/heard")
    print(os.wait()[1])
"""


@pytest.mark.long
async def test_a_part_that_listens_at_a_port_sees_tmp_live(cluster):
    (child := cluster.shared / "of-workers" / "listener").parent.mkdir(exist_ok=True)
    job = cluster.start("node1", "--name", "listener", "--", sys.executable, "-c", LISTENS, str(child))
    await until(lambda: child.exists() and child.read_text())
    for node in "node2", "node3":
        assert "a copy" not in str(cluster.migrate(f"listener/{child.read_text()}", node))
    assert finish(job)[:2] == (0, b"0\n")
