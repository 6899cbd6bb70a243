"""An undo log beside the files of a job."""

import contextlib

import pytest

from omcore.shim.undo_log.segment_writer import SegmentWriter


@pytest.fixture
def work(space, tmp_path):
    """The job's directory, with the files `old` and `other`, and the empty directory `dir`."""
    (work := tmp_path / "work").mkdir()
    (work / "dir").mkdir()
    (work / "old").write_text("old content")
    (work / "other").write_text("other content")
    return work


@pytest.fixture
def log(work):
    with contextlib.closing(SegmentWriter(f"{work}/.omview-undo/log", (0, 1, 0), "", room=0)) as log:
        yield log
