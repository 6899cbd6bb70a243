"""Labs whose engines the tests replace by other versions."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.lab.cluster import Cluster
from tests.support.lab.making import lab_of_three, shared_directory


@pytest.fixture
def mixed(shared: Path) -> Iterator[Cluster]:
    """A lab for each test, because they replace its engines."""
    yield from lab_of_three(shared)


@pytest.fixture(scope="module")
def shared() -> Iterator[Path]:
    yield from shared_directory()
