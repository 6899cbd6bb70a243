"""The file service with many nodes, tasks and files; the scenes are in `tests/support/scenes/file_scale.py`."""

import pytest

from tests.files.service_kit import may_mount, troubles_of
from tests.support.scenes.file_scale import SCALE

pytestmark = [
    pytest.mark.io,
    pytest.mark.long,
    pytest.mark.shares_engines,
    may_mount,
]


@pytest.fixture(scope="module")
def troubles():
    return troubles_of("file_scale", SCALE)


@pytest.mark.parametrize("name", SCALE)
def test_through_the_service(troubles, name):
    assert not troubles[name], troubles[name]
