"""The file service among odd files and shortages; the scenes are in `tests/support/scenes/file_traps.py`."""

import json
import os
import sys
import tempfile

import pytest

from tests.files.service_kit import may_mount, troubles_of
from tests.support.scenes.file_traps import TRAPS
from tests.support.sources import ROOT
from tests.support.userkit import as_nobody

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


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file a group that its owner is not in")
def test_a_change_of_group_that_the_view_cannot_make_fails():
    with tempfile.NamedTemporaryFile(dir="/tmp") as file:
        os.chown(file.name, 61235, 61236)
        script = f"from tests.support.scenes.file_traps import regroup; regroup({file.name!r})"
        done = as_nobody([sys.executable, "-c", script], ROOT, 120, fuse=True)
        assert (json.loads(done.stdout), os.stat(file.name).st_gid) == (["regroup", ""], 61236)
