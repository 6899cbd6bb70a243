"""The file of a saved job is read only if it is whole and ours, and is resumed only once."""

import hashlib
import os
from contextlib import ExitStack, closing

import pytest

from omcore.capture import image_entries
from omcore.capture.criu_fields import FileEntry, RegularFile, Remap
from omcore.checkpoints.saved import file_format, libraries, marks, parts
from omcore.checkpoints.saved.file_format import Label, SavedFile, SavedPart
from omcore.errors import CheckpointFailed, ImageRefused, Refused
from omcore.protocol.codec import pack
from omcore.types import JobId, replace

PAGES = bytes(range(256)) * 20
LABEL = Label(
    key=bytes(32),
    job=JobId("a" * 32),
    node="ash",
    host="",
    saved_at=0.0,
    kept_running=False,
    about=b"",
    ties=b"",
    needs=b"",
    volumes={},
    apart=(),
    places={},
    input_bytes=0,
    input_ended=True,
    output_bytes=(0, 0, 0),
)
ITS_OWN_PARENT = SavedPart(
    known_as=LABEL.job,
    of=1,
    deputy=7,
    about=b"",
    needs=b"",
    apart=(),
    output_starts=(0, 0, 0),
    signals=(),
    deputy_signals=0,
)


def save(root, pages=PAGES, opened=None):
    (images := root / os.urandom(4).hex()).mkdir()
    (images / "pages-1.img").write_bytes(pages)
    (images / "core-1.img").write_bytes(b"core")
    return file_format.write(replace(LABEL, key=os.urandom(32)), images, opened or {})[1].replace(root / "job")


@pytest.fixture
def saved(root):
    with closing(SavedFile(save(root))) as file:
        yield file


def relabelled(saved, version=file_format.VERSION, **fields):
    """Return the bytes of a file with another label, whose own checksum is right."""
    label = pack(replace(saved.label, **fields))
    end = len(label).to_bytes(4, "big") + hashlib.sha256(label).digest() + version.to_bytes(4, "big")
    return PAGES + b"core" + label + end + file_format.MAGIC


@pytest.mark.parametrize(
    ("change", "said"),
    [
        (lambda saved: saved.path.read_bytes()[:-1], "is not a saved job, or it is truncated"),
        (lambda saved: b"", "is not a saved job"),
        (lambda saved: relabelled(saved, version=file_format.VERSION + 1), "this omview reads up to"),
        (lambda saved: saved.path.read_bytes().replace(b"ash", b"elm"), "is damaged"),
        (lambda saved: saved.path.read_bytes()[1:], "is damaged"),
        (lambda saved: relabelled(saved, parts=(ITS_OWN_PARENT,)), "is damaged"),
    ],
)
def test_a_file_without_a_sound_label_is_not_opened(saved, change, said):
    saved.path.write_bytes(change(saved))
    with pytest.raises(ImageRefused, match=said):
        SavedFile(saved.path)


@pytest.mark.parametrize("at", [0, len(PAGES) + 3])
def test_one_changed_byte_of_an_image_is_found(saved, at):
    saved.verify()
    with open(saved.path, "r+b") as file:
        os.pwrite(file.fileno(), b"!", at)
    with pytest.raises(ImageRefused, match="is damaged"):
        saved.verify()


def test_a_file_that_another_user_could_have_written_is_not_opened(saved, monkeypatch):
    saved.path.chmod(0o620)
    with pytest.raises(Refused, match="Other users may write to"):
        SavedFile(saved.path)
    saved.path.chmod(0o600)
    monkeypatch.setattr(os, "geteuid", lambda: saved.path.stat().st_uid + 1)
    with pytest.raises(Refused, match="belongs to another user"):
        SavedFile(saved.path)


def test_the_images_come_from_the_open_file_although_a_later_save_has_its_name(root, saved):
    save(root, b"later")
    (images := root / "images").mkdir()
    saved.lay_out(images)
    assert (images / "pages-1.img").read_bytes() == PAGES


def test_a_file_is_resumed_once_unless_the_user_insists(saved):
    assert marks.claim(saved, "birch", again=False)
    with pytest.raises(Refused, match="was resumed already, on birch"):
        marks.claim(saved, "cedar", again=False)
    assert not marks.claim(saved, "cedar", again=True)
    marks.release(saved)
    marks.check(saved)


def test_the_mark_of_a_file_that_was_replaced_belongs_to_the_later_save(root, saved):
    marks.claim(saved, "birch", again=False)
    with closing(SavedFile(save(root))) as later:
        assert marks.claim(later, "cedar", again=False)
        with pytest.raises(Refused, match="was replaced while it was being read"):
            marks.claim(saved, "birch", again=False)
        assert not marks.claim(saved, "birch", again=True)
        assert marks.resumed(later).startswith("on cedar")


def test_a_resume_that_died_while_it_removed_an_old_mark_is_overridden_only_on_request(root, saved, monkeypatch):
    monkeypatch.setattr(marks, "_PAUSE_S", 0)
    marks.mark_of(saved.path).write_text("the key of an earlier save\n")
    (root / "job.marking").touch()
    with pytest.raises(Refused, match="Another resume of"):
        marks.claim(saved, "birch", again=False)
    assert marks.claim(saved, "birch", again=True)


def test_a_file_that_cannot_be_marked_is_resumed_only_on_request(saved):
    marks.mark_of(saved.path).mkdir()
    with pytest.raises(IsADirectoryError):
        marks.claim(saved, "birch", again=False)
    assert not marks.claim(saved, "birch", again=True)


def test_only_programs_that_are_older_than_the_job_are_saved_with_it(root):
    for name, content in (("old", b"\x7fELF"), ("built", b"\x7fELF"), ("data", b"text")):
        (root / name).write_bytes(content)
        os.utime(root / name, (0, 20 if name == "built" else 0))
    with ExitStack() as stack:
        found = libraries.open_all(os.getpid(), map(str, root.iterdir()), 10 * 10**9, stack)
    assert list(found) == [str(root / "old")]


def of_part(root, path, size, deleted=False):
    """Check the image of a part that had this file open."""
    file = FileEntry.of(RegularFile(id=7, name=os.fsencode(path), size=size))
    for entry in (file, Remap(file_id=7)) if deleted else (file,):
        (root / entry.IMAGE).write_bytes(bytes(8) + image_entries.framed(entry))
    parts.check_files(os.getpid(), (), root)


def test_a_file_of_a_part_must_not_change_until_the_whole_job_is_frozen(root):
    (root / "log").write_text("text")
    of_part(root, root / "log", 4)
    for name, size in (("log", 3), ("gone", 4)):
        with pytest.raises(CheckpointFailed, match=f"{name} changed while its parts were frozen"):
            of_part(root, root / name, size)
    of_part(root, root / "gone", 4, deleted=True)
