"""How a pod's PID 1 starts CRIU."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from omcore.protocol.frames import IMAGES_FD
from omcore.shim import exec

pytestmark = pytest.mark.io


def test_kernels_that_want_a_fork_into_another_time_namespace_get_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object, **__: object) -> int:
        raise OSError(errno.EINVAL, "Invalid argument")

    monkeypatch.setattr(os, "posix_spawn", refuse)
    images = os.open(tmp_path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        pid = exec.start_criu(["/bin/sh", "-c", f"echo $LC_ALL > /proc/self/fd/{IMAGES_FD}/said"], images, None)
    finally:
        os.close(images)
    assert os.waitpid(pid, 0)[1] == 0
    assert (tmp_path / "said").read_text() == "C\n"
