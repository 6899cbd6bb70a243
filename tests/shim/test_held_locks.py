"""Which descriptors have the locks that a view reports."""

import fcntl
import os
import random

from omcore.files.service.ranges import with_range
from omcore.shim.held_locks import HomeDescriptor, locks_of
from omcore.shim.view_calls import HeldLock, owner_mark

OWNER, NO_END = 0xFEDCBA9876543210, 2**63 - 1


def shown(opened, flock=False, exclusive=True, handles=(1,), start=0, end=NO_END):
    held = HeldLock(10, b"/f", 7, flock, OWNER, exclusive, start, end, handles)
    return [(lock.pid, lock.fd, *lock.line.split()[1:4:2], *lock.line.split()[-2:]) for lock in locks_of(held, opened)]


def descriptor(pid, fd, handle=1, access=os.O_RDWR, owner=0):
    return HomeDescriptor(pid, fd, access, handle, owner_mark(owner))


def test_a_lock_of_an_open_file_shows_in_each_process_that_has_it():
    opened = [descriptor(10, 3, owner=OWNER), descriptor(11, 4, owner=OWNER), descriptor(10, 5, handle=2)]
    assert shown(opened) == [(10, 3, "OFDLCK", "WRITE", "0", "EOF"), (11, 4, "OFDLCK", "WRITE", "0", "EOF")]
    assert [one[:3] for one in shown(opened, flock=True)] == [(10, 3, "FLOCK"), (11, 4, "FLOCK")]


def test_a_child_does_not_get_the_lock_of_its_parent():
    assert shown([descriptor(10, 3), descriptor(11, 3)], start=2, end=5) == [(10, 3, "POSIX", "WRITE", "2", "5")]


def test_a_lock_of_a_process_goes_to_one_open_file_that_can_take_it():
    opened = [descriptor(10, 3, access=os.O_RDONLY), descriptor(10, 4, handle=2)]
    assert [one[1] for one in shown(opened, handles=(1, 2))] == [4]
    assert [one[1] for one in shown(opened, handles=(1, 2), exclusive=False)] == [3]


def test_a_lock_whose_file_is_closed_has_no_descriptor():
    assert shown([descriptor(10, 3, handle=2)], flock=True) == []


def test_ranges_split_and_merge_as_in_the_kernel():
    chance, ranges, fd = random.Random(1), [], os.memfd_create("locks")
    calls = {fcntl.F_RDLCK: fcntl.LOCK_SH, fcntl.F_WRLCK: fcntl.LOCK_EX, fcntl.F_UNLCK: fcntl.LOCK_UN}
    for _ in range(300):
        kind, start, length = chance.choice([*calls]), chance.randrange(20), chance.randrange(1, 6)
        fcntl.lockf(fd, calls[kind], length, start)
        ranges = with_range(ranges, kind, start, start + length - 1)
        with open(f"/proc/self/fdinfo/{fd}") as info:
            rows = [line.split() for line in info if line.startswith("lock")]
        real = {(fcntl.F_WRLCK if "WRITE" in row else fcntl.F_RDLCK, int(row[-2]), int(row[-1])) for row in rows}
        assert set(ranges) == real
    os.close(fd)
