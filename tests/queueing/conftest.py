import pytest

from omcore.host.sensors import host
from omcore.types import replace
from tests.io.enginekit import ash, birch, root
from tests.recovery.kit import work
from tests.saved.conftest import _without_files_of_other_tests

__all__ = ["_without_files_of_other_tests", "ash", "birch", "root", "work"]


@pytest.fixture(autouse=True)
def _two_cores(monkeypatch):
    monkeypatch.setattr(host, "detect", lambda real=host.detect: replace(real(), cores=2.0))
    monkeypatch.setattr("omcore.scheduling.queue.eviction.MOVE_AFTER_S", 0.0)
