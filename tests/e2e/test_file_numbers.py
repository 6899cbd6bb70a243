"""A move that changes device or inode numbers under a program that compares them has a loss."""

import json

import pytest

from tests.support.lab.cluster import finish

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.slow]

WALK = (
    """top=$(mktemp -d -p "$0"); mkdir -p $top/a/b; find $top -name b -exec sh -c 'echo; read line' ';'; rm -r $top"""
)


@pytest.mark.parametrize(
    "place", ["tmp", *(pytest.param(one, marks=pytest.mark.long) for one in ("mounted", "shared"))]
)
def test_a_walk_is_a_loss_only_where_the_numbers_change(cluster, place):
    if (top := "/tmp" if place == "tmp" else getattr(cluster, place)) is None:
        pytest.skip("no FUSE")
    name, changes = f"walk-{place}", place != "shared"
    job = cluster.start("node1", "--name", name, "--", "sh", "-c", WALK, str(top), stdin=-1)
    try:
        job.stdout.readline()
        plan = json.loads(cluster.omview("node1", "can-move", name, "--json").stdout)
        assert ("file_numbers" in str(plan)) == changes
        for node in ("node2", "node1"):
            losses = cluster.migrate(name, node).get("losses", [])
            assert [loss.startswith("find ") and f"{top}/" in loss for loss in losses] == [True] * changes
    finally:
        finish(job)
