"""Puts a release on a host of a lab."""

from __future__ import annotations

import json

import pytest

from omcore import FULL_VERSION
from tests.released.unpack import unpack
from tests.support.lab.cluster import SECONDS, Cluster
from tests.support.waiting import wait_for

NODES = ("node1", "node2", "node3")


def install(mixed: Cluster, commit: str) -> tuple[str, ...]:
    return unpack(commit, mixed.shared / commit) or pytest.skip("it takes the history of git")


def wait_until_updated(lab: Cluster) -> None:
    """Wait until each node has heard that all run today's build."""

    def states(node):
        listed = lab.omview(node, "nodes", f"version={FULL_VERSION}", "--json").stdout
        return [one["state"] for one in json.loads(listed)]

    wait_for(lambda: all(states(node) == ["up"] * len(NODES) for node in NODES), SECONDS)
