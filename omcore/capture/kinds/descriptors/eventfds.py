"""Refuses an eventfd that is a semaphore, which CRIU would restore as a plain counter.

Preflight finds those only where /proc shows them, and only among the descriptors that were open when it looked.
"""

from __future__ import annotations

from omcore.capture.open_files import borrow_each
from omcore.host.linux import procfs
from omcore.host.linux.kernel import eventfd


def refuse_semaphores(pids: list[int]) -> None:
    """Raise ValueError if one of these stopped processes holds such an eventfd."""
    found = [(pid, fd) for pid, fd, link in procfs.descriptors(pids) if link == "anon_inode:[eventfd]"]
    for (pid, fd), ours in borrow_each(found):
        if eventfd.is_semaphore(ours, procfs.fdinfo(pid, fd)):
            raise ValueError(f"process {pid} counts with an eventfd as a semaphore, which would become a plain counter")
