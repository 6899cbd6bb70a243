"""/run/omview/hpc, as the service mounts it: all users read the figures, and only root acts."""

from __future__ import annotations

import errno
import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from omcore.setup.local.systemd_unit import system_unit
from tests.support.systemkit import ANA, LIMITED, as_child, credentials, in_own_world

pytestmark = pytest.mark.io


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0 or not os.path.exists("/dev/fuse"), reason="needs root and FUSE")
def test_users_read_and_root_writes() -> None:
    in_own_world("tests.users.test_system_hpc", "scene", "/run", "/var/lib", "/var/cache", "/dev/shm")


def scene() -> None:
    unit = dict(line.split("=", 1) for line in system_unit(sys.executable, ()).splitlines() if line.startswith("Exec"))
    hpc, ana = Path("/run/omview/hpc"), credentials(ANA)
    with subprocess.Popen([*LIMITED, *shlex.split(unit["ExecStart"])], umask=0o077) as engine:
        try:
            os.environ["MAINPID"] = str(engine.pid)
            subprocess.run(shlex.split(unit["ExecStartPost"].removeprefix("-+")), check=True, umask=0o077)
            assert as_child(ana, (hpc / "nodes/1/load").read_text) == 0
            assert as_child(ana, lambda: (hpc / "admin/block").write_text("1")) == errno.EACCES
            assert as_child(ana, (hpc / f"{os.getpid()}/cantmove").read_text) == errno.ENOENT
            (hpc / "admin/block").write_text("1")
            assert (hpc / "admin/block").read_text() == "1\n"
            assert (hpc / f"{os.getpid()}/where").read_text() == "0\n"
        finally:
            engine.terminate()
