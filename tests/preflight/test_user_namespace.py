"""The prefix by which an ordinary user asks CRIU about a processor."""

import os
import subprocess

import pytest

from omcore.preflight.compatibility import _in_user_namespace

pytestmark = pytest.mark.io


def test_a_command_runs_as_root_of_a_new_user_namespace():
    if subprocess.run(["unshare", "--user", "--map-root-user", "true"]).returncode:
        pytest.skip("no user namespaces")
    mapped = subprocess.check_output([*_in_user_namespace(), "cat", "/proc/self/uid_map"], text=True)
    assert mapped.split() == ["0", str(os.geteuid()), "1"]
