"""The directory that the hosts of a lab share."""

import pytest

from tests.support.lab.making import shared_directory


@pytest.fixture(scope="module")
def shared():
    yield from shared_directory()
