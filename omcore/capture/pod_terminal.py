"""The pod's pseudo terminal: opened inside the pod; its line settings and unread input travel with the job."""

from __future__ import annotations

import fcntl
import os
import select
import struct
import termios
from collections.abc import Callable

MASTERS = ("/dev/ptmx", "/dev/pts/ptmx")
_WINSIZE = struct.Struct("HHHH")
_QUIET_IN = termios.ICRNL | termios.INLCR | termios.IGNCR | termios.IXON | termios.ISTRIP
_QUIET_LOCAL = termios.ECHO | termios.ECHONL | termios.ISIG | termios.IEXTEN
_TERM_FLAGS = struct.Struct("4I")
_USUAL_KEYS = {termios.VINTR: 3, termios.VQUIT: 28, termios.VSUSP: 26, termios.VLNEXT: 22, termios.VDISCARD: 15}
"""Line editors unset these."""


class Pty:
    """A master and its slave; the slave is the controlling terminal of the pod's session."""

    def __init__(self) -> None:
        self.master, self.slave = os.openpty()
        os.set_blocking(self.master, False)
        self.path = os.ttyname(self.slave)
        fcntl.ioctl(self.slave, termios.TIOCSCTTY, 0)

    @property
    def key(self) -> str:
        """CRIU's name for this terminal: hexadecimal rdev:dev of the slave."""
        status = os.fstat(self.slave)
        return f"{status.st_rdev:x}:{status.st_dev:x}"

    def close_slave(self) -> None:
        """Give up our own slave end: once the job's ends are closed the master reads EIO at the end of output."""
        if self.slave >= 0:
            os.close(self.slave)
            self.slave = -1

    def resize(self, rows: int, cols: int) -> None:
        """Set the window size; the kernel sends SIGWINCH if it changed."""
        fcntl.ioctl(self.master, termios.TIOCSWINSZ, _WINSIZE.pack(rows, cols, 0, 0))

    def size(self) -> tuple[int, int]:
        """Return the window size as rows and columns."""
        rows, cols, _, _ = _WINSIZE.unpack(fcntl.ioctl(self.master, termios.TIOCGWINSZ, bytes(8)))
        return rows, cols

    def pack(self) -> bytes:
        """Return the line settings, in the form of RunSpec.term: four flag words, then the control characters."""
        return pack_terminal(self.slave)

    def apply(self, packed: bytes) -> None:
        """Apply termios settings encoded by `pack`, except for speed and hardware flags; b"" changes nothing."""
        if len(packed) <= _TERM_FLAGS.size:
            return
        settings = termios.tcgetattr(self.slave)
        settings[0], settings[1], _, settings[3] = _TERM_FLAGS.unpack_from(packed)
        codes = packed[_TERM_FLAGS.size :][: len(settings[6])]
        for index, code in enumerate(codes):
            settings[6][index] = code if isinstance(settings[6][index], int) else bytes((code,))
        termios.tcsetattr(self.slave, termios.TCSANOW, settings)

    def foreground(self) -> int:
        """Return the terminal's foreground process group."""
        return os.tcgetpgrp(self.slave)

    def set_foreground(self, pgid: int) -> None:
        """Bring a process group to the foreground; one that does not exist (any more) is ignored."""
        try:
            os.tcsetpgrp(self.slave, pgid)
        except OSError:
            return

    def pull_back(self) -> bytes:
        """Read what was typed but not read by the job; all of the job must be stopped."""
        foreground = self.foreground()
        reader = os.open(self.path, os.O_RDONLY | os.O_NOCTTY | os.O_NONBLOCK | os.O_CLOEXEC)
        self.set_foreground(os.getpgrp())  # only the foreground may read from its controlling terminal
        try:
            return take_input(reader)
        finally:
            os.close(reader)
            self.set_foreground(foreground)

    def push_back(self, data: bytes) -> None:
        """Put the unread input that `pull_back` removed back into the terminal's input queue."""
        retype(self.master, self.slave, data)


def take_input(slave: int) -> bytes:
    """Read all unread input from a non-blocking slave, an unfinished line included.

    An end-of-file character in the queue reads as NUL, and is returned as it was typed.
    """
    saved = termios.tcgetattr(slave)
    plain = list(saved)
    plain[0] &= ~_QUIET_IN
    plain[3] &= ~(_QUIET_LOCAL | termios.ICANON)
    plain[6] = list(saved[6])
    plain[6][termios.VMIN], plain[6][termios.VTIME] = 0, 0
    try:
        termios.tcsetattr(slave, termios.TCSANOW, plain)
        data = read_all(slave)
    finally:
        termios.tcsetattr(slave, termios.TCSANOW, saved)
    end_code = saved[6][termios.VEOF]
    if saved[3] & termios.ICANON and isinstance(end_code, bytes):
        return data.replace(b"\0", end_code)
    return data


def retype(master: int, slave: int, data: bytes, write: Callable[[int, bytes], object] = os.write) -> None:
    """Put saved input back into a pty's input queue, without echoing or translating it again."""
    if not data:
        return
    saved = termios.tcgetattr(slave)
    quiet = list(saved)
    quiet[0] &= ~_QUIET_IN
    quiet[3] &= ~_QUIET_LOCAL
    quiet[6] = list(saved[6])
    quiet[6][termios.VERASE] = quiet[6][termios.VKILL] = b"\0"  # those that are still in the input are data
    termios.tcsetattr(slave, termios.TCSANOW, quiet)
    try:
        write(master, data)
        watcher = select.poll()
        watcher.register(slave, select.POLLIN)
        # poll() flushes the kernel's queue into the line discipline (or finds that it has begun to), and
        # tcsetattr waits for the line discipline to finish what it has begun
        watcher.poll(0)
    finally:
        termios.tcsetattr(slave, termios.TCSANOW, saved)


def pack_terminal(fd: int, raw: bool = False) -> bytes:
    """Return the line settings of any terminal, in the form of RunSpec.term; raises termios.error.

    `raw`: turn off output processing.
    """
    iflag, oflag, cflag, lflag, _, _, chars = termios.tcgetattr(fd)
    if raw:
        oflag &= ~termios.OPOST
    codes = bytes(c[0] if isinstance(c, bytes) else int(c) & 0xFF for c in chars)
    return _TERM_FLAGS.pack(iflag, oflag, cflag, lflag) + codes


def in_line_mode(packed: bytes) -> bytes:
    """Return packed settings as a shell restores them for a command: with lines, echo and signals."""
    given, output, control, local = _TERM_FLAGS.unpack_from(packed)
    codes = bytearray(packed[_TERM_FLAGS.size :])
    if not local & termios.ICANON:
        given |= termios.ICRNL | termios.IXON
        output |= termios.OPOST | termios.ONLCR
        for index, usual in _USUAL_KEYS.items():
            codes[index] = codes[index] or usual
    local |= termios.ICANON | termios.ECHO | termios.ISIG | termios.IEXTEN
    return _TERM_FLAGS.pack(given, output, control, local) + codes


def read_all(fd: int) -> bytes:
    """Read a non-blocking end of a terminal until it is empty."""
    return b"".join(iter(lambda: _read(fd), b""))


def _read(fd: int) -> bytes:
    try:
        return os.read(fd, 65536)
    except OSError:
        return b""
