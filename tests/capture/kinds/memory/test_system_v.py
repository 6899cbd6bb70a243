"""System V segments are read without the job's help, and come back under their numbers or not at all."""

import ctypes
import os

import pytest

from omcore.capture.kinds.memory import contents, nameless, page_images, segment_numbers, system_v
from omcore.capture.kinds.memory.calls_inside import Helpers
from omcore.common.libc import libc
from tests.support.capturekit import PAGE, mapping

KEY = 0x6F000000 + os.getpid()


@pytest.fixture
def segment():
    if (number := libc.shmget(0, 2 * PAGE, 0o1600)) < 0:
        pytest.skip("no System V memory")
    yield number
    libc.shmctl(number, 0, None)


@pytest.fixture
def _deaf_kernel(tmp_path, monkeypatch):
    """The wish for a number goes nowhere, and a segment that is made with `KEY` is removed."""
    monkeypatch.setattr(segment_numbers, "NEXT_ID", str(tmp_path / "next_id"))
    assert libc.shmget(KEY, 0, 0) < 0
    yield
    libc.shmctl(libc.shmget(KEY, 0, 0), 0, None)


def test_all_of_a_segment_is_read_however_little_is_mapped(segment):
    with system_v.Attached(segment) as attached:
        ctypes.memmove(attached.start + PAGE, b"data", 4)
    (file,) = nameless.find({os.getpid(): [mapping(path="/SYSV00000000 (deleted)", inode=segment)]}).values()
    written = {}
    reading = contents.PageReader(in_memory=True, write=written.__setitem__)
    reading.read(file, Helpers())
    assert (reading.size, written[max(written)][-PAGE:]) == (2 * PAGE, b"data".ljust(PAGE, b"\0"))


def test_memory_that_is_not_mapped_is_not_taken_for_holes():
    with pytest.raises(OSError, match="mincore"):
        contents._own_vector(0, PAGE)


def test_a_segment_that_does_not_exist_cannot_be_attached():
    with pytest.raises(OSError, match="cannot be attached"):
        system_v.Attached(-1)


@pytest.mark.parametrize(("offset", "stored"), [(2 * PAGE, PAGE), (0, PAGE - 1)])
def test_pages_that_do_not_fit_their_segment_are_refused(segment, images, offset, stored):
    page_images.write_map(images.fd, "pagemap-shmem-9.img", 1, [(offset, PAGE)])
    (images.path / "pages-1.img").write_bytes(bytes(stored))
    with pytest.raises(ValueError, match="do not fit"):
        system_v._fill(segment, images.fd, 9)


@pytest.mark.usefixtures("_deaf_kernel")
def test_a_segment_that_gets_another_number_is_an_error(segment):
    with pytest.raises(OSError, match="cannot get its number again"):
        segment_numbers.make([(KEY, segment, PAGE, 0o600)])


@pytest.mark.usefixtures("_deaf_kernel")
def test_no_segment_is_made_for_processes_that_were_not_restored(segment, images):
    saved = system_v.ENTRY.read({"system_v": [[[KEY, segment, PAGE, 0o600]], [[9, 0x10000, PAGE, segment, 1]]]})
    system_v.restore(images.fd, saved, pids=[2])
    assert libc.shmget(KEY, 0, 0) < 0
