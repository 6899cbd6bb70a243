"""Keeps the order between a worker's messages and its files on network file systems.

On one machine, whoever gets a message sees all that its sender has written before.  Between two clients of NFS that
needs help, which any user can give with stat(): the writer's node then sends what it has kept back, and with
`_FORCE_SYNC` the reader's node asks the server.

The tracer (`shim/trapped/network_paths.py`) notes on a socket which paths the worker changes or opens.  The deputy
makes calls that cannot block in their order, so a stat() of each changed path is put in front of the worker's next
call.  Two flags in a page that both share spare a task without files every further system call.
"""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Callable, Iterable
from mmap import mmap

from omcore.capture import pod_processes
from omcore.capture.nfs.network_mounts import CurrentMounts
from omcore.forwarding.call_connection import HERE, OUT, CallConnection, DeputyCall
from omcore.host.linux import procfs, syscalls

CHANGED, READ = b"c", b"r"
"""A note is one of these, a path and a NUL."""
NOTED, HEARD = 0, 1
"""The flags: the tracer has written notes; the server has got something from the job.  Each reader clears its own."""
MOST_FOLLOWED = 8
"""Each file that is open for reading costs two round trips for each message, so only the last opened are followed."""
_MOST_NOTED = 1000
_NO_FOLLOW, _FORCE_SYNC = 0x100, 0x2000
_TICK_S = 0.02  # two writes within this time may leave the same timestamp
_MESSAGES = {DeputyCall(name).number for name in ("read", "sem_wait", "sem_trywait")}


def open_files(writing: bool) -> set[str]:
    """Return the paths that the worker has open for writing, or for reading."""
    found, access = set(), stat.S_IWUSR if writing else stat.S_IRUSR
    for pid, fd, link in procfs.descriptors(pod_processes.pids()):
        try:
            if link.startswith("/") and os.lstat(f"/proc/{pid}/fd/{fd}").st_mode & access:
                found.add(link)
        except OSError:
            continue  # it has just been closed
    return found


class _Stat(DeputyCall):
    """A stat() for its effect on the cache of the job's node.  Neither it nor its answer is a message."""

    def __init__(self, path: str, flags: int = 0) -> None:
        super().__init__("fstatat", HERE, os.fsencode(path), OUT, _NO_FOLLOW | flags)


class _Written:
    """A file that the worker has open for writing.  Its write() calls are not trapped."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._version: tuple[int, ...] = ()
        self._certain_at = 0.0
        self._certain = False

    def may_have_changed(self) -> bool:
        """Send what this node has kept back, and return whether the file may differ from that of the last call."""
        now = time.monotonic()
        try:
            found = os.lstat(self._path)
            version: tuple[int, ...] = found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns
        except OSError:
            version = (0,)
        if version != self._version:
            self._version, self._certain_at, self._certain = version, time.monotonic() + _TICK_S, False
        was_certain, self._certain = self._certain, now >= self._certain_at
        return not was_certain


class NetworkFiles:
    """The server's side.  `fd` is its end of the socket."""

    def __init__(self, fd: int, flags: mmap, line: CallConnection) -> None:
        os.set_blocking(fd, False)
        self.fd, self._flags, self._line = fd, flags, line
        self._mounts = CurrentMounts()
        self._unread = b""
        self._changed: set[str] = set()
        self._written: dict[str, _Written] = {}
        self._read: dict[str, None] = {}  # it may still have these open
        self._last: DeputyCall | None = None  # of the stat() calls in progress
        self._awaiting: list[Callable[[], None]] = []

    @property
    def shared(self) -> bool:
        """Whether the job's node has seen all that `share` has found."""
        return self._last is None

    def hear(self) -> None:
        """Read the tracer's notes, and keep their number within bounds."""
        self._read_notes()
        if len(self._changed) > _MOST_NOTED:
            self.share()
        if len(self._read) > _MOST_NOTED:
            self._forget_closed()

    def _take_notes(self) -> None:
        if self._flags[NOTED]:
            self._flags[NOTED] = 0
            self._read_notes()

    def _read_notes(self) -> None:
        try:
            while data := os.read(self.fd, 1 << 16):
                *notes, self._unread = (self._unread + data).split(b"\0")
                for note in notes:
                    if note[:1] == CHANGED:
                        self._changed.add(os.fsdecode(note[1:]))
                    else:
                        self._read.pop(path := os.fsdecode(note[1:]), None)
                        self._read[path] = None
        except BlockingIOError, ConnectionError:
            return

    # -- from the worker to its job

    def asking(self, call: DeputyCall) -> None:
        """Put the worker's changes in front of a call."""
        if (self._flags[NOTED] or self._changed or self._written) and not isinstance(call, _Stat):
            self.share()

    def share(self) -> None:
        """Have the job's node look again at what the worker has changed, before any later call takes effect."""
        self._take_notes()
        if self._line.paused or not (self._changed or self._written):
            return
        named, self._changed = self._changed, set()
        written = {path for path, file in self._written.items() if file.may_have_changed()}
        if not (named or written):
            return
        before = self._written
        still_open = [path for path in open_files(writing=True) if self._mounts.now().kind_at(path)]
        self._written = {path: before.get(path) or _Written(path) for path in still_open}
        # The look at a file must come after its writes, and also after its close.
        written |= {path for path, file in (before | self._written).items() if file.may_have_changed()}
        for path in sorted(named | written | set(map(os.path.dirname, named))):
            self._last = call = _Stat(path, _FORCE_SYNC)
            self._line.ask(call, self._when_seen(call))

    def _when_seen(self, call: DeputyCall) -> Callable[[int, bytes], None]:
        def seen(*_: object) -> None:
            if call is self._last:
                self._last = None
                while self._awaiting:
                    self._awaiting.pop(0)()

        return seen

    def when_shared(self, then: Callable[[int], None]) -> None:
        """Share the changes, and then tell how many files the worker has open for writing."""
        self.share()
        if self.shared:
            then(len(self._written))
        else:
            self._awaiting.append(lambda: then(len(self._written)))

    # -- from the job to the worker

    def holds_back(self, call: DeputyCall, result: int, back: bytes) -> bool:
        """Note an answer.  If the worker must first see more of the files that it has open, deliver it after that."""
        if isinstance(call, _Stat):
            return False
        self._flags[HEARD] = 1
        self._take_notes()
        if not self._read or result < 0 or call.number not in _MESSAGES:
            return False
        self._forget_closed()
        self.fetch(list(self._read)[-MOST_FOLLOWED:], lambda: call.then(result, back))
        return True

    def _forget_closed(self) -> None:
        still_open = open_files(writing=False)
        self._read = {path: None for path in self._read if path in still_open}

    def fetch(self, paths: Iterable[str], then: Callable[[], None]) -> None:
        """Have the job's node send what it has kept back of these files, and look at them again here."""
        if not (waiting := set(paths)):
            then()

        def sent(path: str) -> Callable[[int, bytes], None]:
            def look_again(*_: object) -> None:
                syscalls.revalidate(path, follow=False)
                waiting.remove(path)
                if not waiting:
                    then()

            return look_again

        for path in tuple(waiting):
            self._line.ask(_Stat(path), sent(path))
