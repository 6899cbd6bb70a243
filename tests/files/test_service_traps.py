"""The file service among odd files and shortages; the scenes are in `tests/support/scenes/file_traps.py`."""

import pytest

from tests.files.service_kit import may_mount, troubles_of
from tests.support.scenes.file_traps import TRAPS

pytestmark = [
    pytest.mark.io,
    pytest.mark.long,
    pytest.mark.shares_engines,
    may_mount,
]


@pytest.fixture(scope="module")
def troubles():
    return troubles_of("file_traps", TRAPS)


@pytest.mark.parametrize("name", TRAPS)
def test_through_the_service(troubles, name):
    assert not troubles[name], troubles[name]
