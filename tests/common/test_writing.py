"""A write that the disk cuts short is continued, or reported as an error."""

import errno
import os

import pytest

from omcore.checkpoints.recovery import changes
from omcore.common.writing import write_all
from omcore.jobs.store import JournalFile


@pytest.mark.parametrize(("offset", "content"), [(None, b"abcdefg"), (2, b"\0\0abcdefg")])
def test_short_writes_are_continued(tmp_path, monkeypatch, offset, content):
    write, pwrite = os.write, os.pwrite
    with open(tmp_path / "file", "wb") as file, monkeypatch.context() as patch:
        patch.setattr(os, "write", lambda fd, data: write(fd, data[:3]))
        patch.setattr(os, "pwrite", lambda fd, data, at: pwrite(fd, data[:3], at))
        write_all(file.fileno(), b"abcdefg", offset)
    assert (tmp_path / "file").read_bytes() == content


@pytest.fixture
def nearly_full_disk(monkeypatch):
    """Let pwrite() store only the first ten bytes of a file."""
    real = os.pwrite

    def pwrite(fd, data, offset):
        if offset >= 10:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return real(fd, data[: 10 - offset], offset)

    monkeypatch.setattr(os, "pwrite", pwrite)


def test_a_checkpoint_image_that_does_not_fit_is_an_error(tmp_path, nearly_full_disk):
    with pytest.raises(OSError, match="No space"):
        changes.assemble(changes.BlockMap([("0.img", 20)], 0, 1, [0]), [bytes(20)], tmp_path, 20)


def test_a_journal_that_cannot_be_preallocated_is_an_error(tmp_path, nearly_full_disk):
    with pytest.raises(OSError, match="No space"):
        JournalFile(tmp_path / "journal")
