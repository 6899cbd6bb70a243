"""Carries the state of epoll sets.  CRIU adds each entry again, which changes three kinds of entry:

    spent       a one-shot entry that has fired would report errors and hang-ups again
    quiet       an edge-triggered entry whose file is still ready would report the same edge again
    renumbered  an entry whose descriptor was duplicated and closed would be known by the number of the duplicate

No call sets the first two states, so the pod lets those entries fire and takes their events before the job resumes.
The kernel knows an entry by a descriptor's number; that is why a child of the pod does the work.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]  # `signal` would load much more into every pod
import fcntl
import os
import select
import stat
import termios
from collections.abc import Callable, Iterable

from omcore.capture import image_entries, pod_processes
from omcore.capture.criu_fields import EPOLL_SET, FileEntry
from omcore.capture.stored import FileRow, RelayEntry, Unsigned
from omcore.capture.tracing import in_child
from omcore.host.linux import epoll, kcmp, procfs, syscalls
from omcore.host.linux.epoll import EpollEntry
from omcore.host.linux.polling import events

_QUIET, _RENUMBERED = 1, 2
_ANY = select.POLLIN | select.POLLPRI | select.POLLOUT | select.POLLRDHUP
_SIGNALS, _COUNTER = "anon_inode:[signalfd]", "anon_inode:[eventfd]"
_SOL_SOCKET, _SO_TYPE, _SO_ACCEPTCONN, _SO_DOMAIN, _STREAM, _UNIX = 1, 3, 30, 39, 1, 1


class SetEntry(FileRow):
    """An entry of the epoll set at `fd`."""

    number: Unsigned  # by which the kernel knows it
    file: Unsigned  # the descriptor that has its file now
    events: Unsigned
    data: Unsigned
    kinds: Unsigned
    level: Unsigned  # the `_level` of its file


ENTRY = RelayEntry("epolls", list[SetEntry])


def find(pids: Iterable[int]) -> list[tuple[int, int]]:
    """Return the PID and descriptor of each epoll set that these processes hold, each set once."""
    found: list[tuple[int, int]] = []
    for pid, fd, target in procfs.descriptors(pids):
        if target == epoll.LINK and not any(kcmp.same_file(pid, fd, *other) for other in found):
            found.append((pid, fd))
    return found


def look(pids: list[int], images: int, running: Callable[[], Iterable[int]]) -> list[SetEntry]:
    """Return the epoll entries of stopped processes that CRIU would restore wrongly; raises OSError or ValueError.

    `running`: processes that may share a set with these, and are not stopped.
    """
    rows: list[SetEntry] = []
    for pid, fd in find(pids):
        found = epoll.entries(pid, fd)
        if any(entry.fd < 0 for entry in found):
            continue  # CRIU has found the file in another process
        quiet = _quiet(pid, fd, found, running)
        moved = [entry.fd for entry in found if entry.fd != entry.number]
        for entry in found:
            kinds = _QUIET * (entry.data in quiet)
            if any(kcmp.same_file(pid, entry.fd, pid, other) for other in moved):
                kinds |= _RENUMBERED * (_link(pid, entry.fd) != _SIGNALS)  # it would report the adder's signals
            if kinds or entry.spent:
                rows.append(
                    SetEntry(
                        pid,
                        fd,
                        number=entry.number,
                        file=entry.fd,
                        events=entry.events,
                        data=entry.data,
                        kinds=kinds,
                        level=quiet.get(entry.data, 0),
                    )
                )
    if any(row.kinds & _RENUMBERED for row in rows):
        _drop_second_entries(images)
    return rows


def _drop_second_entries(images: int) -> None:
    """Keep one entry per descriptor in the image of each epoll set, because CRIU cannot add a second."""
    with image_entries.editing(images, FileEntry) as files:
        for saved in (file.epoll_set for file in files if file.kind == EPOLL_SET):
            saved.targets = {target.fd: target for target in saved.targets}.values()


def _quiet(pid: int, fd: int, found: list[EpollEntry], running: Callable[[], Iterable[int]]) -> dict[int, int]:
    """Find the ready edge-triggered entries with no event queued; map the epoll data of each to its file's `_level`.

    Only taking the events shows which wait; they are queued again at once.  Where that would not be exact, no entry
    counts as quiet: an edge that comes twice costs a program one read, and one that is lost makes it hang.
    """
    edged = [entry for entry in found if entry.events & (epoll.EDGE | epoll.ONE_SHOT) == epoll.EDGE]
    levels = {entry.data: level for entry in edged if (level := _level(pid, entry))}
    if not levels or len({entry.data for entry in found}) < len(found):
        return {}
    if any(entry.events & epoll.EXCLUSIVE and _link(pid, entry.fd) == _SIGNALS for entry in found):
        return {}
    if any(kcmp.same_file(pid, fd, *other) for other in find(running())):
        return {}

    def waiting() -> list[int]:
        borrowed = _Set(pid, fd, {entry.number for entry in found})
        taken = epoll.take(borrowed.fd, len(found))
        borrowed.queue_again(entry for entry in found if entry.data in taken)
        return list(taken)

    taken = set(in_child.run(waiting, {entry.number for entry in found}))
    return {data: level for data, level in levels.items() if data not in taken}


def _level(pid: int, entry: EpollEntry) -> int:
    """Return a value that changes with each new event on an epoll entry's file; 0 if not ready or not measurable."""
    fd = pod_processes.borrow(pid, entry.fd)
    if fd < 0:
        return 0
    try:
        ready = events(fd, entry.events & _ANY)
        if not ready:
            return 0
        mode = os.fstat(fd).st_mode
        if stat.S_ISSOCK(mode):  # the queues of listeners and of UDP start empty on the next node
            kind, listens, family = (
                syscalls.get_option(fd, _SOL_SOCKET, option) for option in (_SO_TYPE, _SO_ACCEPTCONN, _SO_DOMAIN)
            )
            if listens or (kind != _STREAM and family != _UNIX):
                return 0
        elif not stat.S_ISFIFO(mode):
            return ready if _link(pid, entry.fd) == _COUNTER else 0  # only the job writes to it
        return ready | int.from_bytes(fcntl.ioctl(fd, termios.FIONREAD, bytes(4)), "little") << 32
    except OSError:
        return 0
    finally:
        os.close(fd)


def _link(pid: int, fd: int) -> str:
    return os.readlink(f"/proc/{pid}/fd/{fd}")


def give(rows: list[SetEntry]) -> None:
    """Restore the epoll entry states of a restored, stopped job; raises OSError."""
    if not rows:
        return
    if any(max(row.pid, row.fd, row.number, row.file) >> 31 or row.events >> 32 for row in rows):
        raise ValueError("an epoll entry in the image is out of range")
    sets: dict[tuple[int, int], list[SetEntry]] = {}
    for row in rows:
        sets.setdefault((row.pid, row.fd), []).append(row)
    numbers = {row.number for row in rows} | {entry.number for place in sets for entry in epoll.entries(*place)}

    def work() -> None:
        borrowed = [(_Set(*place, numbers), wanted) for place, wanted in sets.items()]
        for step in (_renumber, _spend, _drop_seen_edges):  # spending makes edges in other sets
            for one, wanted in borrowed:
                step(one, wanted)

    in_child.run(work, numbers)


def _renumber(borrowed: _Set, rows: list[SetEntry]) -> None:
    pid = borrowed.pid
    wanted = [EpollEntry(row.number, row.events, row.data, fd=row.file) for row in rows if row.kinds & _RENUMBERED]
    for entry in borrowed.entries() if wanted else ():
        if any(kcmp.same_file(pid, entry.fd, pid, one.fd) for one in wanted):
            borrowed.control(epoll.DELETE, entry)
    for entry in wanted:
        borrowed.control(epoll.ADD, entry)


def _spend(borrowed: _Set, rows: list[SetEntry]) -> None:
    """Fire the spent one-shot epoll entries.  One whose file cannot be made ready still reports errors and hang-ups."""
    keys = {(row.number, row.file) for row in rows if not row.events & epoll.ERROR}
    if not keys:
        return
    found = borrowed.entries()
    spent = [entry for entry in found if (entry.number, entry.fd) in keys]
    undo = []
    for entry in spent:
        undo.append(_make_ready(borrowed.pid, entry.fd, borrowed.numbers))
        borrowed.control(epoll.MODIFY, entry, _ANY)
    taken = epoll.take(borrowed.fd, len(found))
    for step in reversed(undo):
        step()
    for entry in borrowed.entries():
        if (entry.number, entry.fd) in keys and not entry.spent:
            entry.events &= ~_ANY
            borrowed.control(epoll.MODIFY, entry)
    borrowed.queue_again(entry for entry in found if entry.data in taken and (entry.number, entry.fd) not in keys)


def _make_ready(pid: int, number: int, numbers: set[int]) -> Callable[[], object]:
    """Make an empty pipe readable or a full one writable, so that epoll reports it.  Return what undoes that.

    Descriptor `number` is left alone unless it is a pipe: sockets and terminals are nearly always ready anyway.
    """
    if not _link(pid, number).startswith("pipe:"):
        return lambda: None
    end = in_child.clear_of(pod_processes.borrow(pid, number), numbers)
    try:
        if events(end, _ANY):
            return lambda: None
        if fcntl.fcntl(end, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY:
            both = in_child.clear_of(os.open(f"/proc/self/fd/{end}", os.O_RDWR | os.O_NONBLOCK), numbers)
            os.write(both, b"\0")
            return lambda: os.read(both, 1)
        size = fcntl.fcntl(end, fcntl.F_GETPIPE_SZ)
        fcntl.fcntl(end, fcntl.F_SETPIPE_SZ, 2 * size)
    except PermissionError:
        return lambda: None  # it has the largest size already
    return lambda: fcntl.fcntl(end, fcntl.F_SETPIPE_SZ, size)


def _drop_seen_edges(borrowed: _Set, rows: list[SetEntry]) -> None:
    """Consume the epoll edges that the job has already seen.  Levels are read afterwards, so a new edge is kept."""
    levels = {row.data: row.level for row in rows if row.kinds & _QUIET}
    if not levels:
        return
    found = borrowed.entries()
    taken = epoll.take(borrowed.fd, len(found))
    fired = (entry for entry in found if entry.data in taken)
    borrowed.queue_again(
        one for one in fired if one.data not in levels or levels[one.data] != _level(borrowed.pid, one)
    )


class _Set:
    """A job's epoll set, borrowed by a child of the shim that may overwrite its own descriptors in `numbers`."""

    def __init__(self, pid: int, fd: int, numbers: set[int]) -> None:
        self.pid, self._theirs, self.numbers = pid, fd, numbers
        self.fd = in_child.clear_of(pod_processes.borrow(pid, fd), numbers)
        # A signalfd's readiness depends on the caller's signals, and epoll forgets an event that is not ready for us.
        # So make all signals pending, except SIGCONT: it would discard the stop signals, and the job gets it again.
        wanted = _signal.valid_signals() - {_signal.SIGKILL, _signal.SIGSTOP, _signal.SIGCONT}
        _signal.pthread_sigmask(_signal.SIG_BLOCK, wanted)
        for number in wanted:
            os.kill(os.getpid(), number)

    def entries(self) -> list[EpollEntry]:
        return epoll.entries(self.pid, self._theirs)

    def control(self, operation: int, entry: EpollEntry, more: int = 0) -> None:
        file = pod_processes.borrow(self.pid, entry.fd)
        if file != entry.number:
            os.dup2(file, entry.number)
            os.close(file)
        try:
            epoll.control(self.fd, operation, entry.number, entry.events | more, entry.data)
        finally:
            os.close(entry.number)

    def queue_again(self, fired: Iterable[EpollEntry]) -> None:
        """Requeue the epoll events that we consumed; level-triggered events stay queued anyway."""
        for entry in fired:
            if entry.spent or not entry.events & (epoll.EDGE | epoll.ONE_SHOT):
                continue
            for operation in (epoll.DELETE, epoll.ADD) if entry.events & epoll.EXCLUSIVE else (epoll.MODIFY,):
                self.control(operation, entry)
