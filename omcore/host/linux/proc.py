"""The /proc readers that all sensors share, written to make as few system calls as possible.

A process may vanish between any two calls: then readers return None or an empty list, never an error.
`procfs.py` is the general parser.  The readers here are the fast paths for scanning all processes every second.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterable
from functools import lru_cache

import msgspec

from omcore.common.text import USER_LIMIT, clean
from omcore.host.linux.procfs import Stat, parse_stat, read_file
from omcore.host.linux.user_name import user_name

TICKS_PER_S: int = os.sysconf("SC_CLK_TCK")
PAGE_BYTES: int = os.sysconf("SC_PAGE_SIZE")
CROWD_GROUP = "omview-jobs"

_CPUCLOCK_SCHED = 2  # clock_getcpuclockid(3): all threads together
_MOST_TASKS_OF_A_TREE = 4096  # a fork bomb must not stall the engine


class IoCounters(msgspec.Struct, frozen=True):
    """What a process has read and written, on descriptors of any kind."""

    read_bytes: int
    written_bytes: int
    calls: int
    write_calls: int = 0
    disk_read_bytes: int = 0  # what was not in the page cache
    disk_written_bytes: int = 0  # in whole pages

    @property
    def totals(self) -> tuple[int, int]:
        """The calls and the bytes of both directions."""
        return self.calls, self.read_bytes + self.written_bytes


def read_bytes(path: str, size: int = 8192) -> bytes | None:
    """Return the first `size` bytes of a file of /proc; None when it is gone or may not be read."""
    try:
        return read_file(path, size)
    except OSError:
        return None


def stat(pid: int) -> Stat | None:
    """Read /proc/PID/stat; return None if there is no such process."""
    data = read_bytes(f"/proc/{pid}/stat", 1024)
    return parse_stat(data) if data else None


def io_counters(pid: int) -> IoCounters | None:
    """Read /proc/PID/io; return None if the process is gone or belongs to another user."""
    words = (read_bytes(f"/proc/{pid}/io", 256) or b"").split()
    if len(words) < 12:
        return None
    read, written, reads, writes, from_disk, to_disk = map(int, words[1:12:2])
    return IoCounters(read, written, reads + writes, writes, from_disk, to_disk)


def owner(pid: int) -> str:
    """Return the name of a process's owner, or the UID if it has no name; "" if the process is gone."""
    try:
        return _user(os.stat(f"/proc/{pid}").st_uid)
    except OSError:
        return ""


@lru_cache(1024)
def _user(uid: int) -> str:
    return clean(user_name(uid), USER_LIMIT)


def task_ids(pid: int) -> list[int]:
    """Return the threads of a process; empty when it is gone."""
    try:
        return [int(name) for name in os.listdir(f"/proc/{pid}/task")]
    except OSError:
        return []


def children(pid: int) -> list[int]:
    """Return the direct children of all threads of a process."""
    found: list[int] = []
    try:
        # Two links and one per thread: half the cost of listing the usual single thread.
        tids = [pid] if os.stat(f"/proc/{pid}/task").st_nlink == 3 else task_ids(pid)
    except OSError:
        return found
    for tid in tids:
        data = read_bytes(f"/proc/{pid}/task/{tid}/children", 65536)
        if data:
            found += map(int, data.split())
    return found


def is_file_server(pid: int) -> bool:
    """Return whether a process serves its home's files.  It may still hold those of a job that has just come home."""
    return (found := stat(pid)) is not None and found.name == "omview-files"


def tree(root: int, skip: Iterable[int] = ()) -> list[int]:
    """Return `root` and its descendants, parents first, omitting the subtrees of `skip`.

    A kernel without /proc/PID/task/TID/children shows only the root: every usual distribution has it.
    """
    seen = {root, *skip}
    order = [root]
    for pid in order:
        for child in children(pid):
            if child not in seen:
                seen.add(child)
                order.append(child)
        if len(order) >= _MOST_TASKS_OF_A_TREE:
            break
    return order


def cpu_ticks(line: str) -> tuple[int, int]:
    """Return busy and total ticks from a "cpu" line of /proc/stat.  Time stolen by the hypervisor is not busy."""
    user, nice, system, idle, iowait, irq, softirq, steal = map(int, line.split(None, 9)[1:9])
    busy = user + nice + system + irq + softirq
    return busy, busy + idle + iowait + steal


def cpu_ns(pid: int) -> int:
    """Return a process's CPU time in nanoseconds, including exited threads; -1 if the process is gone.

    Reading the process's CPU clock costs a tenth of reading its stat file, and is not rounded to 10 ms.
    """
    try:
        return time.clock_gettime_ns(~pid << 3 | _CPUCLOCK_SCHED)
    except OSError:
        return -1


def run_wait_ns(pid: int, threads: int) -> int:
    """Return the nanoseconds that all threads of a process have so far run or waited for a processor.

    Its growth per second is the number of runnable tasks, averaged exactly; time throttled by a CPU limit
    counts as waiting. 0 when the process is gone or the kernel keeps no such statistics.
    """
    if threads <= 1:
        return _run_wait(f"/proc/{pid}/schedstat")
    return sum(_run_wait(f"/proc/{pid}/task/{tid}/schedstat") for tid in task_ids(pid))


def _run_wait(path: str) -> int:
    data = read_bytes(path, 128)
    if not data:
        return 0
    run, wait, _ = data.split()
    return int(run) + int(wait)


def tty_name(number: int) -> str:
    """Return the usual name of a controlling terminal from its device number: pts/3, tty1; "" for none."""
    major, minor = (number >> 8) & 0xFFF, (number & 0xFF) | ((number >> 12) & 0xFFF00)
    if 136 <= major <= 143:
        return f"pts/{(major - 136) * 256 + minor}"
    if major == 4:
        return f"tty{minor}" if minor < 64 else f"ttyS{minor - 64}"
    return f"{major}:{minor}" if number else ""


def lock_rows() -> list[list[str]]:
    """Return the words of each line of /proc/locks; the kernel takes milliseconds to list them."""
    rows = (line.split() for line in (read_bytes("/proc/locks", 1 << 24) or b"").decode().splitlines())
    return [row for row in rows if len(row) > 7]


def control_groups(pid: int) -> bytes:
    """Return /proc/PID/cgroup, without the temporary group that `pods/control/crowd_group.py` puts jobs in."""
    return (read_bytes(f"/proc/{pid}/cgroup", 1 << 16) or b"").replace(f"/{CROWD_GROUP}\n".encode(), b"\n")
