import pytest

from omcore.host.sensors import host
from omcore.types import replace


@pytest.fixture(autouse=True)
def _two_cores(monkeypatch):
    monkeypatch.setattr(host, "detect", lambda real=host.detect: replace(real(), cores=2.0))
    monkeypatch.setattr("omcore.scheduling.queue.eviction.MOVE_AFTER_S", 0.0)


@pytest.fixture(autouse=True)
def _without_files_of_engines(without_files_of_engines):
    """Applies to every test in this folder."""
