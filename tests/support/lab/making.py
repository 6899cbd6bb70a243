"""Makes a lab of three hosts, and the directory that they share."""

from __future__ import annotations

import json
import shutil
import tempfile
import uuid
from collections.abc import Iterator
from ctypes.util import find_library
from pathlib import Path

import pytest

from omcore.errors import LabError
from omcore.forwarding import fuse
from omcore.host.criu import find_criu
from omcore.setup import lab
from tests.support.lab.cluster import TICKER, Cluster
from tests.support.waiting import wait_for


def shared_directory() -> Iterator[Path]:
    """A directory that all hosts see: not below /tmp, which each host has for itself."""
    directory = Path(tempfile.mkdtemp(prefix=".omview-test-", dir=Path.home()))
    (directory / "ticker.py").write_text(TICKER)
    yield directory
    shutil.rmtree(directory)


def _states(cluster: Cluster) -> set[str]:
    return {node["state"] for node in json.loads(cluster.omview("node1", "nodes", "--json").stdout)}


def lab_of_three(
    shared: Path, cached: str = "", settings: tuple[str, ...] = (), own: tuple[Path, ...] = ()
) -> Iterator[Cluster]:
    """For tests that need one of their own.  `cached` takes the place of `Cluster.mounted`.

    Each host has an empty disk of its own at each of the directories `own`, which are made if they are missing.
    """
    if find_criu() is None:
        pytest.skip("no CRIU: make criu")
    name = f"e2e-{uuid.uuid4().hex[:8]}"
    mounted = None
    if not cached and fuse.may_mount() and find_library("fuse3"):
        (mounted := shared / f"mounted-{name}").mkdir()
        (mounted / "ticker.py").write_text(TICKER)
    for place in own:
        place.mkdir(parents=True, exist_ok=True)
    try:
        lab.up(name, 3, cpu=2.0, cached=str(mounted or cached), varied=True, settings=settings, own=[*map(str, own)])
    except LabError as error:
        if "user namespaces" in error.text or "iproute2" in error.hint or "/dev/fuse" in error.text:
            pytest.skip(f"{error.text}: {error.hint}")
        raise
    made = Cluster(name, shared, mounted)
    try:
        wait_for(lambda: _states(made) == {"up"})  # in a new lab that takes a round of gossip
        yield made
    finally:
        made.close()
        lab.down(name)
