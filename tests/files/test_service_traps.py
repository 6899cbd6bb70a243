"""The file service among odd files and shortages; the scenes are in `tests/support/scenes/file_traps.py`."""

import json
import sys

import pytest

from tests.files.test_service import pytestmark  # noqa: F401
from tests.support.scenes.file_traps import TRAPS
from tests.support.sources import ROOT
from tests.support.userkit import as_nobody


@pytest.fixture(scope="module")
def troubles():
    done = as_nobody([sys.executable, "-m", "tests.support.scenes.file_traps"], ROOT, 120, fuse=True)
    return dict.fromkeys(TRAPS, f"it did not end: {done.stderr}") | dict(map(json.loads, done.stdout.splitlines()))


@pytest.mark.parametrize("name", TRAPS)
def test_through_the_service(troubles, name):
    assert not troubles[name], troubles[name]
