"""The user learns why a job's busy processes do not spread."""

import re

import pytest

from tests.support.lab.cluster import Screen
from tests.support.lab.making import lab_of_three
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.criu, pytest.mark.lab, pytest.mark.long]
SCRIPT = "for n in 1 2; do OMVIEW_STAY=1 sh -c 'while :; do :; done' & done; echo child $! runs; wait"


@pytest.fixture(scope="module")
def cluster(shared):
    """A lab of their own, because balancing is switched on."""
    yield from lab_of_three(shared)


def test_the_terminal_and_the_commands_give_the_present_reason(cluster):
    def said(*words):
        return cluster.omview("node1", *words).stdout

    screen = Screen(cluster.words("node1", "omview", "run", "--name", "pair", "--", "sh", "-c", SCRIPT), cols=200)
    try:
        pid = re.search(r"child (\d+) runs", screen.wait(r"child \d+ runs"))[1]
        screen.wait("pair stay on node1: balancing is off on node1. To switch it on: omview node all balance on", 120)
        said("node", "node3", "block", "on")  # the whole job may move, but not there
        said("node", "all", "balance", "on")
        for words in (["why", "pair"], ["why", f"pair/{pid}"], ["jobs"], ["can-move", f"pair/{pid}"]):
            wait_for(lambda words=words: "OMVIEW_STAY=1 is in its environment" in said(*words))
        said("node", "all", "balance", "off")
        said("node", "node3", "block", "off")
        wait_for(lambda: not cluster.omview("node1", "migrate", f"pair/{pid}", "node3").returncode)
        assert f"pair/{pid} has left its job, and runs on node3" in said("why", "pair")
    finally:
        cluster.end_jobs()
        screen.close()
