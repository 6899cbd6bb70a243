"""Recognises in /proc the rare things that CRIU refuses to save, or restores wrongly.

Each thing has a code; `SENTENCES` says it in words, and what helps.  The common reasons have lists of their own in
`findings.py`.
"""

from __future__ import annotations

import ctypes
import os
import re
import stat as st
from collections.abc import Container, Mapping

import msgspec

from omcore.errors import IN_A_MOMENT
from omcore.linux.proc import read_bytes

SENTENCES: dict[str, tuple[str, str]] = {
    "main_thread": (
        "{owner} has ended its main thread while others go on, which cannot be saved",
        "It can in a version whose main thread waits for the others (join) instead of ending (pthread_exit).",
    ),
    "shared_process": (
        "{owner} shares its {thing} with its parent without being a thread of it, which cannot be saved",
        "It can when that process has ended.",
    ),
    "program_in_memory": (
        "{owner} runs a program that is no file ({thing}), which cannot be saved",
        "It can when that program is started from a file.",
    ),
    "other_process": (
        "{owner} watches a process outside the job ({thing})",
        "It can when it has closed that.",
    ),
    "process_directory": (
        "{owner} uses {thing}, the directory of a process, which is not there yet when it is restored",
        "It can when it has left or closed that.",
    ),
    "thread_descriptor": (
        "{owner} watches a single thread by a descriptor, which cannot be saved",
        "It can when it has closed that.",
    ),
    "wake_timer": (
        "{owner} has a timer that wakes the machine from sleep, which cannot be saved",
        "It can when it runs without that.",
    ),
    "event_semaphore": (
        "{owner} counts with an eventfd as a semaphore, which would be another kind of eventfd after the move",
        "It can when it runs without that.",
    ),
    "packet_pipe": (
        "{owner} has a pipe that keeps packets apart (O_DIRECT), which cannot be saved",
        "It can when it runs without that.",
    ),
    "epoll_lost": (
        "{owner} still waits (epoll) for a file that it has closed and another of its processes has open",
        "It can when that process has ended.",
    ),
    "socket_name": (
        "{owner} has the name of a socket open without being connected ({thing}), which cannot be saved",
        "It can when it has closed that.",
    ),
    "newline_mapped": (
        "{owner} has a file mapped whose name holds a line break ({thing}), which cannot be saved without root",
        "Give the file another name.",
    ),
    "trap_pending": (
        "{owner} blocks the signal of a debugger (SIGTRAP) and has got it",
        "It can when it has taken that.",
    ),
    "listing": (
        "{owner} is in the middle of listing {thing}, whose names would come in another order on the next node",
        IN_A_MOMENT,
    ),
    "netlink_unread": (
        "{owner} has not read yet what the kernel told it (netlink)",
        IN_A_MOMENT,
    ),
    "netlink_groups": (
        "{owner} listens to kernel events (netlink) of a kind that cannot be saved",
        "It can when it runs without that.",
    ),
    "unix_waiting": (
        "{owner} has not accepted a connection that waits at {thing}",
        IN_A_MOMENT,
    ),
    "unix_unaccepted": (
        "{owner} has sent something over a connection that is not accepted yet ({thing})",
        IN_A_MOMENT,
    ),
    "unix_deleted": (
        "{owner} has a socket whose name was deleted ({thing}), which cannot be saved without root",
        "A job that root starts can move with it.",
    ),
    "unix_relative": (
        "{owner} made the socket {thing} in a directory that it has left, which cannot be saved without root",
        "Give it the whole path of the socket, from / on.",
    ),
    "unix_unread": (
        "{owner} has not read yet messages that say who sent them ({thing})",
        IN_A_MOMENT,
    ),
    "udp_cork": (
        "{owner} holds back a datagram that it has not finished (UDP_CORK)",
        IN_A_MOMENT,
    ),
}

TOLD_BY_FDINFO = (
    "pipe:",
    "anon_inode:[eventpoll]",
    "anon_inode:[timerfd]",
    "anon_inode:[eventfd]",
    "anon_inode:[pidfd]",
)
"""How the links of descriptors begin of which `by_descriptor` can tell."""

_TIMERS_THAT_WAKE = (b"8", b"9")  # CLOCK_REALTIME_ALARM, CLOCK_BOOTTIME_ALARM
_PIDFD_THREAD = os.O_EXCL
_PROCESS_DIRECTORY = re.compile(r"/proc/\d+")
_SIGTRAP = 1 << 4
_KCMP = {"x86_64": 312, "aarch64": 272}.get(os.uname().machine, 0)
_KCMP_VM, _KCMP_FS, _KCMP_EPOLL_TFD = 1, 3, 7
_libc = ctypes.CDLL(None, use_errno=True)


class Refused(msgspec.Struct, frozen=True):
    """One rare finding: its code, the process concerned, and a detail for the sentence."""

    code: str  # a key of `SENTENCES`
    owner: str  # "blender 31290"
    thing: str = ""


def by_descriptor(pid: int, fd: str, target: str, info: bytes, pids: Container[int]) -> tuple[str, str]:
    """Refusal code and detail for a descriptor, from its link and fdinfo; ("", "") if it can be saved.

    `pids`: the processes of the job.
    """
    if target == "anon_inode:[eventpoll]":
        return ("epoll_lost" if _waits_in_vain(fd, pid, info) else ""), ""
    fields = {name: value.strip() for name, _, value in (line.partition(b":") for line in info.splitlines())}
    flags = int(fields.get(b"flags", b"0"), 8)
    if target.startswith("pipe:"):
        return ("packet_pipe" if flags & os.O_DIRECT else ""), ""
    if target == "anon_inode:[timerfd]":
        return ("wake_timer" if fields.get(b"clockid") in _TIMERS_THAT_WAKE else ""), ""
    if target == "anon_inode:[eventfd]":
        return ("event_semaphore" if fields.get(b"eventfd-semaphore") == b"1" else ""), ""
    if flags & _PIDFD_THREAD:
        return "thread_descriptor", ""
    watched = int(fields.get(b"Pid", b"-1"))
    if watched < 0 or watched in pids:  # -1: it has ended
        return "", ""
    return "other_process", f"process {watched}" if watched else "of another pod"


def _waits_in_vain(epoll: str, pid: int, info: bytes) -> bool:
    """Whether an epoll, a descriptor of this process, watches a file that the process has not open any more."""
    for line in info.splitlines():
        words = line.replace(b":", b" ").split()
        fields = dict(zip(words[::2], words[1::2], strict=False))
        if b"tfd" not in fields or b"ino" not in fields:
            continue
        number, inode = int(fields[b"tfd"]), int(fields[b"ino"], 16)
        if _inode(pid, str(number)) != inode and not any(
            _is_watched(pid, fd, int(epoll), number) for fd in os.listdir(f"/proc/{pid}/fd") if _inode(pid, fd) == inode
        ):
            return True
    return False


def _inode(pid: int, fd: str) -> int:
    try:
        return os.stat(f"/proc/{pid}/fd/{fd}").st_ino
    except OSError:
        return 0


def _is_watched(pid: int, fd: str, epoll: int, number: int) -> bool:
    """Whether this descriptor is the very file that the epoll knows by that number."""
    slot = (ctypes.c_uint32 * 3)(epoll, number, 0)
    return not _KCMP or _libc.syscall(_KCMP, pid, pid, _KCMP_EPOLL_TFD, int(fd), ctypes.byref(slot)) == 0


def by_path(path: str, mode: int) -> str:
    """Refusal code for an open file or a working directory; "" if it can be saved."""
    if st.S_ISSOCK(mode):
        return "socket_name"
    return "process_directory" if _PROCESS_DIRECTORY.fullmatch(path) else ""


def is_queue(path: str) -> bool:
    """Whether this is a POSIX message queue, on a mount that nobody sees: it tells its state like a file."""
    try:
        with open(path, "rb") as file:
            return file.read(6) == b"QSIZE:"
    except OSError:
        return False


def by_process(pid: int, parent: int, status: Mapping[str, str]) -> list[tuple[str, str]]:
    """Refusal codes and details for a process as a whole; `parent` is 0 unless it belongs to the job."""
    found = []
    program = os.readlink(f"/proc/{pid}/exe")
    if program.startswith("/memfd:"):
        found.append(("program_in_memory", program.removeprefix("/memfd:").removesuffix(" (deleted)")))
    if any(int(status.get(name, "0"), 16) & _SIGTRAP for name in ("SigPnd", "ShdPnd")):
        found.append(("trap_pending", ""))
    if parent and _same(parent, pid, _KCMP_VM):
        if not _waits(parent):  # else it has just been started (vfork), and becomes another program now
            found.append(("shared_process", "memory"))
    elif parent and _same(parent, pid, _KCMP_FS):
        found.append(("shared_process", "working directory"))
    return found


def thread_filters(pid: int, most: int = 64) -> bool:
    """Whether one of a process's first threads, other than the main one, has a seccomp filter."""
    tasks = os.listdir(f"/proc/{pid}/task")[1:most]
    found = (read_bytes(f"/proc/{pid}/task/{task}/status") or b"" for task in tasks)
    return any(b"\nSeccomp:\t" in text and b"\nSeccomp:\t0" not in text for text in found)


def _same(one: int, other: int, what: int) -> bool:
    """Whether two processes share a kernel resource, by kcmp(); False if we may not ask."""
    return bool(_KCMP) and _libc.syscall(_KCMP, one, other, what, 0, 0) == 0


def _waits(pid: int) -> bool:
    """Whether a thread of the process sleeps uninterruptibly, as during a vfork."""
    tasks = os.listdir(f"/proc/{pid}/task")
    states = ((read_bytes(f"/proc/{pid}/task/{task}/stat", 1024) or b"").rpartition(b") ")[2][:1] for task in tasks)
    return b"D" in states
