"""Pods of an ordinary user: the same moves without any privilege of the host."""

from __future__ import annotations

import os
import shutil
import subprocess

import pytest

from omcore.files.home_mount import sftp_server
from tests.support.pods.rootless import (
    AS_USER,
    SYSTEM_PYTHON,
    UID,
    run_as_user,
)
from tests.support.tiers import long_except

USER = "2"  # bin: sftp-server wants one that has a name


def system_python_encrypts() -> bool:
    return (
        subprocess.run([SYSTEM_PYTHON, "-c", "import cryptography"], capture_output=True, check=False).returncode == 0
    )


pytestmark = [pytest.mark.io, *AS_USER]


SCENARIOS = [
    "counting",
    "numbered",
    "scratched",
    "terminal",
    "undone",
    "privileges",
    "doctored",
    "threads",
    "shared",
    "replaced",
    "probed",
    "system_v",
    "system_v_memory",
    "breaking_out",
    "own_net",
    "brought",
    "homes_files",
    "two_workers_at_once",
]
ALWAYS = "terminal", "undone", "privileges", "doctored", "breaking_out", "own_net", "two_workers_at_once"


@pytest.mark.parametrize("scenario", long_except(SCENARIOS, *ALWAYS))
def test_an_ordinary_user_needs_no_privilege(scenario: str) -> None:
    if scenario == "homes_files" and not (shutil.which("sshfs") and sftp_server() and system_python_encrypts()):
        pytest.skip("no sshfs, no sftp-server, or no cryptography for the system's Python")
    if scenario == "homes_files" and not (
        os.path.exists("/dev/fuse") and os.stat("/dev/fuse").st_mode & 0o006 == 0o006
    ):
        pytest.skip("only root may use /dev/fuse here: there is no udev")
    run_as_user("podrootless", scenario, uid=USER if scenario == "homes_files" else UID)
