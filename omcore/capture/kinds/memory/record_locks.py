"""Carries the POSIX record locks that CRIU loses.

Where processes share an open file, as after fork(), CRIU saves the locks of the first one only.  And it loses those on
mapped files, such as LMDB's and SQLite's WAL index: it restores a lock, then opens the file once more in order to map
it.  Closing that descriptor releases all record locks that the process has on the file.
"""

from __future__ import annotations

import errno
import fcntl
import os
import struct
import time

from omcore.capture import criu_images
from omcore.capture.kinds.memory.calls_inside import Inside
from omcore.capture.tracing.agent import Agent, CallFailed
from omcore.host.linux import procfs

_KIND, _TYPE, _PID, _FD, _START, _LENGTH = range(1, 7)  # fields of file_lock_entry in CRIU's images/file-lock.proto
_POSIX = 1
_IMAGE, _MAGIC = "filelocks.img", struct.pack("<2I", 0x54564319, 0x54323616)
_FLOCK = struct.Struct("HHQQI4x")
_WAIT_S, _PAUSE_S = 5.0, 0.01  # for another process that has taken the lock in between


def range_of(first: str, last: str) -> tuple[int, int]:
    """Return the start and length of a lock, from the last two words of its line in /proc."""
    return int(first), 0 if last == "EOF" else int(last) - int(first) + 1


def packed(kind: int, start: int, length: int) -> bytes:
    """Return a `struct flock`."""
    return _FLOCK.pack(kind, os.SEEK_SET, start, length, 0)


def add_missing(images: int, pids: list[int]) -> None:
    """Add the locks that CRIU has left out of the images of these stopped processes; raises OSError or ValueError."""
    held = {}
    for pid, fd, link in procfs.descriptors(pids):
        if link.startswith("/") and b" POSIX " in (info := procfs.read(pid, f"fdinfo/{fd}")):
            lines = (value.split() for name, value in procfs.parse_rows(info) if name == "lock")
            held[pid, fd] = [words for words in lines if words[1] == "POSIX"]
    if not held:
        return
    if _IMAGE not in os.listdir(images):
        criu_images.write(images, _IMAGE, _MAGIC)
    entries = criu_images.entries(images, _IMAGE)
    for lock in map(dict, map(criu_images.fields, entries)):
        if int(lock[_KIND]) & _POSIX:
            held.pop((int(lock[_PID]), int(lock[_FD])), None)
    for (pid, fd), locks in held.items():
        for _, _, _, kind, *_, first, last in locks:
            values = _POSIX, fcntl.F_WRLCK if kind == "WRITE" else fcntl.F_RDLCK, pid, fd, *range_of(first, last)
            entries.append(criu_images.message(enumerate(values, _KIND)))
    if held:
        criu_images.write_entries(images, _IMAGE, entries)


def take_again(images: int, pids: list[int]) -> None:
    """Give restored processes the locks that they lack; raises OSError, SeizeError, KeyError or ValueError."""
    try:
        saved = [dict(entry) for entry in criu_images.messages(images, _IMAGE)]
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
            for fd, kind, start, length in criu_images.rows(locks, 4):
                _take(agent, fd, packed(kind, start, length), until)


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
