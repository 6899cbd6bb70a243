"""A power failure loses the records that were not synced, though the job's files may all have reached the disk."""

import contextlib
import os
import shutil
import types

import pytest

from omcore.errors import Refused
from omcore.pods.control.pod import UndoLog
from omcore.shim.trapped import file_calls
from omcore.shim.trapped.file_calls import FileCall
from omcore.shim.undo_log import bursts, records
from omcore.shim.undo_log.changes import Changes
from omcore.shim.undo_log.segment_writer import SegmentWriter
from tests.checkpoints.recovery.files.kit import tree

SEGMENT = (0, 1, 0)
AMID = "The job was lost amid making files, and it or another program has made"
SCRIPT = (
    "mkdir new; touch new/a; touch new/b; mkdir new/sub; touch new/sub/c; touch beside; touch new/d; mv old new/old; "
    "touch new/e; mv new first; mkdir new; mkdir new/sub; touch new/sub/c; rm data; mkdir other; touch other/f"
).split("; ")


class Job:
    """Changes files, and records that as its shim does."""

    def __init__(self, files, journal, monkeypatch):
        self.files, self.journal, self.now, self.synced = files, journal, 1.0, []
        self.changes, self.bursts = Changes(journal), bursts.Bursts(journal)
        monkeypatch.setattr(os, "fdatasync", lambda fd: self.synced.append(os.fstat(fd).st_size))
        monkeypatch.setattr(bursts, "time", types.SimpleNamespace(monotonic=lambda: self.now))

    def run(self, line, after_s=0.0):
        self.now += after_s
        self.bursts.tick()
        verb, *names = line.split()
        paths = [str(self.files.work / name) for name in names]
        call = FileCall({"mv": file_calls.RENAMES, "rm": file_calls.REMOVES}.get(verb, file_calls.MAKES), *paths)
        made = self.changes.before(call)
        self.bursts.add(made, self.changes.tree_of(made))
        {"mkdir": os.mkdir, "touch": os.mknod, "mv": os.rename, "rm": os.unlink}[verb](*paths)
        self.changes.after(call, made)

    def fill(self, count, after_s=0.0):
        self.run("mkdir new")
        for number in range(count):
            self.run(f"touch new/{number}", after_s)

    def lose_power(self):
        os.truncate(f"{self.journal.directory}/{records.name_of(SEGMENT)}/{records.RECORDS}", self.synced[-1])


@pytest.fixture
def job(files, monkeypatch):
    files.write("data", "old")
    files.write("old/inner", "inner")
    files.checkpoint(temporary=())
    directory = str(files.work.with_name(f"{records.PREFIX}-1"))
    files.edit(undo_log=UndoLog(os.fsencode(directory), SEGMENT, 0))
    monkeypatch.setattr("omcore.shim.undo_log.segment_writer.tops_of", lambda _: [])
    monkeypatch.setattr(bursts, "LEAST_CHANGES", 2)
    with contextlib.closing(SegmentWriter(directory, SEGMENT, "", room=0)) as journal:
        made = Job(files, journal, monkeypatch)
        made.before = tree(files.work)
        yield made


@pytest.mark.parametrize("calls", range(1, len(SCRIPT) + 1))
def test_after_any_call_the_restart_is_exact_or_asks_and_is_exact_then(files, job, calls):
    for line in SCRIPT[:calls]:
        job.run(line)
    job.lose_power()
    try:
        files.roll_back()
    except Refused as refused:
        assert refused.text.startswith(AMID)  # noqa: PT017  # it need not ask
        files.roll_back(put_back=True)
    assert tree(files.work) == job.before


def test_a_burst_waits_for_the_disk_only_as_it_begins(job):
    job.fill(100)
    assert len(job.synced) == bursts.LEAST_CHANGES + 1


def test_what_may_be_a_neighbours_is_named_and_stays_if_the_user_says_so(files, job):
    job.fill(2)
    files.write("new/theirs", "text")
    job.lose_power()
    assert files.refusal().startswith(f"{AMID} new/theirs since the checkpoint. To set these aside")
    files.roll_back(as_is=True)
    assert tree(files.work) == job.before | {"new": None, "new/theirs": "text"}


@pytest.mark.parametrize("why", ["it is slow", "it has paused", "only the job has died"])
def test_nothing_is_asked_if_no_record_can_be_lost(files, job, why):
    job.fill(5, after_s=2 * bursts.QUICK_S * (why == "it is slow"))
    if why == "it has paused":
        job.now += 2 * bursts.PAUSE_S
        assert job.bursts.tick() is None
    if why != "only the job has died":
        files.write("new/theirs", "text")
        job.lose_power()
    files.roll_back()
    assert tree(files.work).keys() - job.before.keys() <= {"new", "new/theirs"}
    assert (files.work / "new/theirs").exists() == (why != "only the job has died")


def test_a_directory_that_is_gone_leaves_nothing_to_ask(files, job):
    job.fill(5)
    job.lose_power()
    shutil.rmtree(files.work / "new")
    assert files.check() == ""
