"""The file service with real mounts; the scenes are in `tests/support/scenes/file_service.py`."""

import pytest

from tests.files.service_kit import may_mount, troubles_of
from tests.support.scenes.file_service import SCENES

pytestmark = [
    pytest.mark.io,
    pytest.mark.shares_engines,
    may_mount,
]


@pytest.fixture(scope="module")
def troubles():
    return troubles_of("file_service", SCENES)


@pytest.mark.parametrize("name", SCENES)
def test_through_the_service(troubles, name):
    assert not troubles[name], troubles[name]
