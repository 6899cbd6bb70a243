"""A timerfd that expires while it is read counts once."""

import os
import select
import time

from omcore.capture.kinds.descriptors import timers
from omcore.common.libc import libc
from omcore.host.linux import syscalls


def test_an_expiry_between_two_readings_is_not_still_to_come(monkeypatch):
    read = syscalls.timer

    def and_expire(fd):
        found = read(fd)
        select.select([fd], [], [])
        return found

    monkeypatch.setattr(syscalls, "timer", and_expire)
    with open(libc.timerfd_create(time.CLOCK_REALTIME, 0), "rb") as timer:
        syscalls.set_timer(timer.fileno(), 0, 100_000_000, 0)
        (found,) = timers.look([(os.getpid(), timer.fileno())], None)
    assert (found.expires_ns, found.unread) == (0, 1)
