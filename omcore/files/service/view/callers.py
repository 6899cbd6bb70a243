"""What FUSE does not tell about a request, and /proc does: the system call in which its thread waits."""

from __future__ import annotations

import contextlib
import os
import struct
from functools import partial

from omcore.files.service.view.loop import Loop
from omcore.host.linux import procfs
from omcore.host.linux.call_numbers import NATIVE
from omcore.shim.view_calls import UNTRAPPED_ADDRESSES

_OPENS = {NATIVE[name]: at for name, at in (("open", 1), ("openat", 2), ("creat", 1), ("openat2", 2)) if name in NATIVE}


async def _call_of(loop: Loop, thread: int) -> tuple[int, list[int]] | None:
    for _ in range(100):
        try:
            number, *arguments = procfs.read(thread, "syscall").split()
        except OSError, ValueError:
            break
        if arguments:
            return int(number), [int(argument, 16) for argument in arguments]
        await loop.sleep(0.002)  # it has not gone to sleep yet
    return None


async def is_opening(loop: Loop, thread: int) -> bool:
    """Return whether a thread looks a name up to open it.  If in doubt, yes."""
    if (call := await _call_of(loop, thread)) is None:
        return True
    number, arguments = call
    return number in _OPENS and (number == NATIVE["openat2"] or not arguments[_OPENS[number]] & os.O_PATH)


async def is_executing(loop: Loop, thread: int) -> bool:
    """Return whether a thread is about to start a program."""
    number, _ = await _call_of(loop, thread) or (-1, [])
    return number in (NATIVE["execve"], NATIVE["execveat"])


async def is_connecting_untrapped(loop: Loop, thread: int) -> bool:
    """Return whether a thread looks a name up for a connect() that its pod's filter lets pass."""
    number, arguments = await _call_of(loop, thread) or (-1, [])
    return number == NATIVE["connect"] and arguments[2] & 0xFFFFFFFF in UNTRAPPED_ADDRESSES


async def bytes_being_written(loop: Loop, thread: int) -> int:
    """Return the size of a thread's write() or writev(); 0 if that is unknown."""
    number, arguments = await _call_of(loop, thread) or (-1, [])
    if number == NATIVE["writev"]:
        with contextlib.suppress(OSError):  # in a thread, since that memory may be a mapping of ours
            return await loop.blocking(partial(_vector_size, thread, *arguments[1:3]))
    return arguments[2] if number in (NATIVE["write"], NATIVE["pwrite64"]) else 0


def _vector_size(thread: int, address: int, count: int) -> int:
    with open(f"/proc/{thread}/mem", "rb", buffering=0) as memory:
        vector = os.pread(memory.fileno(), 16 * count, address)
    return sum(size for (size,) in struct.iter_unpack("8xQ", vector[: len(vector) // 16 * 16]))
