"""Terminals: how their open files are edited in the images, and the unread bytes of those that a job has made."""

import os
import tty

import pytest

from omcore.capture import image_entries
from omcore.capture.criu_fields import TerminalInfo
from omcore.capture.kind import Changed
from omcore.capture.kinds.descriptors import inner_terminals, terminal_files
from omcore.capture.kinds.descriptors.inner_terminals import InnerTerminals
from tests.support.capturekit import encoded, tree

ALIAS = {1: 9000, 2: 5, 8: os.makedev(5, 0), 9: b"settings"}  # the tty_info_entry of /dev/tty


def opened(number, flags):
    return {1: 11, 2: number, 19: {1: number, 2: ALIAS[1], 3: flags, 4: b""}}


class Job:
    """A process, and images in which its descriptor of a terminal was opened as /dev/tty."""

    def __init__(self, images, children, keep):
        _, self.slave = keep(os.openpty())
        self.device, self.pid = os.fstat(self.slave).st_rdev, children.holding(self.slave).pid
        self.key = f"{self.device:x}:1"
        images.put("files.img", opened(3, os.O_RDWR))
        images.put("tty-info.img", ALIAS)
        images.put(f"ids-{self.pid}.img", {2: 1})
        images.put("fdinfo-1.img", {1: 3, 3: 11, 4: self.slave})


@pytest.fixture
def job(images, children, keep):
    return Job(images, children, keep)


def test_the_pods_terminal_is_opened_again_like_a_file_whatever_zombies_there_are(job, images, children):
    terminal_files.correct(images.fd, [children.holding().kill().pid, job.pid], job.key)
    assert images.paths() == {3: f"tty[{job.key}]"}
    assert images.get("fdinfo-1.img") == encoded({1: 3, 3: 1, 4: job.slave})


def test_a_terminal_that_gets_no_keys_may_only_be_written(job, images):
    with pytest.raises(ValueError, match="reads keys from /dev/tty"):
        terminal_files.correct(images.fd, [job.pid], job.key, keys_come=False)
    images.put("files.img", opened(3, os.O_WRONLY))
    terminal_files.correct(images.fd, [job.pid], job.key, keys_come=False)
    assert images.paths() == {3: f"tty[{job.key}]"}


def test_a_terminal_that_the_job_has_made_is_opened_by_its_own_name(job, images):
    index = os.minor(job.device)
    images.put("tty-info.img", ALIAS, {1: index << 1 | 1, 2: 1, 12: {1: index}, 13: 1})
    terminal_files.correct(images.fd, [job.pid], "")
    assert images.paths() == {4: os.ttyname(job.slave)}
    assert index << 1 in [info.id for info in image_entries.read(images.fd, TerminalInfo)]


def test_a_terminal_that_stays_behind_is_refused(job, images):
    with pytest.raises(ValueError, match="does not move with it"):
        terminal_files.correct(images.fd, [job.pid], "")


def test_a_terminal_that_nobody_holds_is_refused(job, images):
    with pytest.raises(ValueError, match="cannot be examined"):
        terminal_files.correct(images.fd, [], job.key)


def test_a_terminal_that_has_hung_up_becomes_the_null_device(job, images):
    images.put("tty-info.img", {1: ALIAS[1], 2: 5})
    terminal_files.replace_dead(images.fd)
    assert (images.paths(), images.get("tty-info.img")) == ({3: os.devnull}, [])


def test_the_unread_bytes_of_an_inner_terminal_are_taken_out_and_put_back(children, keep):
    master, slave = keep(os.openpty())
    tty.setraw(slave)
    os.write(master, b"typed")
    os.write(slave, b"printed\n")
    child, kind = children.holding(master, slave), InnerTerminals()
    kind.prepare_images(job := tree(child, running=False, saved={}))
    kind.save(job)
    assert job.saved["terminals"] == [[child.pid, master, b"printed\n", b"typed"]]
    kind.roll_back(job)
    assert (os.read(master, 99), os.read(slave, 99)) == (b"printed\n", b"typed")


def test_a_terminal_that_was_made_on_the_way_to_the_dump_is_a_change(children, keep):
    with pytest.raises(Changed, match="just made a terminal"):
        InnerTerminals().collect_again(tree(children.holding(*keep(os.openpty()))))


@pytest.mark.parametrize("row", [[2, 3, b""], [2, 3, "text", b""]])
def test_a_damaged_row_of_unread_bytes_is_refused(row):
    with pytest.raises(ValueError, match="damaged"):
        InnerTerminals().load(tree(saved={"terminals": [row]}))


def test_output_that_does_not_fit_is_an_error_after_the_other_terminals_were_filled(children, keep, monkeypatch):
    monkeypatch.setattr(inner_terminals, "_TRIES", 1)
    good, full = keep(os.openpty()), keep(os.openpty())
    pid, kind = children.holding(*good, *full).pid, InnerTerminals()
    kind.load(tree(saved={"terminals": [[pid, good[0], b"fits", b""], [pid, full[0], bytes(1 << 18), b""]]}))
    with pytest.raises(BlockingIOError):
        kind.before_resume(tree())
    assert os.read(good[0], 99) == b"fits"
