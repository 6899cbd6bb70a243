"""A process that has left a redirected job reaches the caller's files as the job does."""

import subprocess

import pytest

from tests.support.waiting import wait_for
from tests.support.workers.kit import needs_forwarding

pytestmark = [pytest.mark.lab, pytest.mark.slow, pytest.mark.criu, needs_forwarding]

SEEKS = """
import os, sys, time
def rest(fd):
    return b"".join(iter(lambda: os.read(fd, 50000), b""))
os.write(1, b"size: ??????\\n")
first = os.read(0, 10)
with open("pid", "w") as file:
    print(os.getpid(), file=file)
while not os.path.exists("go"):
    time.sleep(0.02)
first += rest(0)
if first:
    os.lseek(0, 0, os.SEEK_SET)
    os.write(1, b"%r\\n" % (rest(0) == first))
    os.lseek(copy := os.dup(0), 2, os.SEEK_SET)
    os.write(1, os.read(copy, 4))
os.write(2, b"a warning\\n")
end = os.lseek(1, 0, os.SEEK_CUR)
os.lseek(copy := os.dup(1), 6, os.SEEK_SET)
os.write(copy, b"%6d" % len(first))
os.pwrite(1, b"S", 0)
os.lseek(1, end, os.SEEK_SET)
os.write(1, b"end\\n")
"""


def script(place, options, source):
    run = f"omview run {options} --" if options else ""
    return f"cd {place}; {run} sh -c 'python3 seeks.py; echo after' <{source} >out 2>&1"


@pytest.fixture
def place(shared, request):
    (made := shared / "".join(filter(str.isalnum, request.node.name))).mkdir()
    (made / "seeks.py").write_text(SEEKS)
    (made / "in").write_text("".join(f"{n}\n" for n in range(40_000)))
    return made


@pytest.mark.parametrize("source", ["in", pytest.param("/dev/null", marks=pytest.mark.long)], ids=["both", "output"])
def test_it_seeks_as_on_one_machine(cluster, place, source):
    words = cluster.words("node1", "bash", "-c", script(place, f"--name {place.name[-20:]} --files check", source))
    with subprocess.Popen(words, stdin=subprocess.DEVNULL) as job:
        try:
            wait_for(lambda: (place / "pid").exists() and (place / "pid").read_text(), 60)
            cluster.migrate(f"{place.name[-20:]}/{(place / 'pid').read_text().strip()}", "node2")
        finally:
            (place / "go").touch()
    got = (place / "out").read_text()
    subprocess.run(["bash", "-c", script(place, "", source)], check=True)
    assert (job.returncode, got) == (0, (place / "out").read_text())


@pytest.mark.long
def test_a_part_that_could_not_seek_stays_unless_its_user_agrees(cluster, place):
    (place / "seeks.py").write_text(SEEKS.replace("os.dup", "int"))  # only a worker can seek through a copy
    inner = "python3 seeks.py; true"
    line = f"cd {place}; omview run --name whole -- sh -c 'sh -c \"{inner}\" & echo $! >shell; wait' >out"
    with subprocess.Popen(cluster.words("node1", "bash", "-c", line), stdin=subprocess.DEVNULL):
        try:
            wait_for((place / "pid").exists, 60)
            part = f"whole/{(place / 'shell').read_text().strip()}"
            wait_for(lambda: "cannot seek" in " ".join(cluster.omview("node1", "can-move", part).stdout.split()), 30)
            assert cluster.omview("node1", "migrate", part, "node2").returncode
        finally:
            (place / "go").touch()
    assert (place / "out").read_text() == "Size:      0\nend\n"
