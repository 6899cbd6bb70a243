"""A restart undoes the job's log: exactly, repeatably after a crash, and not where others have written too."""

import errno
import os
import shutil
import stat
import time

import pytest

from omcore.capture import criu_images
from omcore.checkpoints.recovery.files import executor, rollback, undo_progress
from omcore.checkpoints.recovery.files.undo import log
from omcore.common import faults
from omcore.pods.control.pod import UndoLog
from omcore.shim.lifecycle.recording import ENTRY
from omcore.shim.undo_log import records
from omcore.shim.undo_log.records import Record
from tests.checkpoints.recovery.files.kit import SECOND, tree

SEGMENT = (0, 2, 0)
BOTH = "The job and another program have both changed"


class Job:
    """Changes files and writes the records that a job's shim would write."""

    def __init__(self, files):
        self.files, self.directory = files, files.work.with_name(f"{records.PREFIX}-1")
        self.log = UndoLog(os.fsencode(self.directory), SEGMENT, 1 << 20)
        self.begin(SEGMENT)

    def begin(self, segment, after=""):
        self.store = self.directory / records.name_of(segment)
        self.store.mkdir(parents=True)
        self._add(Record(records.BEGINS, other=after))

    def checkpoint(self, **job):
        self.files.checkpoint(temporary=(), **job)
        self.files.edit(undo_log=self.log)
        self.before = tree(self.files.work)

    def _add(self, record):
        with open(self.store / records.RECORDS, "ab") as file:
            file.write(record.encode())

    def note(self, kind, name, other="", **fields):
        path = self.files.work / name
        info = path.lstat() if os.path.lexists(path) else None
        before = {"size": info.st_size, "mtime": info.st_mtime_ns, "mode": info.st_mode} if info else {}
        self._add(Record(kind, str(path), str(other), **{"store": str(self.store)} | before | fields))
        return path

    def _copy(self):
        return self.store / str(len(os.listdir(self.store)))

    def make(self, name, text=None):
        path = self.note(records.MADE, name)
        path.mkdir() if text is None else path.write_text(text)

    def append(self, name, text):
        self.files.append(self.note(records.GROWN, name), text)

    def write(self, name, text):
        shutil.copy(self.files.work / name, copy := self._copy())
        self.note(records.WRITTEN, name, copy).write_text(text)
        return copy

    def announce_removal(self, name):
        path, other = self.files.work / name, ""
        if path.is_symlink():
            other = os.readlink(path)
        elif path.is_file():
            os.link(path, other := self._copy())
        self.note(records.REMOVED, name, other)
        return other

    def remove(self, name):
        copy, path = self.announce_removal(name), self.files.work / name
        path.rmdir() if stat.S_ISDIR(path.lstat().st_mode) else path.unlink()
        return copy

    def rename(self, old, new):
        self.note(records.RENAMED, old, self.files.work / new).rename(self.files.work / new)

    def swap(self, first, second):
        one, other, between = (self.files.work / name for name in (first, second, "between"))
        self.note(records.SWAPPED, first, other, size=one.stat().st_ino)
        one.rename(between), other.rename(one), between.rename(other)

    def fall_silent(self):
        """The job's last sign of life is long before any change that follows."""
        os.utime(self.store, (1, 1))


@pytest.fixture
def job(files):
    files.write("data", "old")
    files.write("dir/inner", "inner")
    (files.work / "empty").mkdir()
    (files.work / "link").symlink_to("data")
    made = Job(files)
    made.checkpoint()
    return made


WORK = {
    "make": lambda job: (job.make("new"), job.make("new/file", "text")),
    "append": lambda job: job.append("data", " and new"),
    "write": lambda job: job.write("data", "new"),
    "remove": lambda job: (job.remove("data"), job.remove("link"), job.remove("empty")),
    "rename": lambda job: (job.append("dir/inner", " more"), job.rename("dir", "other"), job.make("dir", "a file")),
    "swap": lambda job: job.swap("data", "dir"),
    "replace": lambda job: (job.make("next", "new"), job.remove("data"), job.rename("next", "data")),
    "change kind": lambda job: (
        job.announce_removal("empty"),
        job.files.work.joinpath("empty").rmdir(),
        job.files.write("empty", ""),
    ),
}


@pytest.mark.parametrize("work", WORK)
def test_the_jobs_work_is_undone_unasked_and_that_can_be_taken_back(files, job, work):
    WORK[work](job)
    later = tree(files.work)
    assert files.check() == ""
    outcome = files.roll_back()
    assert tree(files.work) == job.before != later
    rollback.take_back(outcome)
    assert (tree(files.work), undo_progress.read(str(job.directory))) == (later, None)


@pytest.mark.parametrize("steps", range(1, 5))
def test_a_restart_that_died_halfway_is_finished_by_the_next(files, job, monkeypatch, steps):
    job.append("data", " and new")
    WORK["replace"](job)
    left = iter(range(steps - 1))
    with monkeypatch.context() as patch:
        patch.setattr(faults, "point", lambda name: next(left))
        patch.setattr(executor, "take_back", lambda changes: None)
        with pytest.raises(StopIteration):
            files.roll_back()
    files.roll_back()
    assert tree(files.work) == job.before


def test_files_of_others_stay_and_keep_the_directory_that_the_job_made(files, job):
    job.make("new")
    files.write("new/theirs", "text")
    files.roll_back()
    assert tree(files.work) == job.before | {"new": None, "new/theirs": "text"}


def test_a_new_file_with_a_second_name_is_set_aside_with_what_the_job_wrote(files, job):
    job.append("data", " and new")
    os.link(files.work / "data", job.note(records.MADE, "second"))
    files.roll_back()
    assert (tree(files.work), files.set_aside()) == (job.before, {"second": "old and new", "data": " and new"})


def test_a_new_file_is_set_aside_in_one_step(files, job):
    job.make("new", "text")
    inode = (files.work / "new").stat().st_ino
    files.roll_back()
    assert os.stat(f"{files.aside}{files.work}/new").st_ino == inode


def test_calls_that_the_job_did_not_live_to_make_change_nothing(files, job):
    for name in ("link", "empty", "dir/inner"):
        job.announce_removal(name)
    job.note(records.GROWN, "data")
    shutil.copy(files.work / "data", job.store / "copy")
    job.note(records.WRITTEN, "data", job.store / "copy")
    job.note(records.MADE, "new")
    assert {done.action for done in files.roll_back().done} == {"progress"}


def test_another_file_under_a_removed_name_gives_way_to_the_old_one(files, job):
    job.remove("data")
    files.write("data", "new")
    files.roll_back()
    assert (tree(files.work), files.set_aside()) == (job.before, {"data": "new"})


@pytest.mark.parametrize("change", [lambda job: job.remove("data"), lambda job: job.write("data", "new")])
def test_a_file_whose_copy_is_lost_is_left_to_the_user(files, job, change):
    change(job).unlink()
    later = tree(files.work)
    assert "data has lost its copy, and the job has changed it since the checkpoint. Put that back" in files.refusal()
    outcome = files.roll_back(as_is=True)
    assert (tree(files.work), list(map(files.relative, outcome.notes))) == (later, ["Not put back: data."])


def test_a_file_that_another_program_changed_too_is_undone_only_on_request(files, job):
    job.append("data", " ours")
    job.note(records.SHARED, "data")
    job.make("new", "text")
    assert files.refusal().startswith(f"{BOTH} data since the checkpoint. To set the changes of both aside")
    rollback.take_back(files.roll_back(put_back=True))
    files.roll_back(as_is=True)
    assert tree(files.work) == job.before | {"data": "old ours"}


def test_a_write_after_the_job_closed_a_file_is_another_programs(files, job):
    job.append("data", " ours")
    path = job.note(records.RESTS, "data")
    assert files.check() == ""
    os.utime(files.append("data", " theirs"), ns=(0, path.stat().st_mtime_ns + SECOND))
    assert files.refusal().startswith(f"{BOTH} data")


def test_a_file_that_is_gone_after_the_jobs_last_write_was_deleted_by_another(files, job):
    job.append("data", " ours")
    (files.work / "data").unlink()
    assert files.refusal().startswith(f"{BOTH} data")


def test_a_write_long_after_the_jobs_last_sign_of_life_is_another_programs(files, job):
    if time.clock_gettime(time.CLOCK_BOOTTIME) < 60:
        pytest.skip("the machine has only just started")
    job.append("data", " ours")
    job.make("new")
    job.fall_silent()
    assert files.refusal().startswith(f"{BOTH} data since")


def test_a_step_that_fails_undoes_the_restart_unless_the_user_accepts_that(files, job, monkeypatch):
    def rmdir(*_, **__):
        raise OSError(errno.EBUSY, "Device or resource busy")

    job.make("mounted")
    job.append("data", " and new")
    later = tree(files.work)
    with monkeypatch.context() as patch:
        patch.setattr(os, "rmdir", rmdir)
        with pytest.raises(OSError, match=r"busy.*mounted"):
            files.roll_back()
        assert tree(files.work) == later
        assert "Could not be put back: mounted." in map(files.relative, files.roll_back(as_is=True).notes)
    assert tree(files.work) == job.before | {"mounted": None}


def test_a_log_that_was_undone_further_back_refuses_this_checkpoint(files, job):
    undo_progress.write(str(job.directory), ((0, 1, 0), 5))
    assert "Resume it from checkpoint 1 or an older one" in files.refusal()


def test_a_log_cannot_change_what_is_hidden_from_jobs(files, job):
    job.note(records.MADE, "dir/inner")
    files.roll_back(hidden=(str(files.work / "dir"),))
    assert tree(files.work) == job.before


def test_the_segments_after_a_move_are_undone_too_and_a_missing_one_is_a_gap(files, job):
    job.append("data", " here")
    job.begin((0, 2, 1), after=records.name_of(SEGMENT))
    job.append("data", " there")
    rollback.take_back(files.roll_back())
    job.begin((0, 2, 3), after="0-2-2")
    files.write("unrecorded", "text")
    assert "no record of who did that: it may have run where its log could not follow" in files.refusal()
    files.roll_back(put_back=True)
    assert tree(files.work) == job.before


def test_without_the_log_of_this_checkpoint_the_user_is_asked(files, job):
    job.make("new", "text")
    job.begin((0, 3, 0))
    records.remove(str(job.directory), SEGMENT)
    assert log.read(job.log) is None
    assert files.refusal().startswith("new has been made since the checkpoint, and omview has no record")


@pytest.mark.parametrize("continues", [True, False])
def test_the_new_pod_is_told_to_continue_the_log_only_if_the_job_records(files, job, continues):
    files.roll_back(records=continues)
    with files.opened_images() as images:
        told = criu_images.read_relay(images)[ENTRY.key].get("log")
    assert told == ([str(job.directory), list(SEGMENT), "", job.log.room] if continues else None)


def test_pruning_keeps_what_the_oldest_checkpoint_needs(job):
    job.begin((0, 3, 0))
    log.prune(log.Pruning(job.log.directory, (0, 3)))
    assert records.segments_in(str(job.directory)) == [(0, 3, 0)]
    log.prune(log.Pruning(job.log.directory, None))
    assert not job.directory.exists()


def test_a_directory_that_is_no_log_is_never_pruned(files):
    files.write("2024-1-1/photo", "precious")
    log.prune(log.Pruning(os.fsencode(files.work), None))
    assert tree(files.work) == {"2024-1-1": None, "2024-1-1/photo": "precious"}
