"""The table in which `srun` lists the running steps of its job, for other steps and for the shim.

The first line has counters.  Each further line is a step, and begins with the PIDs of its tasks, joined by commas.
Locks would serve as well, but a job that holds one cannot be suspended.
"""

from __future__ import annotations

import os

TABLE = "/run/batch-steps"
LONGEST = 4 << 20


def task_pids() -> set[int] | None:
    """Return the PIDs of all tasks that are listed; None in a job without a table, which has no script."""
    try:
        fd = os.open(TABLE, os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW | os.O_CLOEXEC)
    except OSError:
        return None
    try:
        lines = os.read(fd, LONGEST).split(b"\n")[1:]
    except OSError:
        return set()
    finally:
        os.close(fd)
    words = (word for line in lines for word in line.partition(b" ")[0].split(b","))
    return {int(word) for word in words if word.isdigit() and len(word) < 10}
