"""A file resumes once, whoever else resumes or saves under its name at that moment."""

import errno
import os
from contextlib import suppress
from pathlib import Path
from unittest.mock import Mock

import pytest

from omcore.checkpoints.saved import marks, saving
from omcore.errors import Refused

pytestmark = pytest.mark.slow


@pytest.fixture
def save(tmp_path, monkeypatch):
    """Put a new file under the one name, and open it."""
    monkeypatch.setattr(marks, "_PAUSE_S", 0, raising=False)
    opened = []

    def new():
        (tmp_path / "new").touch()
        opened.append(os.open((tmp_path / "new").replace(tmp_path / "job"), os.O_RDONLY))
        return Mock(path=tmp_path / "job", fd=opened[-1], label=Mock(key=os.urandom(32)))

    yield new
    for fd in opened:
        os.close(fd)


def just_before(monkeypatch, method, other):
    """Let `other` happen before the next call of this method of a path."""
    really = getattr(Path, method)

    def later(*arguments, **options):
        monkeypatch.setattr(Path, method, really)
        other()
        return really(*arguments, **options)

    monkeypatch.setattr(Path, method, later)


@pytest.mark.parametrize("moment", ["touch", "unlink"])
def test_one_of_two_resumes_replaces_the_mark_of_an_earlier_save(save, monkeypatch, moment):
    marks.claim(save(), "ash", again=False)
    saved, resumed = save(), []

    def resume(node):
        with suppress(Refused):
            marks.claim(saved, node, again=False)
            resumed.append(node)

    just_before(monkeypatch, moment, lambda: resume("birch"))
    resume("cedar")
    (node,) = resumed
    assert marks.resumed(saved).startswith(f"on {node} ")
    assert sorted(path.name for path in saved.path.parent.iterdir()) == ["job", "job.resumed"]


def test_a_resume_of_a_replaced_file_leaves_the_mark_of_the_new_one(save):
    old, new = save(), save()
    marks.claim(new, "ash", again=False)
    with pytest.raises(Refused, match="was replaced"):
        marks.claim(old, "birch", again=False)
    assert not marks.claim(old, "birch", again=True)
    marks.release(old)
    assert marks.resumed(new).startswith("on ash ")
    marks.release(new)
    assert not marks.resumed(new)


def test_a_save_leaves_the_mark_of_a_resume_that_was_quicker(save):
    saved = save()
    marks.claim(saved, "ash", again=False)
    saving._commit(saved.path, saved.path, saved.label.key)
    assert marks.resumed(saved)
    saving._commit(saved.path, saved.path, b"of the next save")
    assert not marks.mark_of(saved.path).exists()


def test_again_gets_past_a_resume_that_died_while_it_replaced_a_mark(save):
    marks.claim(save(), "ash", again=False)
    saved = save()
    saved.path.with_name("job.marking").touch()
    with pytest.raises(Refused) as refused:
        marks.claim(saved, "birch", again=False)
    assert "--again" in refused.value.hint
    assert marks.claim(saved, "birch", again=True)
    assert sorted(path.name for path in saved.path.parent.iterdir()) == ["job", "job.resumed"]


def test_a_resume_that_fails_on_a_full_disk_leaves_no_mark(save, monkeypatch):
    saved = save()
    monkeypatch.setattr(marks, "sync_path", Mock(side_effect=OSError(errno.ENOSPC, "disk full")))
    with pytest.raises(OSError, match="disk full"):
        marks.claim(saved, "ash", again=False)
    assert marks.resumed(saved) == ""
