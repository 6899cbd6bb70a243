"""The file service among odd files and shortages; the scenes are in `tests/support/scenes/file_traps.py`."""

import json
import os
import sys

import pytest

from tests.support.scenes.file_traps import TRAPS
from tests.support.sources import ROOT
from tests.support.userkit import as_nobody

pytestmark = [
    pytest.mark.io,
    pytest.mark.long,
    pytest.mark.shares_engines,
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can become a user who may open /dev/fuse"),
]


@pytest.fixture(scope="module")
def troubles():
    done = as_nobody([sys.executable, "-m", "tests.support.scenes.file_traps"], ROOT, 120, fuse=True)
    return dict.fromkeys(TRAPS, f"it did not end: {done.stderr}") | dict(map(json.loads, done.stdout.splitlines()))


@pytest.mark.parametrize("name", TRAPS)
def test_through_the_service(troubles, name):
    assert not troubles[name], troubles[name]
