"""What a pod still finds of its host."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.io

ENGINE_ENDS = """
import sys
from omcore.host.linux import syscalls
from omcore.shim.namespaces import Host

place = sys.argv[1]
syscalls.unshare(syscalls.CLONE_NEWNS)  # an engine with mounts of its own
syscalls.mount("", "/", "", 1 << 14 | 1 << 18)
syscalls.mount("tmpfs", place, "tmpfs")
with open(place + "/image", "w") as file:
    file.write("here")
host = Host()
syscalls.unshare(syscalls.CLONE_NEWNS)  # the pod has its own; nobody is left where the engine was
print(host.read(place + "/image").decode())
"""


@pytest.mark.skipif(os.geteuid() != 0, reason="only root has mounts of its own without a user namespace")
def test_a_pod_finds_the_mounts_of_an_engine_that_has_ended(tmp_path: Path) -> None:
    command = [sys.executable, "-c", ENGINE_ENDS, str(tmp_path)]
    assert subprocess.run(command, capture_output=True, text=True, check=True).stdout == "here\n"
