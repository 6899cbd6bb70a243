"""Fixtures of all tests of checkpoints and saved jobs."""

import os
import shutil

import pytest

from omcore.pods.control.pod import Pod


@pytest.fixture(autouse=True)
def _no_undo_logs_left(monkeypatch):
    """A test's engines end before its jobs do, so they leave the jobs' undo logs in the home directory."""
    made, record = set(), Pod.record

    async def noting(*arguments):
        if log := await record(*arguments):
            made.add(os.fsdecode(log.directory))
        return log

    monkeypatch.setattr(Pod, "record", noting)
    yield
    for directory in made:
        shutil.rmtree(directory, ignore_errors=True)
