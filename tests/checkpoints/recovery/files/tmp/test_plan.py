"""Which of a node's temporary files give way to those in a job's image."""

import errno
import os
import shutil

import pytest

from omcore.capture.temp_files import image
from omcore.capture.temp_files.home_search import TempFile
from omcore.checkpoints.recovery.files import rollback
from omcore.checkpoints.recovery.files.tmp import names
from omcore.errors import ImageRefused
from tests.checkpoints.recovery.files.kit import SECOND, STRANGER, as_root, tree

DOUBT = "not as the job saved it, and another program may have written there."


class Tmp:
    """A job that is saved with its files in /tmp.  Names are relative to that."""

    def __init__(self, files):
        self.files, self.top = files, files.tmp
        self.options = {"same_node": False, "began_ns": files.began_ns - 100 * SECOND}

    def write(self, name, text, age_s=0):
        path = self.files.write(self.top / name, text)
        os.utime(path, ns=(0, path.stat().st_mtime_ns - age_s * SECOND))
        return path

    def private_directory(self, name):
        (self.top / name).mkdir(0o700)

    def save(self, knows=(), words=(), used=(), without=(), earlier=None, **job):
        """`knows`: the paths in its memory, beside other `words`.  `without`: what the image leaves out."""
        self.files.checkpoint(**job)
        memory = "\0".join((*(f"{self.top}/{name}" for name in knows), *words, ""))
        (self.files.images / "pages-1.img").write_text(memory)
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
def tmp(files, monkeypatch):
    """The search of a job's memory is for the real /tmp, so it is given the test's in place of that."""
    real = names._texts

    def texts(sources):
        plain = files.images / "memory"
        plain.write_bytes(b"".join(one.read_bytes() for one in sources).replace(os.fsencode(files.tmp), b"/tmp"))
        return {str(files.tmp) + text.removeprefix("/tmp") for text in real([plain])}

    monkeypatch.setattr(names, "_texts", texts)
    return Tmp(files)


def test_an_emptied_tmp_gets_the_files_of_the_image_and_nothing_is_set_aside(tmp):
    tmp.write("job/state", "saved")
    tmp.save()
    shutil.rmtree(tmp.top / "job")
    assert tmp.resumed() == {"job": None, "job/state": "saved"}
    assert not tmp.files.aside.exists()


def test_a_file_that_was_deleted_on_purpose_comes_back_only_if_the_job_knows_it(tmp):
    paths = [tmp.write(name, "saved") for name in ("known", "named", "foreign")]
    tmp.save(knows=["known"], words=["named"])
    tmp.ran_here()
    for path in paths:
        path.unlink()
    assert tmp.resumed() == {"known": "saved", "named": "saved"}


@pytest.mark.parametrize("sign", [{"used": ["state"]}, {"knows": ["state"]}])
def test_the_image_wins_for_a_file_of_the_job_and_that_can_be_taken_back(tmp, sign):
    tmp.write("state", "saved", age_s=200 * ("used" in sign))
    tmp.save(**sign)
    tmp.write("state", "later")
    assert tmp.check() == "Not as the job saved it, and to be set aside: /tmp/state."
    outcome = tmp.roll_back()
    assert (tree(tmp.top), tmp.files.set_aside(tmp.top)) == ({"state": "saved"}, {"state": "later"})
    rollback.take_back(outcome)
    assert (tree(tmp.top), tmp.files.set_aside(tmp.top)) == ({"state": "later"}, {})


def test_a_file_of_which_the_job_knows_nothing_stays_as_it_is(tmp):
    tmp.write("state", "saved")
    tmp.save()
    tmp.write("state", "later")
    assert (tmp.check(), tmp.resumed()) == ("", {"state": "later"})


def test_a_file_that_the_job_left_here_earlier_gives_way_although_it_knows_it_no_more(tmp):
    tmp.write("state", "stale")
    earlier = tmp.state("state")
    tmp.save(without=["state"], earlier=earlier)
    assert tmp.resumed() == {}


@pytest.mark.parametrize(("option", "content"), [("put_back", "saved"), ("as_is", "later")])
def test_the_user_decides_about_a_file_whose_name_alone_is_in_the_jobs_memory(tmp, option, content):
    tmp.write("state", "saved")
    tmp.save(words=["state"])
    tmp.write("state", "later")
    assert tmp.refusal().startswith(f"/tmp/state: {DOUBT}")
    assert tmp.resumed(**{option: True}) == {"state": content}


def test_a_new_file_that_fits_a_pattern_of_the_job_is_in_doubt(tmp):
    tmp.save(knows=["part-$n"])
    tmp.write("part-7", "later")
    tmp.write("other", "later")
    assert tmp.refusal().startswith(f"/tmp/part-7: {DOUBT}")


def test_a_private_directory_of_the_job_becomes_exactly_as_it_was(tmp):
    tmp.private_directory("job")
    tmp.write("job/state", "saved")
    tmp.save(knows=["job"], cwd=tmp.top / "job")
    tmp.write("job/state", "later")
    tmp.write("job/new/file", "later")
    assert tmp.resumed() == {"job": None, "job/state": "saved"}


def test_a_file_that_another_program_uses_keeps_itself_and_its_directory(tmp):
    tmp.private_directory("job")
    tmp.save(knows=["job"])
    tmp.write("job/new/ours", "later")
    tmp.files.program(reads=tmp.write("job/new/theirs", "later"))
    assert tmp.resumed() == {"job": None, "job/new": None, "job/new/theirs": "later"}


def test_another_programs_version_of_a_file_that_the_job_had_open_is_refused(tmp):
    tmp.write("state", "saved")
    tmp.save(used=["state"])
    tmp.files.program(reads=tmp.write("state", "later"))
    assert tmp.refusal().startswith("Another program uses /tmp/state, which is not the file that the job had open.")


def test_a_file_that_cannot_be_removed_fails_the_restart_and_changes_nothing(tmp, monkeypatch):
    def unlink(name, real=os.unlink, **where):
        if name == "mounted":
            raise OSError(errno.EBUSY, "Device or resource busy")
        real(name, **where)

    tmp.private_directory("job")
    tmp.save(knows=["job"])
    for name in ("mounted", "new"):
        tmp.write(f"job/{name}", "later")
    with monkeypatch.context() as patch:
        patch.setattr(os, "unlink", unlink)
        with pytest.raises(OSError, match=r"busy.*job/mounted"):
            tmp.roll_back()
    assert tree(tmp.top) == {"job": None, "job/mounted": "later", "job/new": "later"}


def test_a_file_that_was_there_at_the_freeze_and_was_left_out_stays(tmp):
    tmp.private_directory("job")
    tmp.write("job/theirs", "text")
    tmp.save(knows=["job"], without=["job/theirs"])
    tmp.ran_here()
    assert tmp.resumed(at_ns=tmp.files.at_ns + SECOND) == {"job": None, "job/theirs": "text"}


def test_a_name_at_the_top_that_is_older_than_the_job_stays(tmp):
    tmp.write("part-7", "theirs")
    tmp.save(knows=["part-$n"], without=["part-7"])
    assert tmp.resumed(began_ns=tmp.files.at_ns + SECOND) == {"part-7": "theirs"}


def test_what_others_added_while_the_job_was_saved_stays_and_is_named(tmp):
    tmp.private_directory("job")
    tmp.write("job/list", "one")
    tmp.write("job/state", "saved")
    tmp.save(knows=["job"])
    tmp.ran_here()
    tmp.write("job/list", "one two")
    tmp.write("job/new", "theirs")
    tmp.write("job/state", "rewritten")
    assert tmp.check(rested=True).endswith("Changed since, and left as it is: /tmp/job/list, /tmp/job/new.")
    assert tmp.resumed(rested=True) == {"job": None, "job/list": "one two", "job/new": "theirs", "job/state": "saved"}


def test_a_directory_in_the_place_of_a_file_has_not_only_grown(tmp):
    tmp.private_directory("job")
    path = tmp.write("job/state", "")
    tmp.save(knows=["job"])
    tmp.ran_here()
    path.unlink()
    path.mkdir()
    assert tmp.resumed(rested=True) == {"job": None, "job/state": ""}


def test_a_known_file_near_the_working_directory_is_in_doubt_as_it_would_be_elsewhere(tmp):
    tmp.write("shared/state", "saved")
    (tmp.top / "shared").chmod(0o755)
    tmp.save(knows=["shared/state"], cwd=tmp.top / "shared")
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
def test_a_name_that_another_user_has_taken_is_refused_only_if_the_job_needs_it(tmp):
    paths = [tmp.write(name, "saved") for name in ("known", "unknown", "left")]
    tmp.save(knows=["known", "left"], without=["left"], earlier=tmp.state("left"))
    for path in paths[1:]:
        os.chown(path, STRANGER, -1)
    assert tmp.check() == ""
    os.chown(paths[0], STRANGER, -1)
    assert tmp.refusal().startswith("/tmp/known belongs to another user than at the checkpoint.")


def test_a_damaged_list_refuses_the_image(tmp):
    tmp.save()
    (tmp.files.images / image.FILE).write_bytes(b"damaged")
    with pytest.raises(ImageRefused, match="files in /tmp is damaged"):
        tmp.check()


@pytest.mark.parametrize(
    ("memory", "path", "known"),
    [
        (b"cat /tmp/a/b.txt|sort", "/tmp/a/b.txt", True),
        (b"/var/tmp/state\0", "/var/tmp/state", True),
        (b"/var/tmp/state\0", "/tmp/state", False),
        (b"/dev/shm/part-%d\0", "/dev/shm/part-7", True),
        (b"/tmp/p$n\0", "/tmp/part-7", False),
        (b"state\0", "/tmp/state", False),
    ],
)
def test_whole_paths_and_patterns_are_found_in_a_jobs_memory(tmp_path, memory, path, known):
    (pages := tmp_path / "pages-1.img").write_bytes(bytes((1 << 20) - 7) + memory)  # across the end of a chunk
    assert names.Names([pages], ()).may_make(path) == known
