"""Describes where the caller has redirected the standard streams, and serves the job's pieces about them."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import fcntl
import os
import socket
import stat
from collections.abc import Callable

from omcore.host.linux import kcmp
from omcore.protocol import pieces
from omcore.types import RunSpec, replace
from omcore.types.input_mark import InputMark
from omcore.types.redirections import OwnInput, RedirectedFile, Redirections
from omview.terminal.detached_input import detached_input
from omview.terminal.given_outputs import GivenOutputs
from omview.terminal.input_feed import InputFeed
from omview.terminal.named_files import Positions
from omview.terminal.shared_input import SharedFile, SharedPipe
from omview.terminal.shared_outputs import OutputOffer
from omview.terminal.writer import Writer

_STREAMS = {1: "out", 2: "err"}
_NO_INPUT = OwnInput(os.devnull)  # some programs would take an empty pipe for their input


def with_redirections(spec: RunSpec, is_list: bool = False) -> RunSpec:
    """Return the request with the caller's redirections.  Tasks have no input, and write whole lines in turns."""
    if spec.detach:
        # The job that it follows may write its input, and with `--files check` each node may have a copy of its own.
        as_it_is_now = spec.queue is not None and not spec.after and spec.files != "check"
        given = None if is_list else detached_input(as_it_is_now) or (None if spec.tty else _NO_INPUT)
        return replace(spec, redirections=Redirections(own_input=given)) if given else spec
    joined = not spec.output and _are_joined()
    numbers = () if is_list else (0,) if spec.output else (0, 1) if joined else (0, 1, 2)
    files = tuple(filter(None, map(_file, numbers)))
    shares_input = not is_list and (any(file.number == 0 for file in files) or _is_stream())
    found = Redirections(joined, shares_input, files, _NO_INPUT if not is_list and _is_null() else None)
    return spec if found == Redirections() else replace(spec, redirections=found)


def with_input_file(spec: RunSpec) -> RunSpec:
    """Return a request whose job can seek in its input file.  That is forwarded, so a resume may get a copy of it."""
    file = _file(0)
    return replace(spec, redirections=Redirections(shares_input=True, files=(file,))) if file else spec


def _are_joined() -> bool:
    """Return whether output and errors go to one file or pipe, so that their order counts."""
    found = os.fstat(1)
    if stat.S_ISCHR(found.st_mode) or not os.path.samestat(found, os.fstat(2)):
        return False
    if not stat.S_ISREG(found.st_mode) or all(fcntl.fcntl(fd, fcntl.F_GETFL) & os.O_APPEND for fd in (1, 2)):
        return True
    return kcmp.same_file(os.getpid(), 1, os.getpid(), 2)


def _file(fd: int) -> RedirectedFile | None:
    with contextlib.suppress(OSError):
        found, flags = os.fstat(fd), fcntl.fcntl(fd, fcntl.F_GETFL)
        is_usable = flags & os.O_ACCMODE != (os.O_RDONLY if fd else os.O_WRONLY)
        if stat.S_ISREG(found.st_mode) and is_usable and (fd or found.st_size):  # those in /proc have no size
            file = RedirectedFile(fd, os.lseek(fd, 0, os.SEEK_CUR), found.st_size, bool(flags & os.O_APPEND))
            return _with_name(file, found) if fd else file
    return None


def _with_name(file: RedirectedFile, found: os.stat_result) -> RedirectedFile:
    with contextlib.suppress(OSError):
        if (path := os.readlink(f"/proc/self/fd/{file.number}")).isprintable():
            return replace(file, path=path, inode=found.st_ino, is_near=found.st_dev == os.stat(".").st_dev)
    return file


def _is_null() -> bool:
    found = os.fstat(0)
    return stat.S_ISCHR(found.st_mode) and found.st_rdev == os.stat(os.devnull).st_rdev


def _is_stream() -> bool:
    """Return whether standard input is a pipe, or a socket that works like one."""
    mode = os.fstat(0).st_mode
    if stat.S_ISSOCK(mode):
        with socket.socket(fileno=os.dup(0)) as connection:
            return connection.type == socket.SOCK_STREAM
    return stat.S_ISFIFO(mode) and fcntl.fcntl(0, fcntl.F_GETFL) & os.O_ACCMODE != os.O_WRONLY


class Redirected:
    """The caller's side of one job's redirections.  `fail` reports input that the job cannot get."""

    def __init__(
        self,
        feed: InputFeed,
        writer: Callable[[str], Writer],
        send: Callable[[bytes], None],
        fail: Callable[[str], None],
    ) -> None:
        self._feed, self._writer, self._send, self._fail = feed, writer, send, fail
        self.outputs: dict[str, RedirectedFile] = {}
        self._input: SharedFile | SharedPipe | None = None
        self._is_own = self._job_asks = False
        self._positions = Positions(())
        self.given = GivenOutputs()
        self._offer: OutputOffer | None = None
        self._lockable: set[int] = set()
        self._last_lock = (-1, 0)  # a call's number and errno, in case it is asked again
        self._is_undecided = False  # whether the job has its input file itself
        self._size = 0  # of the rest of that file
        self._changed = asyncio.Event()
        self._reading: asyncio.Task[None] | None = None

    def begin(self, wanted: Redirections) -> None:
        """Serve the job that this command starts."""
        self._is_own, files = True, {file.number: file for file in wanted.files}
        self.outputs = {name: files[fd] for fd, name in _STREAMS.items() if fd in files}
        self._positions, self._lockable = Positions(wanted.named), {*files, *wanted.lockable}
        self.given = GivenOutputs((one.number for one in wanted.named), wanted.joined, wanted.shared)
        self._offer = OutputOffer(wanted) if wanted.shared else None
        if file := files.get(0):
            self._input, self._size = SharedFile(file.position), max(0, file.size - file.position)
            self._is_undecided = any(one.number == 0 for one in wanted.named)
            self._feed.size = 0 if self._is_undecided else self._size
        elif wanted.shares_input:
            self._input = SharedPipe(self._changed.set)

    def is_shared(self, number: int) -> bool:
        """Return whether the job has taken this descriptor, and so knows the file's true position."""
        return self._offer is not None and number in self._offer.taken

    def connected(self) -> None:
        """Offer the job's home to answer, if this command has the job's files, or provides its input again."""
        if self._is_own or self._feed.skipped:
            self._send(pieces.pack(pieces.ALL, 0))

    def reads_input(self) -> bool:
        """Continue to read the input, if it is shared; False if it is not."""
        if self._input is not None:
            self._reading = self._reading or asyncio.create_task(self._read(self._input))
            self._changed.set()
        return self._input is not None

    async def _read(self, source: SharedFile | SharedPipe) -> None:
        feed = self._feed
        while not feed.eof:
            self._changed.clear()
            try:
                waits = feed.window.full or self._job_asks or self._is_undecided
                data = None if waits else source.peek(feed.window.end)
            except OSError as error:
                self._fail(f"its input cannot be read: {error.strerror}")
                data = b""
            if data is None:
                await self._changed.wait()
                continue
            feed.window.add(data)
            feed.eof = not data
            feed.push()

    def heard(self, piece: bytes) -> None:
        """Handle a piece from the job."""
        subject, offset, _, data = pieces.unpack(piece) or (-1, 0, 0, b"")
        if subject == pieces.INPUT_AT:
            self._take_until(offset)
        elif subject == pieces.INPUT_FROM:
            self._send(self._part_of_input(offset, int.from_bytes(data, "little")))
        elif subject == pieces.HAS_INPUT:
            self._decide(job_has_it=bool(offset & 1))
            self.given.release(offset)
            self._send(piece)
        elif subject == pieces.POSITIONS:
            self._positions.take(data)
        elif subject == pieces.LOCK and len(data) == pieces.LOCK_CALL.size:
            if offset != self._last_lock[0]:
                self._last_lock = offset, self._try_lock(*pieces.LOCK_CALL.unpack(data))
            self._send(pieces.pack(subject, offset, data=self._last_lock[1].to_bytes(2, "little")))
        for number, name in _STREAMS.items():
            if subject == pieces.STEPS[number] and name in self.outputs and not len(data) % pieces.STEP.size:
                self._writer(name).plan(offset, data)
                self._send(pieces.pack(subject, offset + len(data) // pieces.STEP.size))
            elif subject == pieces.STEPS[number]:
                self._send(pieces.pack(subject, offset, pieces.END))

    def _try_lock(self, fd: int, operation: int, written: int) -> int:
        """Make the job's flock() without waiting, and return its errno."""
        if fd not in self._lockable:
            return errno.ENOLCK
        if fd in _STREAMS and not self._writer(_STREAMS[fd]).has_reached(written):
            return errno.EINPROGRESS
        try:
            fcntl.flock(fd, operation | fcntl.LOCK_NB)
        except OSError as error:
            return error.errno or errno.ENOLCK
        except OverflowError:
            return errno.EINVAL
        return 0

    def _decide(self, job_has_it: bool) -> None:
        if not self._is_undecided:
            return
        self._is_undecided = False
        if job_has_it:
            self._stop_reading()
            self._feed.eof = True
            self._feed.push()
        else:
            self._feed.size = self._size
            self._changed.set()

    def _take_until(self, position: int) -> None:
        if self._input is not None:
            with contextlib.suppress(OSError, OverflowError):
                self._input.take_until(position)
            self._changed.set()

    def _part_of_input(self, position: int, start: int) -> bytes:
        """Return the answer with the input from `position` on.  The job's first byte was at `start` in its file."""
        self._job_asks = True
        try:
            shift = 0 if self._is_own else _start_in_file(self._feed) - start
            return pieces.pack(pieces.INPUT_FROM, position, data=os.pread(0, pieces.MOST_DATA, position + shift))
        except OSError, OverflowError:
            return pieces.pack(pieces.INPUT_FROM, position, pieces.END)

    def saved(self) -> None:
        """Take all input that was sent, because the image of a saved job holds what the job has not read."""
        if self._input is not None:
            self._take_until(self._input.start + self._feed.window.end)

    def close(self) -> None:
        """Stop reading, and offering descriptors."""
        if self._offer:
            self._offer.close()
        self._stop_reading()

    def _stop_reading(self) -> None:
        if self._reading:
            self._reading.cancel()
        if self._input:
            self._input.close()
        self._input = self._reading = None


def _start_in_file(feed: InputFeed) -> int:
    """Return where a job's input begins in the file that it is given again; raises OSError if that is unproven."""
    if feed.skipped is None or feed.skipped == InputMark(0, None):
        raise OSError("this is not the job's input")
    return os.lseek(0, 0, os.SEEK_CUR) - feed.window.end
