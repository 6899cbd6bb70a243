"""What a restart does to the files and directories that the job had open, and when it refuses."""

import fcntl
import os
import shutil
import stat
import subprocess
import sys

import pytest

from omcore.checkpoints.recovery.files import rollback
from omcore.checkpoints.recovery.files.saved_files import Numbers
from tests.checkpoints.recovery.files.kit import STRANGER, as_root, moment, tree


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)


def test_files_that_have_not_changed_are_not_touched(files):
    for name in ("in", "log", "db"):
        files.write(name, name)
    files.checkpoint(reads="in", appends="log", writes="db")
    assert files.check() == ""
    assert files.roll_back().done == []


def test_outputs_go_back_to_the_checkpoint_and_what_came_later_is_set_aside(files):
    files.write("log", "one\n")
    files.write("db", "old")
    files.checkpoint(appends="log", writes="db")
    files.append("log", "two\n")
    files.write("db", "new")
    files.write("db-wal", "pages")
    later = tree(files.work)
    outcome = files.roll_back()
    assert tree(files.work) == {"log": "one\n", "db": "old"}
    assert files.set_aside() == {"log": "two\n", "db": "new", "db-wal": "pages"}
    rollback.take_back(outcome)
    assert (tree(files.work), files.set_aside()) == (later, {})


@pytest.mark.parametrize("use", ["reads", "appends", "writes"])
def test_a_deleted_file_comes_back_with_its_mode(files, use):
    path = files.write("file", "content")
    path.chmod(0o640)
    files.checkpoint(**{use: "file"})
    path.unlink()
    files.roll_back()
    assert (path.read_text(), mode_of(path)) == ("content", 0o640)


@pytest.mark.parametrize("use", ["reads", "appends"])
def test_a_renamed_file_gets_its_name_back_without_a_copy(files, use):
    files.needs_birth_times()
    path = files.write("file", "content")
    files.checkpoint(most_bytes=0, **{use: "file"})
    path.rename(files.work / "file.done")
    files.roll_back()
    assert tree(files.work) == {"file": "content"}


def test_a_renamed_log_that_was_written_again_stays_where_it_is(files):
    path = files.write("log", "content")
    files.checkpoint(appends="log")
    path.rename(files.work / "report").write_text("another")
    files.roll_back()
    assert tree(files.work) == {"log": "content", "report": "another"}


@pytest.mark.parametrize("use", ["reads", "appends", "writes"])
def test_a_directory_in_the_place_of_a_file_is_refused(files, use):
    path = files.write("file", "content")
    files.checkpoint(**{use: "file"})
    path.unlink()
    path.mkdir()
    assert files.refusal(as_is=True, put_back=True).startswith("file is no longer a regular file. Move it away")


def test_a_changed_input_is_exchanged_only_on_request(files):
    files.write("in", "old")
    files.checkpoint(reads="in")
    files.write("in", "new")
    assert files.refusal(as_is=True) == (
        "in has other content than at the checkpoint. "
        "To set it aside and resume with the old one: omview restore JOB --as-is --put-back"
    )
    files.roll_back(put_back=True)
    assert (tree(files.work), files.set_aside()) == ({"in": "old"}, {"in": "new"})


@pytest.mark.parametrize(
    ("content", "said"),
    [
        (None, "in is gone, and the checkpoint has no copy of it. Put it back"),
        ("ol", "in has another size than at the checkpoint. Put the old one back"),
        ("longer", "in has another size than at the checkpoint. Put the old one back"),
        ("new", "in may have changed since the checkpoint, which has nothing to compare it with."),
    ],
)
def test_an_input_that_was_too_large_to_copy_must_not_change(files, content, said):
    path = files.write("in", "old")
    files.checkpoint(reads="in", most_bytes=0)
    path.unlink() if content is None else path.write_text(content)
    assert files.refusal(put_back=True).startswith(said)


@pytest.mark.parametrize("most_bytes", [0, 100])
def test_an_input_that_has_only_grown_is_accepted_with_a_note(files, most_bytes):
    files.needs_birth_times()
    files.write("in", "old")
    files.begin()
    files.checkpoint(reads="in", most_bytes=most_bytes)
    files.append("in", " and new")
    assert files.check() == "It will also read what has been added to: in."


def test_a_rotated_log_is_taken_as_it_is_or_put_back_as_the_user_says(files):
    files.write("log", "before the rotation")
    files.checkpoint(appends="log")
    files.write("log", "after")
    assert files.refusal().startswith("log no longer holds what the job had written at the checkpoint.")
    files.roll_back(as_is=True)
    assert tree(files.work) == {"log": "after"}
    files.roll_back(put_back=True)
    assert tree(files.work) == {"log": "before the rotation"}


def test_a_log_that_another_program_writes_too_is_not_cut(files):
    files.write("log", "ours\n")
    files.checkpoint(appends="log")
    files.append("log", "theirs\n")
    files.program(appends="log")
    files.roll_back()
    assert tree(files.work) == {"log": "ours\ntheirs\n"}


def test_an_output_that_another_program_has_open_is_refused(files):
    files.write("db", "old")
    files.checkpoint(writes="db")
    other = files.program(writes="db")
    assert files.refusal().startswith(f"Process {other.pid} has db open for writing. End that process")


@pytest.mark.parametrize("use", ["reads", "writes"])
@pytest.mark.parametrize("holds", ["file", "mmap.mmap(file.fileno(), 0, trackfd=False); file.close()"])
def test_no_file_is_put_back_under_a_program_that_writes_it(files, use, holds):
    files.write("db", "old")
    files.checkpoint(**{use: "db"})
    code = f"import mmap; file = open('{files.write('db', 'new')}', 'r+b'); held = {holds}; print(flush=True); input()"
    with subprocess.Popen([sys.executable, "-ISc", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
        other.stdout.readline(), files.pids.append(other.pid)
        assert files.refusal(put_back=True).startswith(f"Process {other.pid} has db open for writing.")
        other.communicate(b"\n")
    files.roll_back(put_back=True)
    assert tree(files.work) == {"db": "old"}


@pytest.mark.parametrize("use", ["reads", "writes"])
def test_no_file_is_put_back_under_a_writer_that_proc_does_not_show(files, use):
    files.write("db", "old")
    files.checkpoint(**{use: "db"})
    with files.write("db", "new").open("a"):  # this process is not among `files.pids`
        assert files.refusal(put_back=True).startswith("Another program, perhaps a job on another node, has db open")
    files.roll_back(put_back=True)
    assert tree(files.work) == {"db": "old"}


def test_an_output_that_has_changed_after_the_job_was_lost_is_put_back_only_on_request(files):
    files.write("out", "old")
    files.checkpoint(writes="out")
    files.write("out", "the job's")
    lost_ns = moment()
    files.roll_back(lost_ns=lost_ns)
    files.roll_back(lost_ns=lost_ns)  # our own change is nobody else's
    files.write("out", "a newer result")
    assert files.refusal(lost_ns=lost_ns, as_is=True).startswith("Another program has changed out,")
    files.roll_back(lost_ns=lost_ns, put_back=True)
    assert tree(files.work) == {"out": "old"}


def test_what_others_wrote_while_a_job_was_saved_is_spared(files):
    files.write("log", "ours\n")
    files.write("db", "old")
    files.checkpoint(appends="log", writes="db")
    files.append("log", "theirs\n")
    files.roll_back(rested=True)
    assert tree(files.work) == {"log": "ours\ntheirs\n", "db": "old"}
    files.write("db", "new")
    assert files.refusal(rested=True).startswith("Another program has changed db, which the job had open for writing.")


@pytest.mark.parametrize("lock", [fcntl.flock, lambda fd, _: fcntl.fcntl(fd, fcntl.F_OFD_SETLK, b"\1" + bytes(31))])
def test_a_lock_that_another_program_has_taken_is_refused_until_it_is_released(files, lock):
    files.write("db", "old")
    files.checkpoint(writes="db", prepare=lambda fd: lock(fd, fcntl.LOCK_EX))
    other = files.program(writes="db", prepare=lambda fd: lock(fd, fcntl.LOCK_EX))
    assert "holds a lock on db, which the job had locked." in files.refusal()
    other.communicate()
    assert files.check() == ""


def test_the_mode_of_an_output_is_restored_and_that_of_an_input_only_on_request(files):
    paths = files.write("in", "old"), files.write("db", "old")
    for path in paths:
        path.chmod(0o644)
    files.checkpoint(reads="in", writes="db")
    paths[1].chmod(0o600)
    files.roll_back()
    assert mode_of(paths[1]) == 0o644
    paths[0].chmod(0o600)
    assert files.refusal().startswith("in has the mode 600, and had 644 at the checkpoint. To change it back")
    files.roll_back(put_back=True)
    assert mode_of(paths[0]) == 0o644


def test_the_mode_of_a_namesake_on_another_disk_is_never_changed(files):
    path = files.write("in", "old")
    files.checkpoint(reads="in")
    path.chmod(0o700)
    assert "Have that changed" in files.refusal(put_back=True, **files.on_another_disk())


@pytest.mark.usefixtures("_without_roots_rights")
def test_an_output_that_the_owner_may_not_write_is_refused(files):
    path = files.write("db", "old")
    files.checkpoint(writes="db", prepare=lambda fd: os.fchmod(fd, 0o444))
    path.unlink()
    files.write("db", "new").chmod(0o444)
    assert files.refusal().startswith("The job's owner may not write to db any more.")


def test_a_file_in_the_place_of_the_directory_of_an_output_is_refused(files):
    files.write("out/db", "old")
    files.checkpoint(writes="out/db")
    shutil.rmtree(files.work / "out")
    files.write("out", "a file")
    assert files.refusal(as_is=True).startswith("out/db cannot be put back: out is not a directory the job may write")


def test_a_new_link_on_the_way_to_an_output_is_not_followed(files):
    files.write("out/db", "old")
    files.write("other/db", "precious")
    files.checkpoint(writes="out/db")
    shutil.rmtree(files.work / "out")
    (files.work / "out").symlink_to("other")
    assert "leads elsewhere than at the checkpoint." in files.refusal(as_is=True)


def test_a_checkpoint_cannot_name_a_file_that_is_hidden_from_jobs(files):
    files.write("keys/secret", "old")
    files.checkpoint(writes="keys/secret")
    files.write("keys/secret", "new")
    assert "leads elsewhere" in files.refusal(hidden=(str(files.work / "keys"),))


@as_root
def test_a_name_that_another_user_has_taken_is_refused(files):
    path = files.write("db", "old")
    files.checkpoint(writes="db")
    os.chown(path, STRANGER, -1)
    assert files.refusal().startswith("db belongs to another user than at the checkpoint.")


def test_another_nodes_file_in_tmp_is_not_overwritten(files):
    path = files.write(files.tmp / "db", "old")
    files.checkpoint(writes=path)
    path.write_text("theirs")
    assert files.refusal(**files.on_another_disk()).startswith("/tmp/db is another file here.")


def test_a_file_system_that_is_not_mounted_yet_is_refused(files):
    files.checkpoint()
    files.edit(mounts=frozenset({str(files.work)}))
    assert files.refusal() == ". is not mounted. Mount it."


def test_a_directory_of_the_jobs_making_comes_back_with_its_closed_files(files):
    files.needs_birth_times()
    files.write("build/deep/object", "code")
    os.mkfifo(files.work / "build/pipe")
    (files.work / "build/link").symlink_to("deep")
    before = tree(files.work)
    files.checkpoint(cwd="build")
    shutil.rmtree(files.work / "build")
    files.roll_back()
    assert tree(files.work) == before
    assert (files.work / "build/pipe").is_fifo()
    assert os.readlink(files.work / "build/link") == "deep"


def test_an_older_directory_whose_files_were_not_saved_is_not_made_again_unasked(files):
    files.write("project/notes", "private")
    files.begin()
    files.checkpoint(cwd="project")
    shutil.rmtree(files.work / "project")
    assert files.refusal().startswith("project is gone, with files that were closed and are not in the checkpoint.")
    files.roll_back(as_is=True)
    assert tree(files.work) == {"project": None}


def test_a_working_directory_is_not_made_on_another_disk(files):
    (files.work / "build").mkdir()
    files.checkpoint(cwd="build")
    (files.work / "build").rmdir()
    assert files.refusal(**files.on_another_disk()) == "build is not here. Choose another node with --on."


def test_a_file_in_the_place_of_the_working_directory_is_refused(files):
    (files.work / "build").mkdir()
    files.checkpoint(cwd="build")
    (files.work / "build").rmdir()
    files.write("build", "a file")
    assert files.refusal().startswith("build is another kind of file now.")


def test_only_the_modes_of_directories_that_the_job_holds_must_stay(files):
    (files.work / "build").mkdir(0o700)
    files.checkpoint(cwd="build")
    files.work.chmod(0o711)
    assert files.check() == ""
    (files.work / "build").chmod(0o711)
    assert files.refusal().startswith("build has the mode 711, and had 700")


def test_a_socket_needs_its_directory_and_a_free_name(files):
    (files.work / "run").mkdir()
    os.mknod(files.work / "run/socket", stat.S_IFSOCK | 0o600)
    files.checkpoint(sockets=["run/socket"])
    assert files.check() == ""
    shutil.rmtree(files.work / "run")
    assert files.refusal(as_is=True).startswith("run, where it had a socket, is gone. Make it")
    files.write("run/socket", "a file")
    assert files.refusal(as_is=True).startswith("run/socket was its socket, and is another file now.")


def test_a_file_whose_inode_number_the_job_compares_must_keep_it(files):
    path = files.write("db", "old")
    files.checkpoint(writes="db")
    files.edit(compared={str(path): Numbers(path.stat().st_dev, path.stat().st_ino, False)})
    assert files.check() == ""
    path.unlink()
    assert files.refusal().startswith("db would get another inode or device number")
    assert files.check(as_is=True) == "It may compare inode and device numbers, and these have others now: db."
