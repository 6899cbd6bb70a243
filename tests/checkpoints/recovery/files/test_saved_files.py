"""The copies of a job's files, their list, and what CRIU's images say about them."""

import os

import pytest

from omcore.capture import image_entries
from omcore.capture.criu_fields import FileEntry, RegularFile
from omcore.checkpoints.recovery.files import image_files, saved_files
from omcore.checkpoints.recovery.files.inodes import stamp_of
from omcore.checkpoints.recovery.files.saved_files import Saved, SavedFiles, tail_of
from omcore.checkpoints.recovery.files.spares import Spares
from omcore.protocol.codec import unpack

MIB = 1 << 20


def recorded(path, use):
    with open(path, "rb") as file:
        info = os.fstat(file.fileno())
        tail = tail_of(file.fileno(), info.st_size)
    return Saved(str(path), use, info.st_size, tail=tail, stamp=stamp_of(str(path), info, True))


def spares(files, copied_bytes, read_bytes=0):
    return Spares(os.getpid(), files.began_ns, files.images, 0, copied_bytes, read_bytes)


def test_small_files_get_a_copy_larger_ones_a_digest_and_the_largest_nothing(files):
    inputs = [recorded(files.write(str(size), "x" * size), "reads") for size in (100, 10, 1)]
    taken = spares(files, copied_bytes=5, read_bytes=50).take(inputs)
    assert [(one.size, one.spare, bool(one.digest)) for one in taken] == [
        (1, 0, False),
        (10, None, True),
        (100, None, False),
    ]


@pytest.mark.parametrize(
    ("use", "later", "copy"),
    [
        ("appends", "old and new", "old"),
        ("reads", "old and new", "old"),
        ("appends", "rotated", None),
        ("reads", "new", None),
        ("writes", "old and new", None),
    ],
)
def test_a_spare_copy_is_kept_only_if_it_has_the_content_of_the_freeze(files, use, later, copy):
    frozen = recorded(files.write("file", "old"), use)
    os.utime(files.write("file", later), (1, 1))
    (taken,) = spares(files, MIB).take([frozen])
    assert taken.copied == (copy is not None)
    assert [path.read_text() for path in files.images.iterdir()] == [copy] * taken.copied


@pytest.mark.parametrize("hole", [0, MIB])
def test_a_copy_keeps_holes_and_fails_if_the_file_has_become_shorter(files, hole):
    with open(files.work / "from", "w+b", buffering=0) as source, open(files.work / "to", "w+b") as to:
        source.seek(hole)
        source.write(b"data")
        saved_files.copy(source.fileno(), to.fileno(), 0, hole + 4)
        assert os.pread(to.fileno(), 2 * MIB, 0) == bytes(hole) + b"data"
        assert os.fstat(to.fileno()).st_blocks <= os.fstat(source.fileno()).st_blocks
        with pytest.raises(OSError, match="became shorter"):
            saved_files.copy(source.fileno(), to.fileno(), 0, hole + 5)


def test_a_summary_is_shortened_to_fit_a_message_or_left_out(monkeypatch):
    monkeypatch.setattr(saved_files, "SUMMARY_BYTES", 1000)
    many = SavedFiles(tuple(Saved(f"/data/{number}", "writes") for number in range(100)), {})
    packed = saved_files.summary(many)
    kept = unpack(packed, SavedFiles).files
    assert len(packed) <= 1000
    assert () != kept == many.files[: len(kept)]
    assert saved_files.summary(SavedFiles((), {"/" + "x" * 1000: 0})) == b""


def regular(path, **more):
    return FileEntry.of(RegularFile(id=1, name=path, **more))


def test_criu_stops_insisting_on_the_size_only_of_inputs_and_logs_that_are_no_programs(files):
    pipe = FileEntry(kind=2, id=7)
    unchanged = [pipe, regular(b"/db", size=5), regular(b"/program", size=5, build_id=[9])]
    (files.images / "files.img").write_bytes(bytes(8))
    opened = [Saved("/in", "reads"), Saved("/log", "appends"), Saved("/db", "writes"), Saved("/program", "reads")]
    with files.opened_images() as images:
        image_entries.write(images, FileEntry, [regular(b"/in", size=5), regular(b"/log", size=5), *unchanged])
        image_files.let_grow(files.images, opened)
        assert image_entries.read(images, FileEntry) == [regular(b"/in"), regular(b"/log"), *unchanged]


def test_a_damaged_image_of_files_is_an_error_of_the_disk(files):
    (files.images / "files.img").write_bytes(bytes(8) + b"\xff\0\0\0cut")
    with pytest.raises(OSError, match="an image is damaged"):
        image_files.let_grow(files.images, ())
