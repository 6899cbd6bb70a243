"""Detects when a part or an adopted program waits for an input that it shares with others.

Most children inherit their parent's input and never read it.  A deputy that read ahead would steal the parent's lines.
So the deputy reads only when the part is blocked on its input, and no more than the part asked for.  The kernel tells
nobody of a blocked reader; we look at the system calls that the part's threads are in.
"""

from __future__ import annotations

import fcntl
import os
import select
import struct
import termios
import time

from omcore.capture import pod_processes
from omcore.host.linux import procfs
from omcore.host.linux.call_numbers import NATIVE
from omcore.protocol.frames import MAX_DATA
from omcore.shim.keyboard import POLLS, READS
from omcore.shim.stdio import Relay

_CALLS = {
    "read": ("read",),
    "other": ("readv", "splice", "tee"),  # their first argument is the descriptor, too
    "poll": ("poll", "ppoll"),
    "select": ("select", "pselect6"),
    "epoll": ("epoll_wait", "epoll_pwait", "epoll_pwait2"),
}
_KINDS = {NATIVE[name]: kind for kind, names in _CALLS.items() for name in names if name in NATIVE}
_UNTOLD = 4096  # bytes for a reader that names no size
_MOST_FDS = 1024
_FIRST_S, _MOST_S = 0.001, 0.25  # between checks; a recent reader is likely to read again soon
_MOST_SHARE = 0.02  # of a core for looking at a job that prints all the time, or has very many threads


class InputDemand:
    """Polls whether a part is blocked reading its standard input, and records for how many bytes in `Input.wanted`."""

    def __init__(self) -> None:
        self._taken = -1
        self._pause = _FIRST_S
        self._due = 0.0

    def look(self, relay: Relay) -> int | None:
        """Check for a blocked reader if due; return the milliseconds until the next check, or None."""
        entry, now = relay.input, time.monotonic()
        if not entry.shared or entry.fd < 0:
            return None
        if entry.taken != self._taken:
            self._taken, self._pause, self._due = entry.taken, _FIRST_S, now + _FIRST_S
        if now >= self._due:
            try:
                size = _waited_for(relay)
            except OSError, ValueError, termios.error:
                size = 0  # its terminal has hung up
            entry.wanted = (entry.received, size) if size else (0, 0)
            self._pause = min(2 * self._pause, _MOST_S)
            self._due = now + self._pause
        return int((self._due - now) * 1000) + 1


class KeysDemand:
    """Polls whether an adopted program is blocked reading its terminal, and records that in `Keyboard.waits`."""

    def __init__(self) -> None:
        self._seen = (-1, -1)
        self._pause = _FIRST_S
        self._due = self._not_before = 0.0
        self._asked: tuple[int, int] | None = None  # how much was typed and printed when the read was first seen

    def look(self, relay: Relay) -> int | None:
        """Check for a blocked reader if due; return the milliseconds until the next check, or None."""
        keyboard, now = relay.keyboard, time.monotonic()
        if keyboard is None or relay.pty is None or not keyboard.has_deputy:
            return None
        if (seen := (keyboard.typed, relay.streams["tty"].made)) != self._seen:  # a question may follow either
            self._seen, self._pause = seen, _FIRST_S
            self._due = max(self._not_before, min(self._due, now + _FIRST_S))
        if now >= self._due:
            began = time.thread_time()
            unread = bool(select.select([relay.pty.slave], [], [], 0)[0])
            kind, _ = ("", 0) if unread else _blocked_reader({relay.pty.path, "/dev/tty"})
            if kind in ("read", "other"):
                keyboard.waits = READS if self._has_shown_question(relay, keyboard.typed) else POLLS
            else:
                keyboard.waits, self._asked = POLLS if kind else 0, None
            self._not_before = now + (time.thread_time() - began) / _MOST_SHARE
            self._pause = min(2 * self._pause, _MOST_S)
            self._due = max(self._not_before, now + self._pause)
        return int((self._due - now) * 1000) + 1

    def _has_shown_question(self, relay: Relay, typed: int) -> bool:
        """Return whether home has all that was printed before this read, which may stop the deputy."""
        screen = relay.streams["tty"]
        if self._asked is None or self._asked[0] != typed:
            while screen.fd >= 0 and not (screen.full or screen.spills) and screen.read():
                pass
            self._asked = typed, screen.made
        return screen.base >= self._asked[1]


def _waited_for(relay: Relay) -> int:
    """Return how many bytes of input a thread of the job waits for."""
    entry = relay.input
    if entry.is_pty and relay.pty:
        fd = relay.pty.slave
        _pass_lines(fd)
        unread = bool(select.select([fd], [], [], 0)[0])
    else:
        fd = entry.fd
        unread = any(fcntl.ioctl(fd, termios.FIONREAD, bytes(4)))
    if unread or entry.queue:
        return 0
    return _blocked_reader({os.readlink(f"/proc/self/fd/{fd}"), "/dev/tty" if entry.is_pty else ""})[1]


def _blocked_reader(names: set[str]) -> tuple[str, int]:
    """Return the kind of call in which a thread of the job waits for a file with one of these names, and its size."""
    for task in pod_processes.tasks():
        for thread in procfs.threads(task.pid):
            try:
                kind, fds, size = _blocked_on(thread)
                if any(os.readlink(f"/proc/{thread}/fd/{one}") in names for one in fds):
                    return kind, min(size, MAX_DATA)
            except OSError, struct.error:
                continue  # it has gone on
    return "", 0


def _pass_lines(terminal: int) -> None:
    """Put a part's terminal in canonical mode without echo; the job's terminal has already echoed the input."""
    mode = termios.tcgetattr(terminal)
    quiet = (mode[3] | termios.ICANON) & ~(termios.ECHO | termios.ECHONL)
    if quiet != mode[3]:
        termios.tcsetattr(terminal, termios.TCSANOW, [*mode[:3], quiet, *mode[4:]])


def _blocked_on(thread: int) -> tuple[str, list[int], int]:
    """Return a thread's kind of call, the descriptors that it waits to read, and how many bytes; raises OSError."""
    words = procfs.read(thread, "syscall").split()
    kind = _KINDS.get(int(words[0])) if len(words) > 3 else None
    if kind is None or procfs.state(thread) != "S":
        return "", [], 0
    first, second, third = (int(word, 16) for word in words[1:4])
    if kind == "poll":
        rows = struct.iter_unpack("ihh", _memory(thread, first, 8 * min(second, _MOST_FDS)))
        return kind, [fd for fd, events, _ in rows if fd >= 0 and events & select.POLLIN], _UNTOLD
    if kind == "select":
        count = min(first, _MOST_FDS) if second else 0
        bits = int.from_bytes(_memory(thread, second, (count + 7) // 8), "little")
        return kind, [fd for fd in range(count) if bits >> fd & 1], _UNTOLD
    if kind == "epoll":
        entries = [value.split() for name, value in procfs.fdinfo_rows(thread, first) if name == "tfd"]
        return kind, [int(row[0]) for row in entries[:_MOST_FDS] if int(row[2], 16) & select.POLLIN], _UNTOLD
    return kind, [first], third if kind == "read" else _UNTOLD


def _memory(thread: int, address: int, size: int) -> bytes:
    return pod_processes.peek(thread, address, size) if address < 1 << 63 else b""
