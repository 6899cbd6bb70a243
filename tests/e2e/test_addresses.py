"""Jobs with an address of their own: connections to the outside survive moves, and nothing is left of it afterwards."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Iterator

import pytest

from tests.e2e.refusalkit import refused
from tests.support.lab.cluster import Cluster, counted, finish
from tests.support.waiting import wait_for

pytestmark = [
    pytest.mark.lab,
    pytest.mark.criu,
    pytest.mark.slow,
    pytest.mark.skipif(os.geteuid() != 0, reason="only an engine of root can give a job an address"),
]

ADDRESS = "10.77.0.77"
NOTHING = "0\n80\n"
"""What `traces` shows of a node that has never had such a job: no forwarding, the kernel's own delay."""

SERVER = """
import os, socket
server = socket.create_server(("0.0.0.0", 7777))
print(os.getpid(), flush=True)
while True:
    peer, (who, _) = server.accept()
    print("from", who, flush=True)
    with peer, peer.makefile("rwb") as stream:
        for line in stream:
            print(line.decode().strip(), flush=True)
            stream.write(b"ok " + line)
            stream.flush()
    print("closed", flush=True)
"""

CLIENT = """
import os, socket, sys
stream = socket.create_connection((sys.argv[1], 7777), timeout=30).makefile("rwb")
number = 0
while not os.path.exists(sys.argv[2]):
    stream.write(b"%d\\n" % number)
    stream.flush()
    answer = stream.readline()
    assert answer == b"ok %d\\n" % number, answer
    print(number, flush=True)
    number += 1
"""


class Server:
    """An echo server on node3, and what it saw."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._log = cluster.shared / "server.log"
        words = cluster.words("node3", "python3", "-u", "-c", SERVER)
        with open(self._log, "wb") as log:
            self._process = subprocess.Popen(words, stdout=log, cwd=cluster.shared, stdin=subprocess.DEVNULL)
        while not self._log.read_text().endswith("\n"):
            assert self._process.poll() is None
        self._pid = self._log.read_text().strip()

    def seen(self) -> list[str]:
        return self._log.read_text().splitlines()[1:]

    def stop(self) -> None:
        self._cluster.on("node3", "kill", "-9", self._pid)
        self._process.wait()


@pytest.fixture
def server(cluster: Cluster) -> Iterator[Server]:
    made = Server(cluster)
    yield made
    made.stop()


def address_of(cluster: Cluster, node: str) -> str:
    shown = cluster.on(node, "ip", "-4", "-o", "address", "show", "dev", "eth0").stdout
    return str(re.findall(r"inet ([\d.]+)/", shown)[0])


def talker(cluster: Cluster, name: str, net: str) -> subprocess.Popen[bytes]:
    stop = cluster.shared / f"stop-{name}"
    stop.unlink(missing_ok=True)
    words = ("--name", name, "--net", net, "--", "python3", "-c", CLIENT, address_of(cluster, "node3"), str(stop))
    with open(cluster.shared / f"out-{name}", "wb") as out:
        job = cluster.start("node1", *words, stdout=out)
    grow(cluster, name)
    return job


def grow(cluster: Cluster, name: str) -> None:
    """Wait until it has had fifty more answers, wherever it is."""
    path = cluster.shared / f"out-{name}"
    goal = path.read_bytes().count(b"\n") + 50
    cluster.until(name, state="running")
    while path.read_bytes().count(b"\n") < goal:
        assert cluster.jobs()[name]["state"] == "running"


def traces(cluster: Cluster, node: str) -> str:
    """What a node has because of jobs' addresses: links, neighbours it answers for, forwarding."""
    script = "ip -o link | grep ' om'; ip neighbor show proxy; cd /proc/sys/net/ipv4; "
    script += "cat conf/eth0/forwarding neigh/eth0/proxy_delay"
    return cluster.on(node, "sh", "-c", script).stdout


def await_nothing(cluster: Cluster, node: str) -> None:
    """The last of it goes a moment after the move is told."""
    wait_for(lambda: traces(cluster, node) == NOTHING, complaint=lambda: traces(cluster, node))


def test_a_connection_to_the_outside_survives_every_hop(cluster: Cluster, server: Server) -> None:
    job = talker(cluster, "talker", f"own={ADDRESS}")
    assert ADDRESS in traces(cluster, "node1")
    for here, there in (("node1", "node2"), ("node2", "node3"), ("node3", "node1")):  # node3 is the server's own
        assert ADDRESS in traces(cluster, here)
        cluster.migrate("talker", there)
        await_nothing(cluster, here)
        assert ADDRESS in traces(cluster, there)
        grow(cluster, "talker")
    (cluster.shared / "stop-talker").touch()
    status, _, err = finish(job)
    assert (status, err) == (0, b"")
    total = counted((cluster.shared / "out-talker").read_bytes(), 200)
    cluster.until("talker", state="ended")
    assert server.seen() == [f"from {ADDRESS}", *map(str, range(total)), "closed"]
    for node in ("node1", "node2", "node3"):
        await_nothing(cluster, node)


@pytest.mark.long
@pytest.mark.usefixtures("cannot_restore")
def test_a_move_that_is_taken_back_gives_the_address_back(cluster: Cluster, server: Server) -> None:
    job = talker(cluster, "returns", f"own={ADDRESS}")
    for _ in range(2):
        refused(cluster.omview("node1", "migrate", "returns", "node2"), "stays on node1")
        assert ADDRESS in traces(cluster, "node1")
        grow(cluster, "returns")
    (cluster.shared / "stop-returns").touch()
    status, _, err = finish(job)
    assert (status, err) == (0, b"")
    total = counted((cluster.shared / "out-returns").read_bytes(), 150)
    cluster.until("returns", state="ended")
    assert server.seen() == [f"from {ADDRESS}", *map(str, range(total)), "closed"]
    for node in ("node1", "node2"):
        await_nothing(cluster, node)


@pytest.mark.long
def test_an_engine_that_starts_again_takes_the_address_up_or_away(cluster: Cluster, server: Server) -> None:
    job = talker(cluster, "lasting", f"own={ADDRESS}")
    cluster.restart("node1")
    grow(cluster, "lasting")
    cluster.migrate("lasting", "node2")
    grow(cluster, "lasting")
    cluster.on("node2", "kill", "-9", *cluster.engine("node2"))
    pod = cluster.on("node2", "pgrep", "-x", "omview-pod").stdout.split()
    assert cluster.on("node2", "kill", "-9", *pod).returncode == 0
    assert ADDRESS in traces(cluster, "node2")
    cluster.restart("node2")
    assert finish(job)[0] != 0  # its pod died under it
    await_nothing(cluster, "node2")


@pytest.mark.long
def test_addresses_that_cannot_be_had(cluster: Cluster) -> None:
    taken = address_of(cluster, "node2")
    run = ("run", "--net")
    refused(cluster.omview("node1", *run, f"own={taken}", "--", "true"), taken, "is taken")
    own = address_of(cluster, "node1")
    refused(cluster.omview("node1", *run, f"own={own}", "--", "true"), "its own address")
    refused(cluster.omview("node1", *run, "own=192.0.2.7", "--", "true"), "any of its networks")
    refused(cluster.omview("node1", *run, "own=10.77.0.255", "--", "true"), "any of its networks")
    refused(cluster.omview("node1", *run, "own=moon", "--", "true"), "not an IPv4")
    refused(cluster.omview("node1", *run, "own", "--", "true"), "No addresses", "job_addresses")
    first = cluster.start("node1", "--name", "first", "--net", f"own={ADDRESS}", "--", "sleep", "600")
    try:
        cluster.until("first", state="running")
        again = cluster.omview("node1", *run, f"own={ADDRESS}", "--", "true")
        refused(again, "Another job has the address")
        refused(cluster.omview("node2", *run, f"own={ADDRESS}", "--", "true"), "is taken")
        refused(cluster.omview("node2", "run", "--on", "node1", "--net", f"own={ADDRESS}", "--", "true"), "another job")
    finally:
        cluster.omview("node1", "kill", "first")
        finish(first)
    for node in ("node1", "node2"):
        await_nothing(cluster, node)
