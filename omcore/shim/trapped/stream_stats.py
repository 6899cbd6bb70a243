"""Answers a job's fstat() of a pipe that stands for its caller's file."""

from __future__ import annotations

import os
import stat
import struct

import msgspec

from omcore.capture import pod_processes
from omcore.host.linux.call_numbers import X86_64
from omcore.host.linux.call_trap import OpenCall

NAMES = {X86_64[name]: name for name in ("fstat", "newfstatat", "statx")}
_STATX_BASIC = 0x7FF
_LARGEST = 1 << 62


class Identity(msgspec.Struct, frozen=True):
    """What tells a file from others, and from a pipe.  With inode 0, it keeps the numbers of the pipe."""

    device: int
    inode: int
    mode: int


def of_output(path: str, inode: int) -> Identity:
    """Return how an output appears: as a regular file, and as the one at `path` if that has this inode here.

    By that, tar, grep and cat recognise their own output among their inputs.
    """
    try:
        found = os.lstat(path)
        if stat.S_ISREG(found.st_mode) and found.st_ino == inode:
            return Identity(found.st_dev, inode, found.st_mode)
    except OSError, ValueError:
        pass  # then the job cannot meet it under that name either
    return Identity(0, 0, stat.S_IFREG | 0o600)


def answer(call: OpenCall, size: int, identity: Identity | None) -> None:
    """Show the pipe with this size and, if any, this identity.  A call that has a path is left to the kernel."""
    name = NAMES[call.number]
    try:
        path = 0 if name == "fstat" else call.arguments[1] % _LARGEST
        if path and pod_processes.peek(call.pid, path, 1) != b"\0":
            return
        pipe = os.stat(f"/proc/{call.pid}/fd/{call.arguments[0] & 0xFFFFFFFF}")
        mode = identity.mode if identity else pipe.st_mode
        shown = identity if identity and identity.inode else Identity(pipe.st_dev, pipe.st_ino, mode)
        place = call.arguments[{"fstat": 1, "newfstatat": 2, "statx": 4}[name]]
        pod_processes.poke(call.pid, place % _LARGEST, (_statx if name == "statx" else _stat)(pipe, shown, size))
    except OSError:
        return  # the kernel names the error
    call.answer(0)


def _stat(pipe: os.stat_result, shown: Identity, size: int) -> bytes:
    times = (part for ns in (pipe.st_atime_ns, pipe.st_mtime_ns, pipe.st_ctime_ns) for part in divmod(ns, 10**9))
    who = (shown.device, shown.inode, pipe.st_nlink, shown.mode, pipe.st_uid, pipe.st_gid)
    return struct.pack("=3Q3I12x9q24x", *who, size, pipe.st_blksize, -(-size // 512), *times)


def _statx(pipe: os.stat_result, shown: Identity, size: int) -> bytes:
    times = (part for ns in (pipe.st_atime_ns, 0, pipe.st_ctime_ns, pipe.st_mtime_ns) for part in divmod(ns, 10**9))
    who = (_STATX_BASIC, pipe.st_blksize, pipe.st_nlink, pipe.st_uid, pipe.st_gid, shown.mode, shown.inode)
    device = (os.major(shown.device), os.minor(shown.device))
    return struct.pack("=2I8x3IH2x3Q8x8q8x2I112x", *who, size, -(-size // 512), *times, *device)
