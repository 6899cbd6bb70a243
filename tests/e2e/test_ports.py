"""Behind a firewall: the stated ports are enough, either side may dial, and a closed way is named beforehand."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from omcore.config import Config, move_ports, open_ports
from omcore.host.linux.net.firewall import opening
from tests.e2e.filekit import PLACE, ended, moved, reader
from tests.e2e.refusalkit import refused
from tests.support.lab.cluster import Cluster, counted, finish
from tests.support.lab.making import lab_of_three
from tests.support.lab.netkit import HOME, SERVER, TRAFFIC, Scene, ended_well, hear, say
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.slow]

PORTS = open_ports(Config())
TABLE = "omview_test"
RULES = """
table inet omview_test {{
 chain input {{
  type filter hook input priority 0
  ct state established,related accept
  iif lo accept
  tcp dport {ports} accept
  {verdict}
 }}
}}
"""
REJECT = "reject with icmpx type admin-prohibited"  # as firewalld does
Wall = Callable[[str, str, str], None]


@pytest.fixture(scope="module")
def cluster(shared: Path) -> Iterator[Cluster]:
    """A lab of our own: what was sent here is kept there, and others count it."""
    yield from lab_of_three(shared)


@pytest.fixture
def wall(cluster: Cluster) -> Iterator[Wall]:
    """Puts a firewall around a host, in the lab's own network: which ports it lets in, and what it does with others."""

    def build(node: str, ports: str, verdict: str = REJECT) -> None:
        cluster.on(node, "nft", f"delete table inet {TABLE}")
        built = cluster.on(node, "nft", RULES.format(ports=ports, verdict=verdict))
        if built.returncode:
            pytest.skip(f"no nftables here: {built.stderr}")

    yield build
    for node in ("node1", "node2"):
        cluster.on(node, "nft", f"delete table inet {TABLE}")


def test_the_stated_ports_are_enough_for_images_and_files(cluster: Cluster, served: str, wall: Wall) -> None:
    for node in ("node1", "node2"):
        wall(node, PORTS, REJECT)
    shipped = reader(cluster, "shipped")
    moved(cluster, "shipped", "node2", "--files", "ship")
    assert moved(cluster, "shipped", "home") == 0
    ended(cluster, "shipped", shipped)
    rooted = reader(cluster, "at-home", "--files", "home")
    moved(cluster, "at-home", "node2")
    assert cluster.jobs()["at-home"]["node"] == "node2"
    moved(cluster, "at-home", "home")
    ended(cluster, "at-home", rooted)


@pytest.mark.long
@pytest.mark.parametrize(("walled", "verdict"), [("rejected", REJECT), ("dropped", "drop")])
def test_a_closed_port_is_named_beforehand_with_what_opens_it(
    cluster: Cluster, wall: Wall, walled: str, verdict: str
) -> None:
    job = cluster.ticker(walled)
    cluster.restart("node2")  # it may know that node1 got through a moment ago
    wall("node1", "4632", verdict)  # or node2 would call back
    wall("node2", "4632", verdict)
    opens = opening("", PORTS, "node2")
    refused(cluster.omview("node1", "migrate", walled, "node2"), "node1 does not get through to node2", opens)
    asked = cluster.omview("node1", "can-move", walled, "--to", "node2")
    assert asked.returncode == 1
    assert "port_closed" in asked.stdout
    assert opens in asked.stdout
    assert cluster.jobs()[walled]["moves"] == 0
    told = cluster.omview("node2", "doctor")
    assert "does not get through to node2" in told.stdout
    wall("node2", PORTS, verdict)
    cluster.migrate(walled, "node2")
    wall("node2", "4632", verdict)  # closed while that is still thought to be open: the job is not frozen for it
    wall("node1", PORTS, verdict)
    cluster.migrate(walled, "home")
    wall("node1", "4632", verdict)
    for words in ("does not answer", "does not get through"):  # the second time it is known beforehand
        broken = cluster.omview("node1", "migrate", walled, "node2")
        assert broken.returncode == 1
        assert words in broken.stderr
        assert opens in broken.stderr
    cluster.stop(walled)
    status, out, _ = finish(job)
    assert status == 0
    counted(out)


@pytest.mark.long
def test_a_node_that_nobody_can_dial_takes_part(cluster: Cluster, served: str, wall: Wall) -> None:
    wall("node2", "22", "drop")
    cluster.restart("node2")  # the connections to it end

    def one_way() -> list[str]:
        peers = json.loads(cluster.omview("node1", "net", "--json").stdout)["peers"]
        return [peer["name"] for peer in peers if peer["one_way"]]

    wait_for(lambda: one_way() == ["node2"])
    shipped = reader(cluster, "behind")
    moved(cluster, "behind", "node2", "--files", "ship")
    assert cluster.jobs()["behind"]["node"] == "node2"
    assert "so node2 opens the connections" in cluster.omview("node2", "doctor").stdout
    ended(cluster, "behind", shipped)


@pytest.mark.long
def test_a_port_that_closes_unnoticed_stops_no_move(cluster: Cluster, wall: Wall) -> None:
    job = cluster.ticker("unnoticed")
    cluster.restart("node2")
    for _ in range(2):
        cluster.migrate("unnoticed", "node2")
        cluster.migrate("unnoticed", "home")
        wall("node2", "4632", REJECT)
    cluster.stop("unnoticed")
    status, out, _ = finish(job)
    assert status == 0
    counted(out)


@pytest.mark.long
def test_a_home_that_nobody_can_dial_lends_its_files_and_network(scene: Scene, served: str, wall: Wall) -> None:
    cluster = scene.cluster
    scene.beside("node3", *TRAFFIC, "serve", "7000")
    wall("node1", "22", REJECT)
    cluster.restart("node1")
    script = f"exec 3<>/dev/tcp/{SERVER}/7000; echo up; while read n; do echo $n >&3; read m <&3; "
    job = scene.job("both", "--files", "home", "bash", "-c", script + f"echo $m >>{PLACE}/heard; echo got $m; done")

    def works(word: str) -> None:
        say(job, word)
        hear(job, f"got {word}")

    for node in ("node3", "node2"):
        cluster.migrate("both", node)
        works(node)
    for node in ("node1", "node2"):
        cluster.restart(node)
    works("restarted")
    first, last = move_ports(Config())[0], move_ports(Config())[-1]
    cut = scene.sh("node2", f"ss -HKtn state established dst {HOME} sport ge :{first} sport le :{last}")
    assert len(cut.splitlines()) == 2
    works("cut")
    ended_well(job)
    assert scene.sh("node1", f"cat {PLACE}/heard").split() == ["node3", "node2", "restarted", "cut"]


@pytest.mark.long
def test_a_home_s_network_needs_a_port_of_one_of_the_two(cluster: Cluster, scene: Scene, wall: Wall) -> None:
    cluster.restart("node1")  # it may know that node2 got through a moment ago
    scene.beside("node3", *TRAFFIC, "serve", "7000")
    words = ("--on", "node2", "--net", "home", *TRAFFIC, "who", SERVER, "7000")
    for node in ("node1", "node2"):
        wall(node, "4632", REJECT)
    refused(scene.run(*words), "node2 does not get through to node1", PORTS)
    refused(scene.run("--files", "check", *words), "node2 does not reach the job's network at node1", PORTS)
    wall("node2", PORTS, REJECT)
    assert scene.run(*words).stdout.strip() == HOME
