"""The file service among odd files and shortages; the scenes are in `tests/support/scenes/file_traps.py`."""

import json
import os
import sys
import tempfile
from pathlib import Path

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


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can make files of other users")
def test_a_job_sees_owners_and_groups_as_at_home_and_can_change_what_it_may():
    user, colleague, group = 61235, 61236, 61237
    files = {
        "": (colleague, group, 0o2777),
        "private": (user, user, 0o640),
        "common": (user, group, 0o660),
        "own.tmp": (user, group, 0o660),
        "their.tmp": (colleague, group, 0o644),
        "theirs": (colleague, group, 0o666),
        "of-root": (0, 0, 0o666),
    }
    with tempfile.TemporaryDirectory(dir="/tmp") as project:
        for name, (uid, gid, mode) in files.items():
            (path := Path(project, name)).touch()
            os.chown(path, uid, gid)
            path.chmod(mode)
        script = f"from tests.support.scenes.file_traps import among_colleagues; among_colleagues({project!r})"
        done = as_nobody([sys.executable, "-c", script], ROOT, 120, fuse=True)
        assert done.stdout, done.stderr
        assert json.loads(done.stdout) == ["among_colleagues", ""]
        groups = {path.name: path.stat().st_gid for path in Path(project).iterdir()}
    assert groups == {"private": user, "copy": user, "common": user, "their.tmp": group}
