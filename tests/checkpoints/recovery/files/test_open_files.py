"""What a checkpoint records of the files of a real process."""

import os
import stat

import pytest

from omcore.checkpoints.recovery.files import directories, open_files, saved_files
from omcore.checkpoints.recovery.files.saved_files import content_of
from omcore.errors import CheckpointFailed


def names(found):
    return {os.path.basename(one.path) for one in found}


def test_each_open_file_is_recorded_by_its_use_with_the_companions_of_a_database(files):
    for name in ("in", "log", "db", "db-wal"):
        files.write(name, name)
    files.checkpoint(reads=["in", "log"], appends="log", writes="db")
    saved = files.saved
    assert {os.path.basename(one.path): one.use for one in saved.opened if str(files.work) in one.path} == {
        "in": "reads",
        "log": "appends",
        "db": "writes",
        "db-wal": "writes",
        "db-journal": "absent",
        "db-shm": "absent",
    }
    copies = {one.path: content_of(files.images, one.content) for one in saved.files if one.content is not None}
    assert {os.path.basename(path): copy.read_text() for path, copy in copies.items()} == {
        "db": "db",
        "db-wal": "db-wal",
    }
    assert [one.path for one in saved.files if one.content is not None and one.spare is not None] == []


def test_too_much_that_is_open_for_writing_fails_the_checkpoint(files):
    files.write("db", "more than ten bytes")
    with pytest.raises(CheckpointFailed, match="open for writing"):
        files.checkpoint(writes="db", most_bytes=10)


def test_a_lease_of_the_job_is_found_and_not_broken(files):
    path = files.write("db", "text")
    job = files.leaseholder("db")
    assert open_files.leased(job.pid, ()) == str(path)
    with pytest.raises(CheckpointFailed, match="it has a lease on"):
        files.save(job)
    saved_files._leased.cache_clear()
    with pytest.raises(BlockingIOError, match="a program has a lease on the file"):
        saved_files.open_unnoticed(str(path))


def test_a_working_directory_that_was_deleted_is_left_to_criu(files):
    (files.work / "gone").mkdir()
    job = files.program("gone")
    (files.work / "gone").rmdir()
    assert files.save(job).working == {}


def test_the_files_of_a_private_tmp_are_left_to_the_pods_image(files):
    path = files.write(files.tmp / "db", "text")
    files.checkpoint(writes=path, apart=(str(files.tmp),))
    assert files.saved.files == ()


def test_a_list_of_all_names_gains_none_that_the_job_makes_after_its_freeze(files):
    old = files.write("old", "text")
    found = files.save(files.program("."))
    files.write("new", "text")
    with files.opened_images() as images:
        open_files.finish(found, images)
    assert (list(files.saved.names), files.saved.all_names) == ([str(old)], True)


def test_sockets_and_undo_logs_are_not_among_the_names_near_a_job(files):
    os.mknod(files.work / "socket", stat.S_IFSOCK | 0o600)
    files.write(".omview-undo-1/records", "")
    path = files.write("result", "text")
    files.checkpoint()
    assert list(files.saved.names) == [str(path)]


def test_an_older_library_is_neither_copied_nor_expected_to_grow(files):
    files.write("libold.so", "code")
    files.write("data", "text")
    files.begin()
    files.checkpoint(reads=["libold.so", "data"])
    inputs = {os.path.basename(one.path): (one.copied, bool(one.tail)) for one in files.saved.inputs}
    assert (inputs["libold.so"], inputs["data"]) == ((False, False), (True, True))


def test_a_large_input_is_recorded_unless_it_is_installed(files, monkeypatch):
    monkeypatch.setattr(open_files, "_INSTALLED_BYTES", 3)
    files.write("libold.so", "code")
    files.write("data", "text")
    files.begin()
    files.checkpoint(reads=["libold.so", "data"])
    assert names(files.saved.inputs) & {"libold.so", "data"} == {"data"}


@pytest.mark.parametrize(
    ("limit", "value", "closed"),
    [("MOST_CLOSED", 2, {"a", "b"}), ("MOST_CLOSED", 1, set()), ("MOST_CLOSED_BYTES", 7, set())],
)
def test_the_closed_files_of_a_new_directory_are_saved_all_or_none(files, monkeypatch, limit, value, closed):
    files.needs_birth_times()
    monkeypatch.setattr(directories, limit, value)
    files.write("build/a", "text")
    files.write("build/b", "text")
    files.checkpoint(cwd="build")
    assert names(files.saved.closed) == closed
    assert files.saved.nodes[str(files.work / "build")].partial == (not closed)


def test_only_programs_that_write_one_of_the_files_are_its_writers(files):
    paths = [str(files.write(name, "text")) for name in ("read", "written", "other")]
    program = files.program(reads="read", writes=["written", "other"])
    assert open_files.writers(paths[:2]) == {paths[1]: program.pid}
    assert open_files.written_bytes([program.pid]) == 8
