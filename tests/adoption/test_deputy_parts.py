"""Parts of a deputy that can be tested without adopting a program."""

from __future__ import annotations

from pathlib import Path
from unittest import mock

import pytest

from omcore.adoption.deputy_registry import DeputyRegistry
from omcore.types import JobId

pytestmark = pytest.mark.io


async def test_a_deputy_that_dies_while_stopped_is_forgotten(tmp_path: Path) -> None:
    registry, job = DeputyRegistry(mock.Mock(homes={}, homes_store=mock.Mock(root=tmp_path))), JobId("job")
    registry._stopped.add(job)
    registry._died(job)
    assert not registry.stopped_itself(job)
