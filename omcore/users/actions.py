"""System calls made with one user's rights, by a process that is or becomes that user.

The helper's children run this (see `helper_main.py`).  All return errno, 0 for success.
A process is named by PID and start time and held by a pidfd, so that a reused PID is never hit.
"""

from __future__ import annotations

import errno
import os
import select
from collections.abc import Callable
from signal import pidfd_send_signal

from omcore.host.linux import procfs


def hold(pid: int, start: int) -> int:
    """Return a pidfd of exactly this process (`start` 0: whoever has the PID now); raises ProcessLookupError."""
    gone = ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH))
    if not 0 < pid < 1 << 31:
        raise gone
    try:
        descriptor = os.pidfd_open(pid)
    except OSError as error:
        raise gone from error
    found = procfs.start_of(pid)
    if not found or start not in (0, found):
        os.close(descriptor)
        raise gone
    return descriptor


def signal(pid: int, start: int, signum: int, become: Callable[[], None] = lambda: None) -> int:
    """Send a signal (0 only asks if it is allowed).  `become` makes the caller that user, after finding the process."""
    try:
        descriptor = hold(pid, start)
        try:
            become()
            pidfd_send_signal(descriptor, signum)
        finally:
            os.close(descriptor)
    except OSError as error:
        return error.errno or errno.EIO
    return 0


def renice(pid: int, start: int, nice: int, become: Callable[[], None] = lambda: None) -> int:
    """Set the niceness of each thread of a process: Linux keeps one for each."""
    try:
        os.close(hold(pid, start))
        become()
        for task in os.listdir(f"/proc/{pid}/task"):
            try:
                os.setpriority(os.PRIO_PROCESS, int(task), nice)
            except ProcessLookupError:  # that thread has ended
                continue
    except OSError as error:
        return error.errno or errno.EIO
    return 0


def read(pid: int, start: int, become: Callable[[], None] = lambda: None) -> int:
    """Test if the memory of a process may be read, by opening its environment."""
    try:
        descriptor = hold(pid, start)
        try:
            become()
            os.close(os.open(f"/proc/{pid}/environ", os.O_RDONLY | os.O_CLOEXEC))
            _check_alive(descriptor)
        finally:
            os.close(descriptor)
    except OSError as error:
        return error.errno or errno.EIO
    return 0


def _check_alive(descriptor: int) -> None:
    """Raise ProcessLookupError if the process died meanwhile: the PID may belong to another one by now."""
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    if poll.poll(0):
        raise ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH))
