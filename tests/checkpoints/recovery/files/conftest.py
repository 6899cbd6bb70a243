"""Fixtures of the tests of a job's files."""

import contextlib
import os
import stat

import pytest

from omcore.capture.temp_files import home_search as temp_files
from omcore.checkpoints.recovery.files import nearby, open_files, rollback
from omcore.checkpoints.recovery.files.tmp import plan
from omcore.common.libc import libc
from omcore.host.linux import procfs
from tests.checkpoints.recovery.files.kit import Files


@pytest.fixture
def files(tmp_path, monkeypatch):
    """The planners see a /tmp of the test's own, and only its processes.  Nothing waits for the disk."""
    with contextlib.ExitStack() as stack:
        made = Files(tmp_path.resolve(), stack)
        for module in (temp_files, nearby, open_files, rollback, plan):
            monkeypatch.setattr(module, "PLACES", (str(made.tmp),))
        monkeypatch.setattr(temp_files, "_ALL_PLACES", (str(made.tmp), temp_files.RUN))
        monkeypatch.setattr(nearby, "_VOLATILE", ())  # the temporary directory may be in /dev/shm or /run
        monkeypatch.setattr(procfs, "pids", lambda: made.pids)
        monkeypatch.setattr(libc, "syncfs", lambda fd: 0)
        monkeypatch.setattr(os, "fsync", lambda fd: None)
        yield made


@pytest.fixture
def _without_roots_rights(monkeypatch):
    """Root may write to any file; here the owner's bits decide, as they do for a user."""
    real = os.access

    def access(path, mode):
        return real(path, mode) and bool(not mode & os.W_OK or os.stat(path).st_mode & stat.S_IWUSR)

    monkeypatch.setattr(os, "access", access)
