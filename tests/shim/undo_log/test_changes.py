"""What is recorded before a call changes a file, so that a restart can undo it."""

import os
from pathlib import Path

import pytest

from omcore.shim.trapped.file_calls import APPENDS, LINKS, MAKES, REMOVES, RENAMES, SETS_MODE, SWAPS, WRITES, FileCall
from omcore.shim.undo_log import records, segment_writer
from omcore.shim.undo_log.changes import Changes
from tests.shim.kit import raising


@pytest.fixture
def before(work, log):
    """Return the records for a call that then succeeds.  Of its effects, only a new file is made."""
    changes = Changes(log)

    def record(action, *names, **traits):
        call = FileCall(action, *(str(work / name) for name in names))
        vars(call).update(traits)
        made = changes.before(call)
        if action == MAKES:
            Path(call.path).touch()
        changes.after(call, made)
        return made

    return record


@pytest.mark.parametrize(
    ("calls", "expected"),
    [
        ([(MAKES, "new")], ["made new"]),
        ([(MAKES, "old")], []),
        ([(REMOVES, "missing")], []),
        ([(LINKS, "new", "old")], ["made new"]),
        ([(MAKES, "new"), (WRITES, "new"), (REMOVES, "new")], ["made new"]),
        ([(WRITES, "old"), (WRITES, "old"), (APPENDS, "old")], ["written old"]),
        ([(APPENDS, "old"), (APPENDS, "old"), (WRITES, "old")], ["grown old", "written old"]),
        ([(WRITES, "dir")], []),
        ([(SETS_MODE, "old")], ["mode old"]),
        ([(REMOVES, "old"), (REMOVES, "dir")], ["removed old", "removed dir"]),
        ([(RENAMES, "old", "new")], ["renamed old"]),
        ([(RENAMES, "old", "other")], ["removed other", "renamed old"]),
        ([(RENAMES, "old", "old"), (RENAMES, "missing", "old")], []),
        ([(MAKES, "new"), (RENAMES, "new", "old")], ["made new", "removed old", "made old"]),
        ([(SWAPS, "old", "other")], ["swapped old"]),
        ([(SWAPS, "old", "missing")], []),
    ],
)
def test_only_the_first_change_of_a_file_is_recorded(before, calls, expected):
    assert [f"{one.kind} {os.path.basename(one.path)}" for call in calls for one in before(*call)] == expected


def test_a_rename_that_must_not_replace_is_not_recorded(before):
    assert before(RENAMES, "old", "other", replaces=False) == []


def test_the_old_content_outlasts_a_write(before, work):
    (record,) = before(WRITES, "old")
    (work / "old").write_text("new")
    assert (Path(record.other).read_text(), record.size) == ("old content", 11)


def test_a_file_that_the_job_may_not_write_is_not_copied(before, monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setattr(os, "access", lambda *_: False)
    assert before(WRITES, "old") == []


def test_a_removed_link_is_recorded_with_its_target(before, work):
    (work / "link").symlink_to("old")
    assert [one.other for one in before(REMOVES, "link")] == ["old"]


@pytest.mark.parametrize(
    ("use", "links"),
    [
        ("", 2),
        ("fd = os.open('old', 0)", 1),
        ("import ctypes; fd = os.open('old', 0); ctypes.CDLL(None).mmap(None, 1, 1, 2, fd, None); os.close(fd)", 1),
    ],
    ids=["unused", "open", "mapped"],
)
def test_a_removed_file_is_kept_by_a_link_unless_the_job_still_uses_it(space, before, work, use, links):
    space.python(use, cwd=work)
    (record,) = before(REMOVES, "old")
    assert (Path(record.other).read_text(), (work / "old").stat().st_nlink) == ("old content", links)


@pytest.mark.parametrize(("fault", "why"), [("room", "is too large to protect"), ("shrinks", "it became shorter")])
def test_a_file_that_cannot_be_copied_is_recorded_as_unprotected(before, monkeypatch, fault, why):
    monkeypatch.setattr(segment_writer.fcntl, "ioctl", raising(OSError("no shared blocks")))
    if fault == "room":
        monkeypatch.setattr(segment_writer, "SMALL_BYTES", 5)
    else:
        monkeypatch.setattr(os, "sendfile", lambda *_: 0)
    (record,) = before(WRITES, "old")
    assert record.kind == records.UNPROTECTED
    assert why in record.other
    assert os.listdir(record.store) == [records.RECORDS]
