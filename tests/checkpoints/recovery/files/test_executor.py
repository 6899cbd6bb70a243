"""The one executor of restarts and resumes loses nothing, wherever it is interrupted."""

import contextlib
import errno
import itertools
import os
import stat

import pytest

from omcore.checkpoints.recovery.files import executor
from omcore.checkpoints.recovery.files.executor import Executor, Name
from tests.checkpoints.recovery.files.kit import tree

OLD = {"gone": "first", "linked": "second", "log": "third", "table": "fourth", "taken": "fifth"}
CALLS = ("rename", "unlink", "rmdir", "mkdir", "ftruncate", "sendfile", "fsync")


def change_everything(files, changes):
    def name(of):
        return Name.of(str(files.work / of))

    changes.clear([name("gone"), name("linked"), name("empty")])
    changes.rewrite(name("log"), 0)
    changes.rewrite(name("grown"), 2)
    changes.rewrite(name("table"), 0, str(files.images / "content"))
    changes.create(name("taken"), str(files.images / "content"))
    changes.make(name("new"), stat.S_IFDIR | 0o755)
    changes.rename(str(files.work / "table"), name("new/table"))


@pytest.fixture(params=["one disk", "two disks"])
def old(request, files, monkeypatch):
    def rename(old, new, real=os.rename, **where):
        if any(str(files.aside) in os.readlink(f"/proc/self/fd/{fd}") for fd in where.values()):
            raise OSError(errno.EXDEV, "Invalid cross-device link")
        real(old, new, **where)

    for name, text in OLD.items():
        files.write(name, text)
    os.link(files.work / "linked", files.images / "twin")
    (files.work / "empty").mkdir()
    files.write("grown", "1 2")
    (files.images / "content").write_text("saved")
    if request.param == "two disks":
        monkeypatch.setattr(os, "rename", rename)
    return tree(files.work)


def before_each_call(patch, action):
    def wrapped(name, real):
        return lambda *words, **options: (action(name, *words), real(*words, **options))[1]

    for name in CALLS:
        patch.setattr(os, name, wrapped(name, getattr(os, name)))


def test_at_every_moment_each_old_content_is_in_its_place_or_set_aside_and_synced(files, old, monkeypatch):
    inodes = {text: (files.work / name).stat().st_ino for name, text in OLD.items()}
    synced, looks = set(), []

    def look(call, *words):
        found = [path for top in (files.work, files.aside) for path in top.rglob("*") if path.is_file()]
        for text, inode in inodes.items():
            holders = [path for path in found if path.read_text() == text]
            is_safe = (path.stat().st_ino == inode or {path, path.parent, files.aside} <= synced for path in holders)
            assert any(is_safe), f"{text} is lost before {call}"
        if call == "fsync":
            synced.add(files.work / os.readlink(f"/proc/self/fd/{words[0]}"))
        looks.append(call)

    with monkeypatch.context() as patch:
        before_each_call(patch, look)
        change_everything(files, Executor(str(files.aside)))
        look("the end")
    assert set(looks) >= set(CALLS)
    assert tree(files.work) == {"log": "", "grown": "1 ", "new": None, "new/table": "saved", "taken": "saved"}
    assert files.set_aside() == OLD | {"grown": "2"}


@pytest.mark.io
def test_after_an_error_in_any_call_all_is_taken_back(files, old, monkeypatch):
    for failing in itertools.count():
        changes, calls = Executor(str(files.aside / str(failing))), itertools.count()

        def fail(*_, calls=calls, failing=failing):
            if next(calls) == failing:
                raise OSError(errno.ENOSPC, "No space left on device")

        with monkeypatch.context() as patch, contextlib.suppress(OSError):
            before_each_call(patch, fail)
            change_everything(files, changes)
        executor.take_back(changes.done)
        assert tree(files.work) == old
        if next(calls) <= failing:
            break
    assert failing > len(CALLS)


def test_a_file_that_has_taken_a_freed_name_is_not_overwritten_and_the_old_one_stays_set_aside(files, old):
    changes = Executor(str(files.aside))
    changes.clear([Name.of(str(files.work / "gone"))])
    files.write("gone", "theirs")
    executor.take_back(changes.done)
    assert (tree(files.work)["gone"], files.set_aside()) == ("theirs", {"gone": "first"})


def test_a_file_that_is_put_back_is_not_written_through_a_new_hard_link(files):
    (content := files.images / "content").write_text("saved")
    os.link(files.write("precious", "theirs"), files.work / "db")
    Executor(str(files.aside)).create(Name.of(str(files.work / "db")), str(content))
    assert tree(files.work) == {"precious": "theirs", "db": "saved"}


def test_a_second_version_is_set_aside_beside_the_first(files):
    files.write(executor.unused(files.aside, "/data/db"), "text")
    assert executor.unused(files.aside, "/data/db") == files.aside / "2/data/db"
    assert executor.unused(files.aside, "/data/db/inner") == files.aside / "2/data/db/inner"
