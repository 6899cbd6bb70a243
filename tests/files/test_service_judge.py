"""Random turns of a home and two nodes on one tree; the judge is in `tests/support/scenes/file_judge.py`."""

import pytest

from omcore.host.linux import kernel
from tests.files.service_kit import may_mount, troubles_of
from tests.support.scenes.file_disks import HAS_LIBFUSE, HAS_SSHFS
from tests.support.scenes.file_turns import MOST_S

pytestmark = [pytest.mark.io, may_mount]
with_overlay = pytest.mark.skipif(kernel.VERSION < (5, 11), reason="only root can mount an overlay")
with_sshfs = pytest.mark.skipif(not HAS_SSHFS, reason="it takes sshfs and sftp-server")


@pytest.mark.parametrize(
    "disk",
    [
        "tmpfs",
        "full_disk",
        pytest.param("cached", marks=[pytest.mark.long, pytest.mark.skipif(not HAS_LIBFUSE, reason="it takes fuse3")]),
        *(pytest.param(disk, marks=pytest.mark.long) for disk in ("disk", "ramfs")),
        pytest.param("overlay", marks=[pytest.mark.long, with_overlay]),
        pytest.param("sshfs", marks=[pytest.mark.long, with_sshfs]),
    ],
)
def test_each_step_has_the_result_of_the_model(disk):
    (trouble,) = troubles_of("file_judge", [f"on_{disk}"], within_s=2 * MOST_S).values()
    assert not trouble, trouble
