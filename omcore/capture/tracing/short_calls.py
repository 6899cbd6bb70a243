"""Finishes the reads and writes that a stop has cut short; x86-64 only.

A blocking write() to a full pipe returns what it has written so far when its thread is stopped.  Programs that expect
no signal drop the rest (`python -u`), and `dd if=/dev/urandom` counts a short read as a whole block.  The call cannot
be restarted, because a part of it is done.  So the thread resumes in a detour (`detours.py`), which makes the
call for the rest and adds both results.
"""

from __future__ import annotations

import os
import stat
import struct

from omcore.capture.pod_processes import peek, poke
from omcore.capture.temp_files.home_search import SERVED
from omcore.capture.tracing.detours import CALL_BYTES, RESTARTS, take_room, way_back
from omcore.host.linux import procfs, ptrace
from omcore.host.linux.call_numbers import X86_64, x86_64_calls

WRITES = x86_64_calls("write", "writev", "sendto", "sendmsg")
_PEEK, _DONTWAIT, _WAITALL = 0x2, 0x40, 0x100
_ENDLESS = {os.makedev(1, minor) for minor in (5, 7, 8, 9)}  # /dev/zero, full, random, urandom
_TERMINALS = (5, *range(136, 144))  # majors of /dev/tty, /dev/ptmx and /dev/pts
_MOST_BYTES, _MOST_VECTORS = 0x7FFFF000, 1024  # of one call
_VECTOR, _MESSAGE = struct.Struct("2Q"), struct.Struct("16x2Q24x")  # struct iovec; struct msghdr with nothing else

_CALL = bytes.fromhex("0f05 4885c0 7902 31c0 48b9")  # syscall; an error counts as 0 more bytes; rcx = the bytes before
_ADD = bytes.fromhex("4801c8")  # rax += rcx

Vectors = list[tuple[int, int]]


def is_short(thread: int, number: int, arguments: list[int], done: int, pc: int, rcx: int) -> bool:
    """Return whether a stopped thread's call has moved only `done` of the bytes for which it would have waited.

    A call leaves the address behind it in rcx.  A thread that was put back before its call has another `pc`, and its
    `done` is the number of the call.
    """
    try:
        return pc == rcx and bool(_left(thread, number, arguments, done))
    except OSError, OverflowError, struct.error:
        return False


def finish(thread: int, number: int, arguments: list[int], registers: bytes) -> None:
    """Make a held thread finish its partial read or write when it resumes; raises SeizeError or OSError."""
    machine = ptrace.MACHINES["x86_64"]
    done, back = machine.get(registers, "result"), machine.get(registers, "pc")
    left = _left(thread, number, arguments, done)
    code = _CALL + done.to_bytes(8, "little") + _ADD + way_back(arguments, back)
    at = take_room(thread, len(code) + _MESSAGE.size + len(left) * _VECTOR.size)
    message_at, vectors_at = at + len(code), at + len(code) + _MESSAGE.size
    poke(thread, at, code + _MESSAGE.pack(vectors_at, len(left)) + b"".join(_VECTOR.pack(*one) for one in left))
    if number == X86_64["getrandom"]:
        rest = {"first": left[0][0], "second": left[0][1]}
    elif number == X86_64["writev"]:
        rest = {"second": vectors_at, "third": len(left)}
    elif number == X86_64["sendmsg"]:  # descriptors have gone with the first byte
        rest = {"second": message_at}
    else:
        rest = {"second": left[0][0], "third": left[0][1]}
    ptrace.set_registers(thread, machine.put(registers, pc=at + CALL_BYTES, asked=number, result=RESTARTS, **rest))


def _left(thread: int, number: int, arguments: list[int], done: int) -> Vectors:
    """Return the buffers that a call has not transferred yet; [] if it is complete or may legitimately be short."""
    if not 0 < done < _MOST_BYTES or not _waits_for_all(thread, number, arguments):
        return []
    left = []
    for start, size in _vectors(thread, number, arguments):
        if done < size:
            left.append((start + done, size - done))
        done = max(0, done - size)
    return left


def _waits_for_all(thread: int, number: int, arguments: list[int]) -> bool:
    if number not in (X86_64["read"], X86_64["recvfrom"], *WRITES):
        return number == X86_64["getrandom"]
    fd = arguments[0] & 0xFFFFFFFF
    flags = {X86_64["sendto"]: arguments[3], X86_64["recvfrom"]: arguments[3], X86_64["sendmsg"]: arguments[2]}
    file = os.stat(f"/proc/{thread}/fd/{fd}")
    device = stat.S_ISCHR(file.st_mode)
    if number == X86_64["read"]:
        return device and file.st_rdev in _ENDLESS
    mode = int(procfs.fdinfo(thread, fd)["flags"], 8)
    if mode & os.O_NONBLOCK or flags.get(number, 0) & (_DONTWAIT | _PEEK):
        return False
    if number == X86_64["recvfrom"]:
        return bool(flags[number] & _WAITALL) and _is_stream(thread, fd)
    terminal = device and os.major(file.st_rdev) in _TERMINALS
    forwarded = os.readlink(f"/proc/{thread}/fd/{fd}").startswith(SERVED)  # the pipe of a worker
    return terminal or forwarded or stat.S_ISFIFO(file.st_mode) or stat.S_ISSOCK(file.st_mode)


def _is_stream(thread: int, fd: int) -> bool:
    """Return whether a socket is a stream.  A short datagram is complete, and a retry would append the next one."""
    return os.getxattr(f"/proc/{thread}/fd/{fd}", "system.sockprotoname") in (b"TCP\0", b"TCPv6\0", b"UNIX-STREAM\0")


def _vectors(thread: int, number: int, arguments: list[int]) -> Vectors:
    if number == X86_64["getrandom"]:
        return [(arguments[0], arguments[1])]
    if number not in (X86_64["writev"], X86_64["sendmsg"]):
        return [(arguments[1], arguments[2])]
    at, count = (
        arguments[1:3] if number == X86_64["writev"] else _MESSAGE.unpack(peek(thread, arguments[1], _MESSAGE.size))
    )
    return list(_VECTOR.iter_unpack(peek(thread, at, min(count & 0xFFFFFFFF, _MOST_VECTORS) * _VECTOR.size)))
