"""A session as the openMosix HOWTO describes it, typed into a shell on a host of a lab."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.lab.cluster import Cluster, Screen
from tests.support.lab.making import lab_of_three
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.slow]


class Shell:
    """The shell of node1, with the old commands on its PATH."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    def __call__(self, line: str, code: int | None = 0) -> str:
        done = self.cluster.on("node1", "bash", "-c", f"cd /; export LC_ALL=C PATH=/tmp/old:$PATH; {line}")
        assert code in (None, done.returncode), f"{line}: {done.stdout}{done.stderr}"
        return (done.stdout + done.stderr).strip()

    def until(self, line: str, answer: str) -> None:
        wait_for(lambda: self(line, None) == answer, complaint=lambda: f"{line}: {self(line, None)}")

    def shows(self, command: str, *patterns: str) -> None:
        screen = Screen(self.cluster.words("node1", *f"/tmp/old/{command}".split()), 40, 140)
        try:
            for pattern in patterns:
                screen.wait(pattern)
            screen.type("q")
            assert screen.status() == 0
        finally:
            screen.close()


@pytest.fixture
def cluster(shared: Path) -> Iterator[Cluster]:
    yield from lab_of_three(shared)


def test_a_session_of_the_howto(cluster: Cluster) -> None:
    sh = Shell(cluster)
    sh("o=$(command -v omview); PATH= $o classic install /tmp/old")
    sh.until("mosctl isup 2 && mosctl isup 3", "yes\nyes")
    the_map(sh)
    starting(sh)
    pid = moving(sh)
    sh.shows("mosmon -s", "Speed of a core")
    sh.shows("mtop -u nobody", "user=nobody")
    tuning(sh)
    mounts = not os.geteuid() and os.path.exists("/dev/fuse")  # fusermount has no rights in an ordinary user's lab
    if mounts:
        the_files(sh, pid)
    assert sh("moskillall -9") == "sent SIGKILL to sleep"
    a_silent_node(sh)
    if mounts:
        a_dead_engine(sh)


def the_map(sh: Shell) -> None:
    sh(r"printf '# the room\n1 10.77.0.1 2\n7 10.77.0.3 1\n8 10.77.0.8 1\n' > /tmp/openmosix.map")
    assert sh("setpe -c -f /tmp/openmosix.map") == ""
    assert "this machine is not in it" in sh("echo 2 10.77.0.2 1 | setpe -w", 1)
    assert "line 2: node 1 is in line 1 already" in sh(r"printf '1 10.77.0.1 1\n1 10.77.0.2 1' | setpe -c", 1)
    sh("setpe -off")
    assert sh("mosctl status") == "up, isolated, balance off"
    said = sh("setpe -w -f /tmp/openmosix.map")
    assert "line 3: 10.77.0.3 is node 3 (node3), not 7" in said
    assert "omview add 10.77.0.8" in said
    assert sh("mosctl status") == "up, balance off"
    assert "line 2: 10.77.0.1 is node 1 (node1); 10.77.0.2 is node 2" in sh("omview doctor", None)
    assert sh("setpe -r").split() == "1 10.77.0.1 1 2 10.77.0.2 1 3 10.77.0.3 1".split()
    assert re.search(r"0x0003 +10.77.0.3 +1", sh("showmap"))
    assert sh("mosctl whois 2; mosctl whois 10.77.0.3; mosctl whois node2").split() == ["10.77.0.2", "3", "2"]
    assert "It runs already" in sh("omdiscd -i eth0")


def starting(sh: Shell) -> None:
    assert "10.77.0.2/" in sh("runon 2 ip -4 -o address")
    assert "10.77.0.3/" in sh("mosrun -j3-9 ip -4 -o address")
    assert "no such node" in sh("mosrun -9 true", 1)
    sh("mosrun -9 -F sh -c 'exit 7'", 7)
    assert "that job's options hold" in sh("nomig cpujob sh -c 'exit 8'", 8)
    pid = sh("mosrun -A 5 tail -f /dev/null </dev/null >/dev/null 2>&1 & echo $!")
    sh.cluster.until("tail", state="running")
    assert "tail" in sh(f"migrate {pid} checkpoint >/dev/null && omview checkpoints && kill {pid}")
    assert sh("mosbestnode -n") in ("1", "2", "3")


def moving(sh: Shell) -> str:
    pid = sh("nomig sleep 1000 </dev/null >/dev/null 2>&1 & echo $!")
    sh.cluster.until("sleep", state="running")
    assert "node1 -> node2" in sh(f"migrate {pid} 2")
    assert sh(f"mps h -o pid,args -p {pid} --ominfo").split() == [pid, "2", "1", "1", "sleep", "1000"]
    assert "there already" in sh("migrate sleep 2")
    sh("mosctl bring; mosctl nolstay")
    assert "moved sleep  node1 -> " in sh(f"migrate {pid} out")
    assert "-> node1" in sh(f"migrate {pid} home")
    known = json.loads(sh.cluster.omview("node3", "can-move", "--name", "sleep", "--json").stdout)
    assert (known["verdict"], known["cluster"]["moved"]) == ("yes", 4)
    return pid


def tuning(sh: Shell) -> None:
    measured = re.search(r"1 -> 2  (\S+) s .*\n2 -> 1 ", sh("tune -m 4 2"))
    assert measured
    assert re.fullmatch(rf"2 {measured[1]} s .*\n3 0.300 s 110.0 MB/s", sh("mosctl gettune"))
    sh.until("omview jobs 2>/dev/null | grep -c 'tune.*running'", "0")


def the_files(sh: Shell, pid: str) -> None:
    def hpc(line: str, code: int = 0) -> str:
        return sh(f"cd /tmp/hpc; {line}", code)

    sh("omview proc mount /tmp/hpc")
    assert re.fullmatch(r"(nodes/\d/load:\d+\n?){3}", hpc("grep . nodes/*/load"))
    assert hpc("echo 1 > admin/stay; cat admin/{mospe,stay} nodes/1/status").split() == ["1", "1", "7"]
    assert hpc("echo 15000 > admin/speed; mosctl getspeed") == "15000"
    assert hpc(f"echo 3 > {pid}/goto; cat {pid}/{{where,nmigs,cantmove,lock}}").split() == ["3", "5", "1"]
    sh("omview lock sleep")
    assert hpc(f"cat {pid}/cantmove") == "locked: sleep is locked"
    assert "not permitted" in hpc(f"echo 2 > {pid}/goto", 1)
    assert hpc(f"echo 0 > {pid}/lock; echo 1 > admin/bring; cat {pid}/{{lock,where}}").split() == ["0", "0"]
    assert "Invalid argument" in hpc(f"echo 9 > {pid}/goto", 1)
    assert "deadlock" in hpc("echo 2 > $$/goto", 1)
    assert "Permission denied" in hpc("echo 1 > nodes/1/load", 1)
    assert "Permission denied" in sh("mosrun bash -c 'echo 0 > /tmp/hpc/admin/stay'", 1)


def a_silent_node(sh: Shell) -> None:
    sh.cluster.on("node3", "kill", "-9", *sh.cluster.engine("node3"))
    sh.until("mosctl getload 3", "-101")
    assert sh("mosctl isup 3", 1) == "no"
    assert "does not answer" in sh("runon 3 true", 1)


def a_dead_engine(sh: Shell) -> None:
    assert sh("cat /tmp/hpc/nodes/3/load") == "-101"
    engine = " ".join(sh.cluster.engine("node1"))
    said = sh(f"cd /tmp/hpc; kill -STOP {engine}; cat 1/where; kill -9 {engine}; cat admin/stay", 1)
    assert said.count("Input/output error") == 2
    sh.until("grep -c /tmp/hpc /proc/mounts", "0")
