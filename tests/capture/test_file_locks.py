"""Which locks a move waits for, and what shows that another program has got in."""

import fcntl
import os

import pytest

from omcore.capture.file_locks import listed
from omcore.capture.file_locks.handover import Handover
from omcore.capture.file_locks.listed import FileLock
from omcore.capture.file_locks.moments import LASTING_S, LockAges
from omcore.capture.kinds.descriptors.home_locks import FLOCK, POSIX, HomeLock

SQLITE_RESERVED = 0x40000001


def lock(path="/data", style=FLOCK, kind=fcntl.F_WRLCK, pid=7, start=0, length=0):
    return FileLock.at(HomeLock(style, kind, pid, 3, start, length), str(path))


def watched(ages, locks, begin=0.0):
    """Return the answer after looks that span the time which makes a lock a lasting one."""
    return [ages.short(locks, begin + step * LASTING_S / 4) for step in range(5)][-1]


def test_a_lock_is_short_until_every_look_has_found_it_for_a_while():
    ages, held = LockAges(), lock()
    assert ages.short([held], 0.0) is held
    assert watched(ages, [held]) is None
    assert ages.short([held], 1000.0) is None
    assert ages.short([], 1001.0) is None
    assert ages.short([held], 1001.1) is held


def test_two_looks_far_apart_prove_nothing():
    ages, held = LockAges(), lock()
    assert [ages.short([held], now) for now in (0.0, 60.0)] == [held, held]


def test_a_lock_that_one_process_after_another_takes_stays_short():
    ages = LockAges()
    assert all(ages.short([lock(pid=step)], step / 2) for step in range(10))


def test_a_new_child_with_a_lasting_lock_delays_nothing():
    ages = LockAges()
    ages.arrived([lock()])
    assert ages.short([lock(), lock(pid=8)], 0.0) is None


@pytest.mark.parametrize(("path", "start"), [("/db", SQLITE_RESERVED), ("/db-shm", 120)])
def test_a_transaction_of_sqlite_never_lasts_but_its_shared_locks_pass(path, start):
    assert watched(LockAges(), [lock(path, POSIX, start=start, length=1)])
    assert LockAges().short([lock(path, POSIX, fcntl.F_RDLCK, start=start, length=1)], 0.0) is None


@pytest.fixture
def file(tmp_path):
    (path := tmp_path / "data").write_bytes(b"0123456789")
    return path


def test_others_may_write_beside_a_locked_range_but_not_into_it(file):
    part, whole = lock(file, POSIX, start=2, length=3), lock(file)
    stamps = [(one, listed.stamp_of(one)) for one in (part, whole)]
    assert [listed.has_changed(*one) for one in stamps] == [False, False]
    file.write_bytes(b"xx234xxxxxxx")
    assert [listed.has_changed(*one) for one in stamps] == [False, True]
    file.write_bytes(b"xx2x4xxxxxxx")
    assert listed.has_changed(*stamps[0])


def test_a_deleted_or_replaced_file_has_changed(file):
    held = lock(file, POSIX, start=2, length=3)
    stamp = listed.stamp_of(held)
    file.rename(file.with_name("old"))
    assert listed.has_changed(held, stamp)
    file.write_bytes(b"0123456789")
    assert listed.has_changed(held, stamp)


def test_locks_on_what_a_copy_has_to_itself_are_not_listed(file):
    with file.open() as named, open(os.memfd_create("own")) as own:
        fcntl.flock(named, fcntl.LOCK_SH), fcntl.flock(own, fcntl.LOCK_EX)
        found = [one for one in listed.held_by([os.getpid()]) if one.fd in (named.fileno(), own.fileno())]
    assert [(one.path, one.exclusive, one.writes) for one in found] == [(str(file), False, False)]


@pytest.mark.parametrize("row", [lock(pid=8), lock(style=8), lock(kind=9), lock(start=-1)])
def test_a_damaged_list_is_refused(row):
    row.stamp = "- - -"
    with pytest.raises(ValueError, match="damaged"):
        listed.read({"pids": [7], listed.ENTRY: listed.describe([row])})


@pytest.mark.parametrize(("released", "problem"), [(True, ""), (False, "another program took its lock")])
def test_a_lock_that_is_not_free_when_the_original_has_ended_was_taken(file, monkeypatch, released, problem):
    monkeypatch.setattr("omcore.capture.pod_processes.keep_clear_of", lambda _: None)
    handover = Handover({"pids": [7], listed.ENTRY: listed.describe(listed.stamped([lock(file)]))}, [])
    with file.open() as holder:
        fcntl.flock(holder, fcntl.LOCK_EX)
        handover.await_original()
        if released:
            fcntl.flock(holder, fcntl.LOCK_UN)
        handover.secure()
        handover.close()
    assert problem in handover.problem
    assert bool(handover.problem) != released
