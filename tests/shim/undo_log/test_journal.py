"""A segment on the disk, and what it knows of other writers."""

import os
import struct

import pytest

from omcore.protocol import frames
from omcore.shim.undo_log import other_writers, records


def kinds(log):
    return [record.kind for record in records.read(log.directory, log.segment)[1:]]


def stored(fields):
    return struct.pack("<I", len(data := frames.pack(fields))) + data


@pytest.mark.parametrize(
    ("tail", "last"),
    [
        (stored(["made", "/a", "", "", 0, 0, 0, "a later field"]), records.MADE),
        (stored(["made", "/a", "", "", "0", 0, 0]), records.GAP),
        (stored(["made", "/a"]), records.GAP),
        (stored(["made", "/a", "", "", 0, 0, 0])[:-1], records.GAP),
    ],
)
def test_a_damaged_record_is_a_gap(log, tail, last):
    with open(f"{log.directory}/0-1-0/{records.RECORDS}", "ab") as file:
        file.write(tail)
    assert kinds(log) == [last]


def test_another_file_system_gets_a_store_of_its_own(log, tmp_path):
    (tmp_path / "disk").mkdir(0o700)
    assert log.store_of(f"{tmp_path}/disk/file") == f"{tmp_path}/disk/.omview-undo/log/0-1-0"


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can make another user's directory")
def test_a_store_that_another_user_has_made_is_not_used(log, tmp_path):
    (tmp_path / "disk").mkdir(0o700)
    (place := tmp_path / "disk/.omview-undo/log").mkdir(parents=True)
    os.chown(place, 1234, 1234)
    assert log.store_of(f"{tmp_path}/disk/file") == f"{log.directory}/0-1-0"


@pytest.fixture
def writers(log, clock):
    clock.give_to(other_writers)
    return other_writers.OtherWriters(log, [])


def rest(writers, clock, path):
    writers.after(str(path))
    clock.sleep(other_writers.BEAT_S)
    writers.tick()


def test_a_disk_learns_at_once_that_a_job_is_alive_that_has_been_busy_on_another(writers, clock, log, work, tmp_path):
    (tmp_path / "disk").mkdir(0o700)
    rest(writers, clock, work / "old")
    rest(writers, clock, tmp_path / "disk/file")
    os.utime(store := log.store_of(str(work / "old")), (1, 1))
    writers.after(str(work / "old"))
    writers.tick()
    assert os.stat(store).st_mtime > 1


@pytest.mark.parametrize(("added", "signs"), [("", [records.STIRS]), ("more", [records.STIRS, records.SHARED])])
def test_a_change_while_the_job_has_a_file_closed_is_noticed(writers, clock, log, work, added, signs):
    rest(writers, clock, work / "old")
    assert kinds(log) == [records.RESTS]
    assert writers.tick() is None
    with open(work / "old", "a") as file:
        file.write(added)
    assert [record.kind for record in writers.before(str(work / "old"))] == signs


@pytest.mark.parametrize("why", ["it is open", "it has another name"])
def test_a_file_does_not_rest_while_the_job_could_change_it_unseen(space, writers, clock, log, work, why):
    if why == "it is open":
        with open(work / "old", "a") as file:
            space.cat(stderr=file)
    else:
        os.link(work / "old", work / "second")
    rest(writers, clock, work / "old")
    assert kinds(log) == []
    assert writers.tick() is not None
