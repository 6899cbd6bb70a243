"""Files that come back and meet another user's files, a failing disk, or a writer."""

import errno
import os
import shutil
import tempfile
from pathlib import Path

import pytest

from omcore.capture.temp_files import image, places
from omcore.capture.temp_files.home_search import TempFile
from omcore.capture.temp_files.put_back import CHANGED_HERE, PutBack
from omcore.capture.temp_files.safe_files import Maker, Spot


class Return:
    """A job's files (`away`) that come back to a directory in /tmp (`home`)."""

    def __init__(self, top, out):
        self.home, self.away, self._out = top / "home", top / "away", out
        self.home.mkdir()
        self.away.mkdir()
        self.history = {}

    def _entries(self, top):
        entries, names = [TempFile(str(path), path.lstat()) for path in sorted(top.rglob("*"))], {}
        for entry in entries:
            assert image.add(entry, self._out, names)
            entry.path, entry.link = (path.replace(str(top), str(self.home)) for path in (entry.path, entry.link))
        return entries

    def leave(self, **files):
        for name, text in files.items():
            (self.home / name).write_text(text)
            shutil.copy2(self.home / name, self.away)
        self.history = {entry.path: [entry.state()] for entry in self._entries(self.home)}

    def put_back(self, used=False):
        entries = self._entries(self.away)
        for entry in entries:
            entry.used = used
        (put_back := PutBack(self._out, entries, self.history)).run()
        return {os.path.basename(entry.path): problem.why for entry, problem in put_back.failed}

    def files(self):
        return {path.name: path.read_text() for path in self.home.iterdir()}


@pytest.fixture
def back(keep):
    with tempfile.TemporaryDirectory(dir="/tmp") as top:
        yield Return(Path(top), keep(os.memfd_create("image")))


@pytest.fixture
def rewritten(back):
    back.leave(file="old")
    (back.away / "file").write_text("the job's")
    return back


def fail_to_rename(monkeypatch, number):
    def rename(self, old, new):
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(Spot, "rename", rename)


@pytest.mark.parametrize("error", [errno.EPERM, errno.EIO])
def test_a_file_that_cannot_be_replaced_stays_alone(rewritten, monkeypatch, error):
    fail_to_rename(monkeypatch, error)
    assert (rewritten.put_back(), rewritten.files()) == ({"file": os.strerror(error)}, {"file": "old"})


def test_what_is_written_meanwhile_stays(rewritten, monkeypatch):
    make = Maker.make

    def meanwhile(*arguments):
        (rewritten.home / "file").write_text("just written")
        return make(*arguments)

    monkeypatch.setattr(Maker, "make", meanwhile)
    assert (rewritten.put_back(), rewritten.files()) == ({"file": CHANGED_HERE}, {"file": "just written"})


def test_the_files_of_a_directory_that_cannot_be_made_fail_for_its_reason(back, monkeypatch):
    def full(*_, **__):
        raise OSError(errno.ENOSPC, "full")

    (back.away / "directory").mkdir()
    (back.away / "directory/file").touch()
    with monkeypatch.context() as patch:
        patch.setattr(os, "mkdir", full)
        assert back.put_back() == {"directory": "full", "file": "full"}


@pytest.fixture
def as_stranger(monkeypatch):
    """All files seem to be another user's."""
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)


@pytest.mark.usefixtures("as_stranger")
def test_another_users_file_with_the_same_content_is_left_as_it_is(back):
    for top, mode in ((back.home, 0o644), (back.away, 0o600)):
        (top / "file").write_text("same")
        (top / "file").chmod(mode)
    assert (back.put_back(), (back.home / "file").stat().st_mode & 0o777) == ({"file": CHANGED_HERE}, 0o644)


def test_what_a_rolled_back_move_has_left_here_is_not_taken_for_somebody_elses_work(back):
    back.leave(file="old")
    left = back.history
    back.leave(file="first try")
    back.history = {path: left[path] + seen for path, seen in back.history.items()}
    (back.away / "file").write_text("the second try")
    assert (back.put_back(), back.files()) == ({}, {"file": "the second try"})


def test_a_file_that_was_deleted_here_comes_back_only_if_the_job_has_it_open(back):
    back.leave(file="old")
    (back.home / "file").unlink()
    assert (back.put_back(), back.files()) == ({}, {})
    assert (back.put_back(used=True), back.files()) == ({}, {"file": "old"})


@pytest.mark.usefixtures("as_stranger")
@pytest.mark.parametrize(
    ("known", "used", "failed"), [(False, False, []), (True, True, []), (False, True, ["directory"])]
)
def test_another_users_directory_is_in_the_way_only_if_it_is_new_and_the_job_needs_it(back, known, used, failed):
    for top in (back.home, back.away):
        (top / "directory").mkdir(0o700)
    if known:
        back.leave()
    assert (list(back.put_back(used)), os.listdir(back.home)) == (failed, ["directory"])


def test_a_directory_that_the_pod_has_already_keeps_what_is_in_it(back, images):
    (back.home / "own").write_text("the pod's")
    with open(images.path / image.FILE, "wb") as out:
        image.write_list(out.fileno(), [TempFile(str(back.home), back.home.stat())], {})
    assert (places.Scratch(["/tmp"]).load(images.fd), back.files()) == ([], {"own": "the pod's"})
