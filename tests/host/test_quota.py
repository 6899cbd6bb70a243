"""A quota counts where omview asks for room."""

import os
import struct
import subprocess
import sys
from types import SimpleNamespace

import pytest

from omcore.host.criu import explain
from omcore.host.linux import quota
from omcore.preflight.needs import image_room

AS_USER = """
import os
from omcore.preflight.needs import image_room
os.seteuid(61234)
with open("/mnt/used", "wb") as file:
    file.write(bytes(4 << 20))
print(*(check.text for size in (4 << 20, 8 << 20) for check in image_room(size, "/mnt")))
"""
REFUSAL = "Too little room for the image: 6 MiB left of your quota, 8 MiB needed"


def test_without_a_quota_the_free_space_counts():
    if quota.left_bytes("/dev/shm") is not None:
        pytest.skip("this system has a quota")
    space = os.statvfs("/dev/shm")
    assert quota.free_bytes("/dev/shm") == pytest.approx(space.f_bavail * space.f_frsize, abs=1 << 30)


def test_the_kernels_answer_limits_the_room_for_an_image(monkeypatch):
    def answer(_call, _fd, _command, _uid, into):
        into.raw = struct.pack("=8QI4x", 10 << 10, 0, 4 << 20, 0, 0, 1, 0, 0, 63)
        return 0

    monkeypatch.setattr(quota, "libc", SimpleNamespace(syscall=answer))
    monkeypatch.setattr(os, "geteuid", lambda: 61234)
    assert [check.text for size in (4 << 20, 8 << 20) for check in image_room(size, "/dev/shm")] == [REFUSAL]


@pytest.mark.io
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can set a quota")
def test_a_real_quota_limits_the_room_for_an_image():
    mount = "mount -t tmpfs -o mode=1777,usrquota,usrquota_block_hardlimit=10M none /mnt || exit 77"
    words = "unshare", "--mount", "sh", "-c", f'{mount}; exec "$@"', "-", sys.executable, "-c", AS_USER
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    if done.returncode == 77:
        pytest.skip("this kernel has no quotas for tmpfs")
    assert done.stdout == f"{REFUSAL}\n", done.stderr


def test_crius_failure_at_a_quota_is_explained():
    assert "quota" in explain("(00.1) Error (criu/page-xfer.c:254): Unable to spice data: Disk quota exceeded")[0]
