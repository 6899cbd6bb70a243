"""Closed files near a job that has no undo log: a restart names what has changed, and the user decides."""

import os
import shutil

import pytest

from omcore.checkpoints.recovery.files import nearby_plan, rollback
from omcore.types import replace
from tests.checkpoints.recovery.files.kit import moment, tree

CHANGES = {
    "result has been deleted": lambda files: (files.work / "result").unlink(),
    "result has been renamed": lambda files: (files.work / "result").rename(files.work / "final"),
    "result has grown": lambda files: files.append("result", " and more"),
    "result has been written": lambda files: files.write("result", "other"),
    "new has been made": lambda files: files.write("new/deep/file", "text"),
}


def changed(files, **options):
    """What a listing says about the closed files."""
    return files.relative(rollback.foresee(rollback.Foresight(files.restart(as_is=True, **options), files.saved)))


@pytest.mark.parametrize("change", CHANGES)
def test_a_change_is_named_and_then_kept_or_undone_as_the_user_says(files, change):
    files.needs_birth_times()
    files.write("result", "first")
    files.checkpoint()
    CHANGES[change](files)
    later = tree(files.work)
    assert files.refusal() == (
        f"{change} since the checkpoint, and omview has no record of who did that. "
        "If the job did all that, undo it: omview restore JOB --put-back; or keep it: omview restore JOB --as-is"
    )
    files.roll_back(as_is=True)
    assert tree(files.work) == later
    outcome = files.roll_back(put_back=True)
    assert tree(files.work) == {"result": "first"}
    rollback.take_back(outcome)
    assert tree(files.work) == later


def test_a_change_to_a_file_without_a_copy_cannot_be_undone(files):
    files.write("result", "first")
    files.checkpoint(most_bytes=0)
    files.write("result", "other")
    assert "omview cannot undo that for result; do so if it matters" in files.refusal(put_back=True)


def test_a_file_that_was_written_again_with_the_same_content_has_not_changed(files):
    files.write("result", "first")
    files.checkpoint()
    files.write("result", "first")
    assert changed(files) == ""


def test_a_file_that_has_grown_is_noticed_although_its_time_was_set_back(files):
    before = files.write("result", "first").stat()
    files.checkpoint()
    os.utime(files.append("result", " and more"), ns=(before.st_atime_ns, before.st_mtime_ns))
    assert changed(files) == "result has grown since the checkpoint"


def test_a_directory_in_the_place_of_a_file_is_a_change(files):
    path = files.write("result", "first")
    files.checkpoint()
    path.unlink()
    path.mkdir()
    assert changed(files) == "result has been written since the checkpoint"


def test_a_name_that_the_freeze_had_no_time_for_is_judged_by_its_time(files):
    paths = files.write("same", "first"), files.write("other", "first")
    files.checkpoint()
    files.edit(names=dict.fromkeys(map(str, paths)), logs=(), sizes={})
    files.write("other", "")
    assert changed(files) == "other has been written since the checkpoint"


def test_a_new_file_is_no_change_of_its_directory(files):
    files.write("out/first", "1")
    files.checkpoint()
    files.write("out/second", "2")
    assert changed(files) == "out/second has been made since the checkpoint"


def test_a_renamed_directory_counts_once_and_comes_back_whole(files):
    files.needs_birth_times()
    files.write("out/result", "first")
    files.checkpoint()
    (files.work / "out").rename(files.work / "final")
    assert changed(files) == "out has been renamed since the checkpoint"
    files.roll_back(put_back=True)
    assert tree(files.work) == {"out": None, "out/result": "first"}


def test_a_deleted_directory_of_closed_files_is_left_to_the_user(files):
    files.write("out/result", "first")
    files.checkpoint()
    shutil.rmtree(files.work / "out")
    assert files.refusal().startswith("out, out/result have been deleted since the checkpoint")
    files.roll_back(put_back=True)
    assert tree(files.work) == {"out": None, "out/result": "first"}


def test_a_file_that_was_renamed_over_another_is_not_taken_away_from_there(files):
    files.needs_birth_times()
    files.write("next", "new")
    files.write("current", "old")
    files.checkpoint()
    (files.work / "next").rename(files.work / "current")
    files.roll_back(put_back=True)
    assert tree(files.work) == {"next": "new", "current": "old"}


def test_a_file_that_was_moved_into_a_new_directory_comes_out_before_that_is_removed(files):
    files.needs_birth_times()
    path = files.write("result", "first")
    files.checkpoint()
    (files.work / "done").mkdir()
    path.rename(files.work / "done/result")
    files.roll_back(put_back=True)
    assert tree(files.work) == {"result": "first"}


@pytest.mark.parametrize("name", ["__pycache__/tool.pyc", ".nfs" + "0" * 24, "link_remap.7", ".omview-undo/records"])
def test_passing_files_do_not_count(files, name):
    files.checkpoint()
    files.write(name, "text")
    assert changed(files) == ""


def test_a_file_that_was_made_after_the_job_was_lost_does_not_count(files):
    files.needs_birth_times()
    files.checkpoint()
    files.write("ours", "text")
    lost_ns = moment()
    files.write("theirs", "text")
    assert changed(files, lost_ns=lost_ns) == "ours has been made since the checkpoint"


def test_a_file_that_another_program_has_open_does_not_count(files):
    files.checkpoint()
    files.write("output", "text")
    files.program(appends="output")
    assert changed(files) == ""


def test_a_new_directory_that_cannot_be_set_aside_is_not_removed(files):
    files.checkpoint()
    os.mkfifo(files.write("new/file", "text").with_name("pipe"))
    assert "omview cannot undo that for new;" in files.refusal(put_back=True)


def test_a_new_directory_with_too_many_files_is_not_removed(files, monkeypatch):
    monkeypatch.setattr(nearby_plan, "MOST_ENTRIES", 2)
    files.checkpoint()
    for name in "abc":
        files.write(f"new/{name}", "text")
    assert "omview cannot undo that for new;" in files.refusal(put_back=True)


def test_a_saved_job_is_only_told_what_others_have_deleted(files):
    path = files.write("result", "first")
    files.checkpoint()
    path.unlink()
    files.write("new", "text")
    assert files.relative(files.check(rested=True)) == "Deleted or renamed since it was saved: result."


def test_another_disk_must_have_the_closed_files_that_the_job_wrote(files):
    path = files.write("result", "first")
    files.checkpoint()
    elsewhere = files.on_another_disk()
    assert files.check(**elsewhere) == ""
    path.write_text("other")
    assert files.refusal(**elsewhere).startswith("The job ran on another disk, and this one lacks its result.")
    assert files.check(as_is=True, **elsewhere) == ""


def test_what_the_job_made_in_tmp_comes_back_unasked_after_a_reboot(files):
    files.write(files.tmp / "job/state", "first")
    files.checkpoint(temporary=[files.tmp / "job"])
    shutil.rmtree(files.tmp / "job")
    files.roll_back()
    assert tree(files.tmp) == {"job": None, "job/state": "first"}


def test_only_files_in_tmp_come_back_unasked_whatever_the_checkpoint_says(files):
    path = files.write("result", "first")
    files.checkpoint()
    files.edit(temporary=frozenset({str(path)}))
    path.unlink()
    assert files.refusal().startswith("result has been deleted")


def test_a_running_job_is_warned_and_not_refused(files):
    files.checkpoint()
    files.write("new", "text")
    question = rollback.Foresight(replace(files.restart(running=True), images=""), files.saved)
    assert files.relative(rollback.foresee(question)) == "new has been made since the checkpoint"
