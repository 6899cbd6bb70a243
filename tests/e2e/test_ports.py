"""Behind a firewall: the stated ports are enough, either side may dial, and a closed way is named beforehand."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from omcore.config import Config, open_ports
from omcore.linux.firewall import opening
from tests.e2e.conftest import lab_of_three
from tests.e2e.kit import SECONDS, Cluster, counted, finish
from tests.e2e.test_files import distribution, ended, moved, reader, served
from tests.e2e.test_refusals import refused

__all__ = ["distribution", "served"]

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
    assert moved(cluster, "shipped", "node2", "--files", "ship") > 3_000_000
    assert moved(cluster, "shipped", "home") == 0
    ended(cluster, "shipped", shipped)
    rooted = reader(cluster, "at-home", "--files", "home")
    moved(cluster, "at-home", "node2")
    assert cluster.jobs()["at-home"]["node"] == "node2"
    moved(cluster, "at-home", "home")
    ended(cluster, "at-home", rooted)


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


def test_a_node_that_nobody_can_dial_takes_part(cluster: Cluster, served: str, wall: Wall) -> None:
    wall("node2", "22", "drop")
    cluster.restart("node2")  # the connections to it end

    def one_way() -> list[str]:
        peers = json.loads(cluster.omview("node1", "net", "--json").stdout)["peers"]
        return [peer["name"] for peer in peers if peer["one_way"]]

    last = time.monotonic() + SECONDS
    while one_way() != ["node2"]:
        assert time.monotonic() < last
    shipped = reader(cluster, "behind")
    moved(cluster, "behind", "node2", "--files", "ship")
    assert cluster.jobs()["behind"]["node"] == "node2"
    assert "so node2 does the dialling" in cluster.omview("node2", "doctor").stdout
    ended(cluster, "behind", shipped)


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


def test_home_s_files_need_a_port_of_home(cluster: Cluster, served: str, wall: Wall) -> None:
    job = reader(cluster, "needs-home", "--files", "home")
    cluster.restart("node1")
    cluster.until("needs-home", state="running")
    wall("node1", "4632", REJECT)
    opens = opening("", PORTS, "node1")
    refused(cluster.omview("node1", "migrate", "needs-home", "node2"), "node2 does not get through to node1", opens)
    ended(cluster, "needs-home", job)
