"""A worker's side of the switch from FUSE back to the job's original shared memory files.

It speaks to the job's shim on the socket that came with the job's temporary directories (`forwarding/places.py`):

    worker: `HERE`    job: `STOP`    worker: `READY`, `BUSY` or `UNABLE`    job: `RESUME`, or `FILES` and descriptors
"""

from __future__ import annotations

import os
import select
import sys

from omcore.capture import pod_processes
from omcore.forwarding.memory import regions
from omcore.forwarding.memory.remap import CannotRemap, HalfDone, rehearse, remap
from omcore.host.linux import syscalls
from omcore.host.linux.polling import events
from omcore.host.linux.ptrace import SeizeError

HERE, STOP, READY, BUSY, UNABLE, RESUME, FILES = (bytes([letter]) for letter in b"hsrbugf")


def say(link: int, word: bytes) -> None:
    """Send a one-byte message to another shim, ignoring errors because it may have exited."""
    try:
        os.write(link, word)
    except OSError:
        return


def hear(link: int, within_s: float | None) -> bytes:
    """Return the next one-byte message from another shim; b"" on timeout or if it has exited."""
    within_ms = None if within_s is None else max(0.0, within_s) * 1000
    try:
        return os.read(link, 1) if events(link, select.POLLIN, within_ms) else b""
    except ConnectionError:
        return b""


def is_called(link: int) -> bool:
    """Return whether the job's shim has asked this worker to stop and switch to the original shared memory."""
    last = b""
    while word := hear(link, 0):
        last = word
    return last == STOP


def take_real_files(link: int, pids: list[int]) -> bool:
    """Switch a stopped worker that owns no blocks to the original shared memory files; False if that must wait."""
    try:
        rehearse(pids)
    except CannotRemap:
        say(link, UNABLE)
        return False
    if hear(link, 0):  # it has taken too long
        return False
    say(link, READY)
    if hear(link, None) != FILES:
        return False
    files: list[int] = []
    try:
        files = syscalls.receive_fds(link, regions.MOST)
        remap(pids, {which: f"/proc/self/fd/{files[number]}" for which, number in regions.paged(pids).items()})
    except (OSError, SeizeError, IndexError, HalfDone) as error:
        print(f"its shared memory could not be replaced: {error}", file=sys.stderr, flush=True)
        pod_processes.kill_job()
    finally:
        for fd in files:
            os.close(fd)
    return True
