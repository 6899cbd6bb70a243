"""Files that a destination lacks: named beforehand, or served from home."""

from __future__ import annotations

import shutil
import subprocess
import time

import pytest

from omcore.host.criu import find_criu
from tests.e2e.filekit import PLACE, ended, moved, reader
from tests.e2e.refusalkit import refused
from tests.support.lab.cluster import Cluster, counted, finish
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.slow]


def test_what_is_missing_is_named_with_a_fix_that_works(cluster, served):
    job = reader(cluster, "brings")
    checked = cluster.omview("node1", "migrate", "brings", "node2", "--files", "check")
    refused(checked, f"{PLACE}/", "is not on node2", "--files home")
    moved(cluster, "brings", "node2", "--files", "ship")
    assert cluster.on("node2", "test", "-e", PLACE).returncode == 1  # it is in the pod alone
    assert moved(cluster, "brings", "home") == 0
    ended(cluster, "brings", job)
    assert cluster.leftovers() == []


@pytest.mark.long
def test_a_job_started_so_takes_its_files_along_each_time(cluster: Cluster, served: str) -> None:
    job = reader(cluster, "takes", "--files", "ship")
    moved(cluster, "takes", "node2")
    # The engine there ends without warning, the job goes on, and its files are still where they were.
    cluster.restart("node2")
    cluster.until("takes", state="running")
    moved(cluster, "takes", "node3")
    assert moved(cluster, "takes", "home") == 0
    ended(cluster, "takes", job)


@pytest.mark.long
def test_another_version_in_its_place_is_hidden_by_ours(cluster: Cluster, served: str) -> None:
    make = f"mkdir {PLACE} && head -c 3000000 /dev/zero > {PLACE}/data && cp /bin/sh {PLACE}/python"
    assert cluster.on("node2", "sh", "-c", make).returncode == 0
    job = reader(cluster, "other")
    moved(cluster, "other", "node2", "--files", "ship")  # its data there has the same size
    assert cluster.on("node2", "cmp", f"{PLACE}/python", "/bin/sh").returncode == 0  # untouched outside
    moved(cluster, "other", "home")
    ended(cluster, "other", job)


@pytest.mark.long
def test_what_is_open_for_writing_stays_at_home(cluster, served):
    log, stop = f"{PLACE}/log", cluster.shared / "stop-writer"
    stop.unlink(missing_ok=True)
    script = f"exec 3>>{log}; while ! test -e {stop}; do sleep 0.05; done; echo last >&3; exit 6"
    job = cluster.start("node1", "--name", "writer", "--files", "ship", "--", "sh", "-c", script)
    cluster.until("writer", state="running")
    assert cluster.on("node2", "sh", "-c", f"mkdir {PLACE} && touch {log}").returncode == 0
    moved(cluster, "writer", "node2")
    cluster.stop("writer")
    assert finish(job)[0] == 6
    assert [cluster.on(node, "cat", log).stdout for node in ("node1", "node2")] == ["last\n", ""]


@pytest.mark.long
def test_on_a_shared_file_system_a_log_is_the_same_file(cluster: Cluster) -> None:
    log, stop = cluster.shared / "log", cluster.shared / "stop-logger"
    stop.unlink(missing_ok=True)
    script = f"exec 3>>{log}; n=0; while ! test -e {stop}; do echo $n >&3; n=$((n+1)); sleep 0.02; done; exit 6"
    job = cluster.start("node1", "--name", "logger", "--files", "ship", "--", "sh", "-c", script)
    cluster.until("logger", state="running")
    moved(cluster, "logger", "node2")
    cluster.stop("logger")
    assert finish(job)[0] == 6
    counted(log.read_bytes(), 1)


WRITER = """
exec 3>>$1/log
number=0
while read word; do
    number=$((number+1))
    echo $number >&3
    read note <$1/note
    echo "$word $note $(cat $1/note)"
    ls -A $2 /run/omview-lab 2>/dev/null
done
exit 9
"""


def await_output(cluster: Cluster, job: str, *words: str) -> None:
    """Until its output has the words."""

    def output() -> str:
        return cluster.omview("node1", "logs", job).stdout

    wait_for(lambda: all(map(output().__contains__, words)), complaint=output)


def test_home_s_files_are_the_guest_s_wherever_it_is(cluster: Cluster, served: str) -> None:
    (cluster.shared / "writer.sh").write_text(WRITER)
    cat = shutil.which("cat") or ""
    assert cluster.on("node2", "mount", "--bind", "/dev/null", cat).returncode == 0  # node2 has no such program
    note = f"echo first >{PLACE}/note"
    assert cluster.on("node1", "sh", "-c", note).returncode == 0
    state = cluster.on("node1", "sh", "-c", "echo /run/omview-lab/state/omview/*").stdout.strip()
    words = ("sh", str(cluster.shared / "writer.sh"), PLACE, state)
    job = cluster.start("node1", "--name", "rooted", "--files", "home", "--", *words, stdin=subprocess.PIPE)
    cluster.until("rooted", state="running")
    assert job.stdin is not None
    for number, to in enumerate(("node2", "node3", "home", "node2")):
        cluster.migrate("rooted", to)
        cluster.on("node1", "sh", "-c", f"echo note{number} >{PLACE}/note")
        job.stdin.write(f"word{number}\n".encode())
        job.stdin.flush()
        await_output(cluster, "rooted", f"word{number} note{number} note{number}")
        log = cluster.on("node1", "cat", f"{PLACE}/log").stdout
        assert log == "".join(f"{n + 1}\n" for n in range(number + 1))
        assert cluster.on("node2", "test", "-e", PLACE).returncode == 1
    refused(cluster.omview("node1", "migrate", "rooted", "node3", "--files", "check"), "files of its home")
    # Home's engine ends without warning; what the job does with home's files does not notice.
    cluster.restart("node1")
    cluster.until("rooted", state="running")
    cluster.on("node2", "ip", "link", "set", "eth0", "down")
    time.sleep(1)  # what it does now waits
    cluster.on("node2", "ip", "link", "set", "eth0", "up")
    cluster.migrate("rooted", "home")
    assert "node" in cluster.on("node1", "ls", state).stdout
    assert "node.key" not in cluster.omview("node1", "logs", "rooted").stdout  # the engine's directories look empty
    assert finish_with(job) == 9
    for node in ("node1", "node2", "node3"):
        helpers_end(cluster, node)
    assert cluster.on("node2", cat, "/dev/null").returncode == 126
    cluster.on("node2", "umount", "-l", cat)


@pytest.mark.long
def test_while_home_cannot_be_reached_its_files_wait(cluster: Cluster, served: str) -> None:
    stop = f"{PLACE}/stop"
    script = f"exec 3>>{PLACE}/log; n=0; while ! test -e {stop}; do echo $n >&3; n=$((n+1)); sleep 0.02; done; exit 6"
    job = cluster.start("node1", "--name", "waits", "--", "sh", "-c", script)
    cluster.until("waits", state="running")
    assert moved(cluster, "waits", "node2", "--files", "home") == 0

    def written() -> int:
        return len(cluster.on("node1", "cat", f"{PLACE}/log").stdout)

    def grows() -> bool:
        before, deadline = written(), time.monotonic() + 30
        while written() == before:
            if time.monotonic() > deadline:
                return False
        return True

    assert grows()
    cluster.on("node2", "ip", "link", "set", "eth0", "down")
    time.sleep(1)  # what was on its way arrives
    before = written()
    time.sleep(2)
    assert written() == before
    cluster.on("node2", "ip", "link", "set", "eth0", "up")
    assert grows()
    cluster.on("node1", "touch", stop)
    assert finish(job)[0] == 6
    counted(cluster.on("node1", "cat", f"{PLACE}/log").stdout.encode(), 1)


def helpers_end(cluster: Cluster, node: str) -> None:
    """What has served home's files goes by itself.  A view stays for a minute, for the next job."""

    def left() -> str:
        return cluster.on(node, "sh", "-c", "pgrep -ax --ns $$ --nslist net omview-files").stdout

    wait_for(lambda: not left(), complaint=left)


def finish_with(job: subprocess.Popen[bytes]) -> int:
    """End its input and wait for it."""
    assert job.stdin is not None
    job.stdin.close()
    return job.wait(60)


if find_criu() is None:
    pytest.skip("no CRIU: make criu", allow_module_level=True)
