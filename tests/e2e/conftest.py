"""One lab for all end-to-end tests of a worker: three hosts, each with a real engine."""

from __future__ import annotations

import shutil
import tempfile
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest

from omcore.errors import LabError
from omcore.host.criu import find_criu
from omcore.setup import lab
from tests.e2e.kit import TICKER, Cluster


@pytest.fixture(scope="session")
def shared() -> Iterator[Path]:
    """A directory that all hosts see: not below /tmp, which each host has for itself."""
    directory = Path(tempfile.mkdtemp(prefix=".omview-test-", dir=Path.home()))
    (directory / "ticker.py").write_text(TICKER)
    yield directory
    shutil.rmtree(directory)


@pytest.fixture(scope="session")
def cluster(shared: Path) -> Iterator[Cluster]:
    """A lab of three."""
    yield from lab_of_three(shared)


def lab_of_three(shared: Path, cached: str = "") -> Iterator[Cluster]:
    """For tests that need one of their own."""
    if find_criu() is None:
        pytest.skip("no CRIU: make criu")
    name = f"e2e-{uuid.uuid4().hex[:8]}"
    try:
        lab.up(name, 3, cpu=2.0, cached=cached)
    except LabError as error:
        if "user namespaces" in error.text or "iproute2" in error.hint or "/dev/fuse" in error.text:
            pytest.skip(f"{error.text}: {error.hint}")
        raise
    made = Cluster(name, shared)
    try:
        yield made
    finally:
        made.close()
        lab.down(name)
