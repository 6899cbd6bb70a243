"""Puts a release on a host of a lab."""

from __future__ import annotations

import pytest

from tests.released.unpack import unpack
from tests.support.lab.cluster import Cluster


def install(mixed: Cluster, commit: str) -> tuple[str, ...]:
    return unpack(commit, mixed.shared / commit) or pytest.skip("it takes the history of git")
