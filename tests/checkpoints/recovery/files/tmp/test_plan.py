"""Which of a node's temporary files give way to those in a job's image."""

import errno
import os
import shutil

import pytest

from omcore.capture.temp_files import image
from omcore.capture.temp_files.home_search import TempFile
from omcore.capture.temp_files.safe_files import Maker
from omcore.checkpoints.recovery.files import rollback
from omcore.checkpoints.recovery.files.tmp import steps
from omcore.errors import ImageRefused
from omcore.pods.control.pod import UndoLog
from omcore.shim.undo_log import records
from tests.checkpoints.recovery.files.kit import SECOND, STRANGER, as_root, tree

DOUBT = "not as the job saved it, and another program may have written there."


class Tmp:
    """A job that is saved with its files in /tmp.  Names are relative to that."""

    def __init__(self, files):
        self.files, self.top = files, files.tmp
        self.options = {"same_node": False, "from_save": True, "began_ns": files.began_ns - 100 * SECOND}

    def write(self, name, text, age_s=0):
        path = self.files.write(self.top / name, text)
        os.utime(path, ns=(0, path.stat().st_mtime_ns - age_s * SECOND))
        return path

    def private_directory(self, name):
        (self.top / name).mkdir(0o700)

    def save(self, made=None, used=(), without=(), earlier=None, **job):
        """`made`: what the trap has seen it make.  `without`: what the image leaves out."""
        self.files.checkpoint(temporary=made and [self.top / name for name in made], **job)
        paths = (self.top / name for name in sorted(tree(self.top)) if name not in without)
        entries = [TempFile(str(path), path.lstat(), path.name in used) for path in paths]
        with open(self.files.images / image.FILE, "wb", buffering=0) as file:
            assert all(image.add(entry, file.fileno(), {}) for entry in entries)
            image.write_list(file.fileno(), entries, {}, earlier)

    def ran_here(self):
        self.options |= {"same_node": True, "same_places": (str(self.top),)}

    def state(self, name):
        """Return a file's history, as if the job had left it here."""
        entry = TempFile(str(self.top / name), (self.top / name).lstat())
        with open(self.files.images / "earlier", "wb") as file:
            image.add(entry, file.fileno(), {})
        return {entry.path: [entry.state()]}

    def roll_back(self, **options):
        return self.files.roll_back(**self.options | options)

    def resumed(self, **options):
        self.roll_back(**options)
        return tree(self.top)

    def check(self, **options):
        return self.files.relative(self.files.check(**self.options | options))

    def refusal(self, **options):
        return self.files.refusal(**self.options | options)


@pytest.fixture
def tmp(files):
    return Tmp(files)


def test_an_emptied_tmp_gets_the_files_of_the_image_and_nothing_is_set_aside(tmp):
    tmp.write("job/state", "saved")
    tmp.save()
    shutil.rmtree(tmp.top / "job")
    assert tmp.resumed() == {"job": None, "job/state": "saved"}
    assert not tmp.files.aside.exists()


def test_a_deleted_file_comes_back_and_is_named_unless_it_is_known_as_the_jobs(tmp):
    paths = [tmp.write(name, "saved") for name in ("known", "unknown")]
    tmp.save(made=["known"])
    tmp.ran_here()
    for path in paths:
        path.unlink()
    assert tmp.check() == "Deleted since, and put back: /tmp/unknown."
    assert tmp.resumed() == {"known": "saved", "unknown": "saved"}


@pytest.mark.parametrize("put_back", [False, True])
def test_what_was_deleted_during_a_suspension_comes_back_only_if_it_is_the_jobs_or_asked_for(tmp, put_back):
    for name in ("job/open", "job/closed", "other/result", "other.lock"):
        tmp.write(name, "saved")
    tmp.write("cleaned", "saved", age_s=10 * 86_400)
    tmp.save(used=["open"])
    tmp.ran_here()
    for name in ("job/closed", "other/result", "other.lock", "cleaned"):
        (tmp.top / name).unlink()
    (tmp.top / "other").rmdir()
    others = {"other", "other/result", "other.lock"} if put_back else set()
    found = tmp.resumed(rested=True, suspended=True, put_back=put_back)
    assert found.keys() == {"job", "job/open", "job/closed", "cleaned", *others}


def test_a_suspended_job_gets_its_closed_files_back_if_tmp_was_emptied(tmp):
    tmp.write("closed", "saved")
    tmp.write(".hidden", "stays")
    tmp.save()
    tmp.ran_here()
    (tmp.top / "closed").unlink()
    assert tmp.resumed(rested=True, suspended=True) == {"closed": "saved", ".hidden": "stays"}


def test_the_image_wins_for_a_file_of_the_job_and_that_can_be_taken_back(tmp):
    tmp.write("state", "saved", age_s=200)
    tmp.save(used=["state"])
    tmp.write("state", "later")
    assert tmp.check() == "Not as the job saved it, and to be set aside: /tmp/state."
    outcome = tmp.roll_back()
    assert (tree(tmp.top), tmp.files.set_aside(tmp.top)) == ({"state": "saved"}, {"state": "later"})
    rollback.take_back(outcome)
    assert (tree(tmp.top), tmp.files.set_aside(tmp.top)) == ({"state": "later"}, {})


@pytest.mark.parametrize("where", ["the same /tmp", "a guest's checkpoint"])
def test_after_a_complete_undo_log_a_file_that_still_differs_is_another_programs_and_nothing_is_asked(tmp, where):
    tmp.write("shared/state", "saved")
    log = tmp.top.with_name(f"{records.PREFIX}-1")
    tmp.files.write(log / "0-1-0" / records.RECORDS, "")
    tmp.save()
    tmp.files.edit(undo_log=UndoLog(bytes(log), (0, 1, 0), 0))
    tmp.write("shared/state", "theirs")
    tmp.write("shared/new", "theirs")
    assert DOUBT in tmp.refusal()  # the log knows nothing of another machine's /tmp
    tmp.ran_here() if where == "the same /tmp" else tmp.options.update(from_save=False)
    assert tmp.check().endswith("/tmp/shared/state.")
    assert tmp.resumed() == {"shared": None, "shared/state": "theirs", "shared/new": "theirs"}


def test_a_file_that_the_job_left_here_earlier_gives_way_although_it_knows_it_no_more(tmp):
    tmp.write("state", "stale")
    earlier = tmp.state("state")
    tmp.save(without=["state"], earlier=earlier)
    assert tmp.resumed() == {}


@pytest.mark.parametrize(("option", "content"), [("put_back", "saved"), ("as_is", "later")])
@pytest.mark.parametrize("rested", [False, True])
def test_the_user_decides_about_a_closed_file_that_differs_from_the_image(tmp, option, content, rested):
    tmp.write("state", "saved")
    tmp.save()
    tmp.options["rested"] = rested
    tmp.write("state", "later")
    assert tmp.refusal().startswith(f"/tmp/state: {DOUBT}")
    assert tmp.resumed(**{option: True}) == {"state": content}


def test_a_new_file_beside_one_of_the_image_is_in_doubt_but_not_one_on_the_way_there(tmp):
    tmp.write("jobs/ours/part-1", "saved")
    tmp.save()
    for name in ("jobs/ours/part-2", "jobs/theirs/part-1", "other"):
        tmp.write(name, "later")
    assert tmp.refusal().startswith(f"/tmp/jobs/ours/part-2: {DOUBT}")


@pytest.mark.parametrize("put_back", [False, True])
def test_a_tree_in_which_another_program_works_is_named_and_never_put_back(tmp, put_back):
    state, lock = tmp.write("server/state", "saved"), tmp.write("server/lock", "")
    tmp.save()
    tmp.ran_here()
    state.write_text("later")
    lock.unlink()
    tmp.files.program(reads=tmp.write("server/log", ""))
    assert tmp.check() == "Changed since, and left as it is: /tmp/server/state, /tmp/server/lock."
    assert tmp.resumed(put_back=put_back) == {"server": None, "server/state": "later", "server/log": ""}


@pytest.mark.parametrize("put_back", [False, True])
def test_what_others_did_beside_a_suspended_job_stays_and_nothing_is_asked(tmp, put_back):
    for name in ("ours", "status", "cache/index"):
        tmp.write(name, "saved")
    tmp.save()
    tmp.ran_here()
    tmp.write("status", "later")
    tmp.write("cache/index", "unpacked", age_s=500)
    tmp.write("cache/new", "unpacked", age_s=500)
    theirs = tree(tmp.top)
    assert tmp.check(rested=True) == "Changed since, and left as it is: /tmp/cache/index, /tmp/cache/new, /tmp/status."
    assert tmp.resumed(rested=True, put_back=put_back) == theirs


def test_the_user_decides_if_others_rewrote_a_file_that_a_suspended_job_is_on_record_for(tmp):
    tmp.write("state", "saved")
    tmp.save(made=["state"])
    tmp.ran_here()
    tmp.write("state", "later")
    assert tmp.refusal(rested=True).startswith(f"/tmp/state: {DOUBT}")


@pytest.mark.parametrize("rested", [False, True])
def test_another_programs_file_that_only_an_earlier_save_took_along_stays(tmp, rested):
    tmp.write("theirs", "text")
    tmp.save(without=["theirs"], earlier=tmp.state("theirs"))
    tmp.ran_here()
    assert tmp.resumed(rested=rested, at_ns=tmp.files.at_ns + SECOND) == {"theirs": "text"}


def before(monkeypatch, owner, name, act):
    """Have another program act just before each call of a function."""
    real = getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *given: (act(), real(*given))[1])


def test_a_deleted_file_that_another_program_makes_again_during_the_resume_stays(tmp, monkeypatch):
    path = tmp.write("status", "saved")
    tmp.save()
    tmp.ran_here()
    path.unlink()
    before(monkeypatch, steps, "carry_out", lambda: path.write_text("theirs"))
    assert tmp.resumed(rested=True) == {"status": "theirs"}


def test_a_file_that_goes_before_it_is_set_aside_does_not_fail_the_resume(tmp, monkeypatch):
    tmp.private_directory("job")
    tmp.save(made=["job"])
    before(monkeypatch, steps, "carry_out", tmp.write("job/new", "later").unlink)
    assert tmp.resumed() == {"job": None}


@pytest.mark.parametrize("is_the_jobs", [False, True])
def test_a_directory_that_goes_while_it_is_filled_fails_the_resume_only_if_it_is_the_jobs(
    tmp, monkeypatch, is_the_jobs
):
    path = tmp.write("build/part", "saved")
    tmp.save(made=["build/part"] if is_the_jobs else None)
    tmp.ran_here()
    path.unlink()
    before(monkeypatch, Maker, "make", path.parent.rmdir)
    if is_the_jobs:
        with pytest.raises(OSError, match="cannot be placed"):
            tmp.roll_back(rested=True)
    else:
        assert "Changed during the resume" in tmp.roll_back(rested=True).notes[-1]
    assert tree(tmp.top) == {}


def test_a_full_disk_fails_the_resume_whoever_the_file_belongs_to(tmp, monkeypatch):
    def fail():
        raise OSError(errno.ENOSPC, "No space left on device")

    path = tmp.write("state", "saved")
    tmp.save()
    tmp.ran_here()
    path.unlink()
    before(monkeypatch, Maker, "make", fail)
    with pytest.raises(OSError, match="No space left"):
        tmp.roll_back(rested=True)


def test_a_private_directory_that_the_job_is_not_on_record_for_is_in_doubt(tmp):
    tmp.private_directory("job")
    tmp.write("job/state", "saved")
    tmp.save()
    tmp.write("job/state", "later")
    assert tmp.refusal().startswith(f"/tmp/job/state: {DOUBT}")


def test_a_private_directory_of_the_job_becomes_exactly_as_it_was(tmp):
    tmp.private_directory("job")
    tmp.write("job/state", "saved")
    tmp.save(used=["job"], cwd=tmp.top / "job")
    tmp.write("job/state", "later")
    tmp.write("job/new/file", "later")
    assert tmp.resumed() == {"job": None, "job/state": "saved"}


def test_a_file_that_another_program_uses_keeps_itself_and_its_directory(tmp):
    tmp.private_directory("job")
    tmp.save(made=["job"])
    tmp.write("job/new/ours", "later")
    tmp.files.program(reads=tmp.write("job/new/theirs", "later"))
    assert tmp.resumed() == {"job": None, "job/new": None, "job/new/theirs": "later"}


def test_another_programs_version_of_a_file_that_the_job_had_open_is_refused(tmp):
    tmp.write("state", "saved")
    tmp.save(used=["state"])
    tmp.files.program(reads=tmp.write("state", "later"))
    assert tmp.refusal().startswith("Another program uses /tmp/state, which is not the file that the job had open.")


def test_a_file_that_cannot_be_removed_fails_the_restart_and_changes_nothing(tmp, monkeypatch):
    def unless_mounted(real):
        def call(name, *more, **where):
            if name == "mounted":
                raise OSError(errno.EBUSY, "Device or resource busy")
            real(name, *more, **where)

        return call

    tmp.private_directory("job")
    tmp.save(made=["job"])
    for name in ("mounted", "new"):
        tmp.write(f"job/{name}", "later")
    with monkeypatch.context() as patch:
        patch.setattr(os, "unlink", unless_mounted(os.unlink))
        patch.setattr(os, "rename", unless_mounted(os.rename))
        with pytest.raises(OSError, match=r"busy.*job/mounted"):
            tmp.roll_back()
    assert tree(tmp.top) == {"job": None, "job/mounted": "later", "job/new": "later"}


def test_a_file_that_was_there_at_the_freeze_and_was_left_out_stays(tmp):
    tmp.private_directory("job")
    tmp.write("job/theirs", "text")
    tmp.save(made=["job"], without=["job/theirs"])
    tmp.ran_here()
    assert tmp.resumed(at_ns=tmp.files.at_ns + SECOND) == {"job": None, "job/theirs": "text"}


def test_a_name_at_the_top_that_is_older_than_the_job_stays(tmp):
    tmp.write("part-7", "theirs")
    tmp.save(without=["part-7"])
    assert tmp.resumed(began_ns=tmp.files.at_ns + SECOND) == {"part-7": "theirs"}


def test_what_others_added_while_the_job_was_saved_stays_and_is_named(tmp):
    tmp.private_directory("job")
    tmp.write("job/list", "one")
    tmp.write("job/state", "saved")
    tmp.save(made=["job"])
    tmp.ran_here()
    tmp.write("job/list", "one two")
    tmp.write("job/new", "theirs")
    tmp.write("job/state", "rewritten")
    assert tmp.check(rested=True).endswith("Changed since, and left as it is: /tmp/job/list, /tmp/job/new.")
    assert tmp.resumed(rested=True) == {"job": None, "job/list": "one two", "job/new": "theirs", "job/state": "saved"}


def test_a_directory_in_the_place_of_a_file_has_not_only_grown(tmp):
    tmp.private_directory("job")
    path = tmp.write("job/state", "")
    tmp.save(made=["job"])
    tmp.ran_here()
    path.unlink()
    path.mkdir()
    assert tmp.resumed(rested=True) == {"job": None, "job/state": ""}


def test_a_known_file_near_the_working_directory_is_in_doubt_as_it_would_be_elsewhere(tmp):
    tmp.write("shared/state", "saved")
    (tmp.top / "shared").chmod(0o755)
    tmp.save(cwd=tmp.top / "shared")
    tmp.ran_here()
    tmp.write("shared/state", "later")
    assert tmp.check(as_is=True) == "Changed since, and left as it is: /tmp/shared/state."


def test_an_open_log_keeps_its_inode_where_the_job_ran(tmp):
    path = tmp.write("log", "one")
    tmp.save(used=["log"], appends=path)
    tmp.ran_here()
    tmp.files.append(path, " two")
    assert tmp.check() == ""
    with open(path) as reader:
        tmp.roll_back()
        assert reader.read() == "one"


def test_a_private_tmp_is_left_to_the_pod(tmp):
    tmp.write("state", "saved")
    tmp.save(used=["state"])
    tmp.write("state", "the node's")
    assert tmp.resumed(private=(str(tmp.top),)) == {"state": "the node's"}
    with open(tmp.files.images / image.FILE, "rb") as file:
        assert [entry.path for entry in image.read(file.fileno())[0]] == [str(tmp.top / "state")]


@as_root
def test_a_name_that_another_user_has_taken_is_refused_and_can_be_accepted_only_if_the_job_may_not_need_it(tmp):
    known, unknown, left = (tmp.write(name, "saved") for name in ("known", "unknown", "left"))
    tmp.save(made=["known", "left"], without=["left"], earlier=tmp.state("left"))
    os.chown(left, STRANGER, -1)
    assert tmp.check() == ""
    os.chown(unknown, STRANGER, -1)
    assert tmp.refusal().endswith("if the job does not use it: omview restore JOB --as-is")
    assert tmp.check(as_is=True) == ""
    os.chown(known, STRANGER, -1)
    assert tmp.refusal(as_is=True).startswith("/tmp/known belongs to another user than at the checkpoint.")


def test_a_damaged_list_refuses_the_image(tmp):
    tmp.save()
    (tmp.files.images / image.FILE).write_bytes(b"damaged")
    with pytest.raises(ImageRefused, match="files in /tmp is damaged"):
        tmp.check()
