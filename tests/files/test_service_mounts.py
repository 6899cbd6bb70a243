"""Mounts of pods on names that home changes; the scenes are in `tests/support/scenes/file_mounts.py`."""

import pytest

from tests.files.service_kit import may_mount, troubles_of
from tests.support.scenes.file_mounts import MOUNTS

pytestmark = [
    pytest.mark.io,
    pytest.mark.shares_engines,
    may_mount,
]


@pytest.fixture(scope="module")
def troubles():
    return troubles_of("file_mounts", MOUNTS)


@pytest.mark.parametrize("name", MOUNTS)
def test_through_the_service(troubles, name):
    assert not troubles[name], troubles[name]
