"""Carries the unread bytes in terminals that the job made itself, as script, tmux and expect do.

CRIU reads these bytes and writes them back through the line discipline, even after a dump that is abandoned.  Line
ends are translated twice then, input is echoed twice, an unfinished line is lost, and the header byte of packet mode
becomes data.  So the pod empties the terminals of the stopped job first, and refills them before the job resumes.
An adopted program runs until CRIU stops it, so there this happens in trapped calls of CRIU.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import select
import struct
import termios
from collections.abc import Callable, Container, Iterable, Iterator

from omcore.capture import pod_processes, pod_terminal
from omcore.capture.kind import Changed, ProcessTree, StateKind
from omcore.capture.stored import FileRow, RelayEntry
from omcore.host.linux import procfs
from omcore.host.linux.polling import events

TIOCGPTN, _TIOCGPKT, _TIOCGPTPEER = 0x80045430, 0x80045438, 0x5441
_ROOM_MS, _TRIES = 10, 100  # a kernel thread makes room in a terminal, and wakes nobody for it
_SMALL, _LARGE = 256, 1792
"""A terminal holds 12 to 23 KB, depending on the sizes of the writes.  Small ones and then two large ones fit most."""


class Unread(FileRow):
    """The unread bytes of the terminal whose master is at `fd`."""

    printed: bytes  # for the master
    typed: bytes  # for the slave


ENTRY = RelayEntry("terminals", list[Unread])


class InnerTerminals(StateKind):
    """The unread bytes that are out of their terminals while the job is frozen."""

    def __init__(self) -> None:
        self._unread: list[Unread] = []
        self._taken: list[Unread] | None = None  # the same, also after a refill; None: we have not looked

    def prepare_images(self, tree: ProcessTree) -> None:
        """Empty the terminals."""
        if not tree.running:
            self.empty(tree.living)

    def empty(self, pids: list[int], foreign: Container[str] = ()) -> None:
        """Empty the terminals of stopped processes, except at `foreign` paths.  Only the first call counts."""
        if self._taken is None:
            _empty(pids, self._unread, foreign)
            self._taken = list(self._unread)

    def collect_again(self, tree: ProcessTree) -> None:
        """Refuse a job that had no terminal when it was left running."""
        if self._taken is not None:
            self.refill()
        elif masters(tree.living):
            raise Changed("it has just made a terminal")

    def save(self, tree: ProcessTree) -> None:
        """Add the unread bytes to relay.img."""
        ENTRY.write(tree.saved, self._taken or [])

    def load(self, tree: ProcessTree) -> None:
        """Load the unread bytes; raises ValueError."""
        self._unread = ENTRY.read(tree.saved)

    def give(self, tree: ProcessTree) -> None:
        """Open and close the slaves, so that a restored master sees a hangup if nobody else has its slave open.

        CRIU leaves such a slave unopened, and the master's reader would wait for ever.
        """
        for unread in self._unread:
            with _Borrowed(unread.pid, unread.fd) as pty:
                pty.slave()

    def roll_back(self, tree: ProcessTree) -> None:
        """Refill the terminals."""
        self.refill()

    before_resume = roll_back

    def refill(self) -> None:
        """Write the unread bytes back into all terminals that take them, and then raise the error of another."""
        failure = None
        while self._unread:
            unread = self._unread.pop()
            try:
                with _Borrowed(unread.pid, unread.fd) as pty:
                    pod_terminal.retype(pty.master, pty.slave(), unread.typed, _write_all)
                    _reprint(pty.slave(), unread.printed)
            except (OSError, termios.error) as error:
                failure = error if procfs.state(unread.pid) not in "ZX" else failure
        if failure:
            raise failure


class WhileHeld:
    """Keeps the terminals of a running tree empty while CRIU holds it.  `pids` lists its processes.

    CRIU asks for the number of a terminal before it reads there.  If it fails, it resumes the tree itself.
    """

    request = TIOCGPTN

    def __init__(self, terminals: InnerTerminals, pids: Callable[[], list[int]]) -> None:
        self.expected = bool(masters(pids()))
        self.refill = terminals.refill
        self._terminals, self._pids = terminals, pids

    def empty(self) -> None:
        """Empty the terminals, now that CRIU has come to one."""
        pids = self._pids()
        self._terminals.empty(pids, _inherited(pids))


def _inherited(pids: list[int]) -> set[str]:
    """Return the terminals whose masters a tree has, but which others use: its window, and those open only outside."""
    own, opened = procfs.stat(pids[0]).tty, {target for _, _, target in procfs.descriptors(pids)}
    found = {f"/dev/pts/{os.minor(own)}"} if own else set()
    for pid, fd in masters(pids):
        master = pod_processes.borrow(pid, fd)
        try:
            if (path := f"/dev/pts/{_number(master)}") not in opened and not _ready(master, select.POLLHUP, 0):
                found.add(path)
        finally:
            os.close(master)
    return found


@contextlib.contextmanager
def numbers_reserved(wanted: set[int], others: list[int]) -> Iterator[None]:
    """Keep these numbers of a new /dev/pts from one terminal that is opened meanwhile; raises OSError.

    CRIU reaches a number by opening at most 32 terminals.  So masters that take up all other low numbers are added to
    `others`, which the caller closes after the restore.
    """
    held: dict[int, int] = {}
    try:
        while wanted and max(held, default=0) <= max(wanted):
            fd = os.open(pod_terminal.MASTERS[0], os.O_RDWR | os.O_NOCTTY | os.O_CLOEXEC)
            held[_number(fd)] = fd
        if held:
            os.close(held.pop(min(held.keys() - wanted)))
        yield
    finally:
        for number, fd in held.items():
            if number in wanted:
                os.close(fd)
            else:
                others.append(fd)


def _number(master: int) -> int:
    return int(struct.unpack("I", fcntl.ioctl(master, TIOCGPTN, bytes(4)))[0])


def masters(pids: Iterable[int]) -> list[tuple[int, int]]:
    """Return the PID and descriptor of every terminal master that these processes hold."""
    return [(pid, fd) for pid, fd, target in procfs.descriptors(pids) if target in pod_terminal.MASTERS]


def _empty(pids: list[int], found: list[Unread], foreign: Container[str]) -> None:
    """Drain the ptys of stopped processes, and add each to `found` that had data or has hung up."""
    opened = {target for _, _, target in procfs.descriptors(pids)}
    for pid, fd in masters(pids):
        try:
            with _Borrowed(pid, fd) as pty:
                if pty.path() in foreign:
                    continue
                hung_up = _ready(pty.master, select.POLLHUP, 0)
                # To open and close a slave that nobody has opened yet would look like a hangup to its master.
                if hung_up or pty.path() in opened or _ready(pty.master, select.POLLIN, 0):
                    typed = pod_terminal.take_input(pty.slave())
                    printed = pod_terminal.read_all(pty.master)
                    if hung_up or printed or typed:
                        found.append(Unread(pid, fd, printed, typed))
        except OSError, termios.error:
            continue  # CRIU saves it in its own way


class _Borrowed:
    """A terminal of the job, non-blocking and out of packet mode for the length of a `with`."""

    def __init__(self, pid: int, fd: int) -> None:
        self.master, self._slave = pod_processes.borrow(pid, fd), -1
        self._blocking = os.get_blocking(self.master)
        try:
            self._packets = fcntl.ioctl(self.master, _TIOCGPKT, bytes(4))
        except OSError:
            os.close(self.master)
            raise

    def __enter__(self) -> _Borrowed:
        os.set_blocking(self.master, False)
        fcntl.ioctl(self.master, termios.TIOCPKT, bytes(4))
        return self

    def __exit__(self, *_: object) -> None:
        if self._slave >= 0:
            os.close(self._slave)
        fcntl.ioctl(self.master, termios.TIOCPKT, self._packets)
        os.set_blocking(self.master, self._blocking)
        os.close(self.master)

    def path(self) -> str:
        return f"/dev/pts/{_number(self.master)}"

    def slave(self) -> int:
        if self._slave < 0:
            self._slave = fcntl.ioctl(self.master, _TIOCGPTPEER, os.O_RDWR | os.O_NOCTTY | os.O_NONBLOCK | os.O_CLOEXEC)
        return self._slave


def _reprint(slave: int, data: bytes) -> None:
    if data and not _ready(slave, select.POLLOUT, 0):  # stopped by ^S, which only this pair of calls undoes
        termios.tcflow(slave, termios.TCOOFF)
        termios.tcflow(slave, termios.TCOON)
    saved = termios.tcgetattr(slave)
    termios.tcsetattr(slave, termios.TCSANOW, [saved[0], saved[1] & ~termios.OPOST, *saved[2:]])
    try:
        _write_all(slave, data)
    finally:
        termios.tcsetattr(slave, termios.TCSANOW, saved)


def _write_all(fd: int, data: bytes) -> None:
    tries = 0
    while data:
        piece = min(_SMALL, len(data) - 2 * _LARGE) if len(data) > 2 * _LARGE else _LARGE
        try:
            data = data[os.write(fd, data[:piece]) :]
        except BlockingIOError:
            tries += 1
            if tries > _TRIES:
                raise
            _ready(fd, select.POLLOUT, _ROOM_MS)


def _ready(fd: int, event: int, within_ms: int) -> bool:
    return bool(events(fd, event, within_ms) & event)
