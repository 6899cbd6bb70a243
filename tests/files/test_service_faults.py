"""The file service under races and faults; the scenes are in `tests/support/scenes/file_faults.py`."""

import pytest

from tests.files.service_kit import may_mount, troubles_of
from tests.support.scenes.file_disks import HAS_SSHFS
from tests.support.scenes.file_faults import FAULTS

pytestmark = [
    pytest.mark.io,
    pytest.mark.long,
    pytest.mark.shares_engines,
    may_mount,
]


@pytest.fixture(scope="module")
def troubles():
    return troubles_of("file_faults", [name for name in FAULTS if HAS_SSHFS or "sshfs" not in name], within_s=600)


@pytest.mark.parametrize("name", FAULTS)
def test_through_the_service(troubles, name):
    if "sshfs" in name and not HAS_SSHFS:
        pytest.skip("it takes sshfs and sftp-server")
    assert not troubles[name], troubles[name]
