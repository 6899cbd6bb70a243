"""One lab for all end-to-end tests of a worker: three hosts, each with a real engine."""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from omcore.common.paths import find_paths
from omcore.host.criu import find_criu
from omcore.pods.home_network.requirements import find_passt, tun_checks
from tests.e2e.filekit import PLACE, READER
from tests.support.covering import cover
from tests.support.lab.cluster import Cluster
from tests.support.lab.making import lab_of_three, shared_directory
from tests.support.lab.netkit import Scene


@pytest.fixture(scope="session")
def shared() -> Iterator[Path]:
    yield from shared_directory()


@pytest.fixture(scope="session")
def cluster(shared: Path) -> Iterator[Cluster]:
    """A lab of three."""
    yield from lab_of_three(shared)


@pytest.fixture
def scene(cluster: Cluster) -> Iterator[Scene]:
    for check in tun_checks():
        pytest.skip(check.text)
    if find_passt(find_paths().criu, find_criu()) is None:
        pytest.skip("no passt: make criu")
    with Scene(cluster) as made:
        yield made


@pytest.fixture
def distribution(cluster: Cluster) -> Iterator[str]:
    """A Python and its data that node1 alone has in /opt, which is empty and its own on each node; a path in there."""
    (cluster.shared / "reader.py").write_text(READER)
    for node in ("node1", "node2", "node3"):
        done = cluster.on(node, "sh", "-c", cover("/opt"))
        if done.returncode:
            pytest.skip(f"hosts may not mount here: {done.stderr}")
    python = Path(sys.executable).resolve()
    script = f"mkdir {PLACE} && cp {python} {PLACE}/python && head -c 3000000 /dev/urandom > {PLACE}/data"
    assert cluster.on("node1", "sh", "-c", script).returncode == 0
    yield PLACE
    for node in ("node1", "node2", "node3"):
        cluster.on(node, "umount", "-l", "/opt")


@pytest.fixture
def served(distribution: str) -> str:
    if not os.access("/dev/fuse", os.W_OK):
        pytest.skip("home's files need /dev/fuse")
    return distribution


@pytest.fixture
def cannot_restore(cluster: Cluster) -> Iterator[None]:
    """node2 has a CRIU that does everything but restore."""
    real = find_criu()
    assert real is not None
    script = cluster.shared / "half" / "criu"
    script.parent.mkdir(exist_ok=True)
    words = shlex.join(real.command)
    script.write_text(f'#!/bin/sh\ncase " $* " in *" restore "*) exit 1;; esac\nexec {words} "$@"\n')
    script.chmod(0o755)
    cluster.restart("node2", f"OMVIEW_CRIU={script}")
    yield
    cluster.restart("node2")
