"""What another node says of a job's scratch files leads nowhere but into the places for them."""

from __future__ import annotations

import os
import tempfile
from pathlib import Path

import pytest

from omcore.capture.temp_files.file_state import FileState
from omcore.capture.temp_files.home_search import TempFile
from omcore.capture.temp_files.image import FILE, add, read, write_list
from omcore.capture.temp_files.places import bring

OUTSIDE = (
    "/tmp/../etc/passwd",
    "/tmp",
    "/etc/passwd",
    "/tmpx/a",
    "/tmp//a",
    "/tmp/./a",
    "/tmp/a/",
    "tmp/a",
    "/tmp/a\0b",
)


def written(path: Path, entry: TempFile, known: str) -> int:
    fd = os.open(path, os.O_RDWR | os.O_CREAT)
    write_list(fd, [entry], {known: [FileState(1, 2, 3)]})
    return fd


@pytest.mark.parametrize("name", OUTSIDE)
def test_a_name_elsewhere_is_refused(tmp_path: Path, name: str) -> None:
    info = tmp_path.stat()
    good = TempFile("/tmp/a", info)
    linked = TempFile("/tmp/b", info)
    linked.link = name
    for number, (entry, known) in enumerate(((TempFile(name, info), "/tmp/a"), (good, name), (linked, "/tmp/a"))):
        with pytest.raises(ValueError, match="the image names"):
            read(written(tmp_path / str(number), entry, known))


def test_what_was_written_is_read(tmp_path: Path) -> None:
    entry = TempFile("/tmp/a\udcff b", tmp_path.stat(), used=True)
    (found,), known = read(written(tmp_path / "image", entry, "/dev/shm/x"))
    assert found.pack() == entry.pack()
    assert [[one.kind, one.size, one.mtime] for one in known["/dev/shm/x"]] == [[1, 2, 3]]


@pytest.mark.parametrize("data", [b"", b"12345678", b"\xff" * 8, b"i1;" + (3).to_bytes(8, "little"), b"\0" * 100])
def test_a_damaged_image_is_refused(tmp_path: Path, data: bytes) -> None:
    (tmp_path / "image").write_bytes(data)
    with pytest.raises((ValueError, TypeError)):
        read(os.open(tmp_path / "image", os.O_RDONLY))


def test_what_was_written_through_a_mapping_comes_home(tmp_path: Path) -> None:
    with tempfile.TemporaryDirectory(dir="/tmp") as place, open(tmp_path / FILE, "w+b") as image:
        path = Path(place, "semaphore")
        path.write_text("new")
        entry = TempFile(str(path), path.stat(), used=True)
        add(entry, image.fileno(), {})
        write_list(image.fileno(), [entry], {entry.path: [FileState(*entry.state().pack()[:3])]})
        path.write_text("old")
        os.utime(path, ns=(entry.mtime, entry.mtime))
        assert bring(os.open(tmp_path, os.O_RDONLY)) == ([], "")
        assert path.read_text() == "new"
