"""Takes POSIX record locks on mapped files again, such as those of LMDB and of SQLite's WAL index.

CRIU restores a lock, then opens the file once more in order to map it.  Closing that descriptor releases all record
locks that the process has on the file.
"""

from __future__ import annotations

import errno
import fcntl
import os
import struct
import time

from omcore.linux import procfs
from omcore.shim import images as podimages
from omcore.shim.carried.agent import Agent, CallFailed
from omcore.shim.carried.memory.calls import Inside

_KIND, _TYPE, _PID, _FD, _START, _LENGTH = range(1, 7)  # fields of file_lock_entry in CRIU's images/file-lock.proto
_POSIX = 1
_FLOCK = struct.Struct("HHQQI4x")
_WAIT_S, _PAUSE_S = 5.0, 0.01  # for another process that has taken the lock in between


def take_again(images: int, pids: list[int]) -> None:
    """Give restored processes the locks that they lack; raises OSError, SeizeError, KeyError or ValueError."""
    try:
        saved = [dict(entry) for entry in podimages.messages(images, "filelocks.img")]
    except FileNotFoundError:
        return
    lost: dict[int, list[list[int]]] = {}
    for lock in saved:
        pid, fd = int(lock[_PID]), int(lock[_FD])
        if int(lock[_KIND]) & _POSIX and pid in pids and b" POSIX " not in procfs.read(pid, f"fdinfo/{fd}"):
            lost.setdefault(pid, []).append([fd, int(lock[_TYPE]) & 3, int(lock[_START]), int(lock[_LENGTH])])
    until = time.monotonic() + _WAIT_S
    for pid, locks in lost.items():
        with Inside(pid) as agent:
            for fd, kind, start, length in podimages.rows(locks, 4):
                _take(agent, fd, _FLOCK.pack(kind, os.SEEK_SET, start, length, 0), until)


def _take(agent: Agent, fd: int, lock: bytes, until: float) -> None:
    while True:
        try:
            agent.call("fcntl", fd, fcntl.F_SETLK, agent.argument(lock))
        except CallFailed as error:
            if error.errno not in (errno.EAGAIN, errno.EACCES):
                raise
            if time.monotonic() > until:
                raise ValueError(f"another process has locked {os.readlink(f'/proc/{agent.pid}/fd/{fd}')}") from error
            time.sleep(_PAUSE_S)
        else:
            return
