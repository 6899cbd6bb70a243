"""The home side of a job's streams: what it printed, what was typed, which signals it must still get.

Offsets are absolute from the job's start, so nothing is lost or doubled however often the job moves, the engine
restarts or a terminal reconnects:

* output is accepted at `offset <= received`, kept in a log file per stream (its size *is* `received`, so a
  restarted engine knows it), and acknowledged to the job's runner once written here.  While deputies are attached,
  the acknowledgement also waits for the slowest of them, within `WINDOW`: a slow reader slows the job, as a pipe
  would.  While none is attached the log is the only copy, so it waits until the log is `synced`.
* a log is cut only where it is a copy of what a deputy has written, or to the user's own limit.
* pending signals are stored in a small file, so that they outlive the engine.
* input and signals are kept until the runner has taken them *for good*: its answer carries the epoch it runs under,
  and while a move is open nothing is forgotten, since the job may still resume from the freeze.
"""

from __future__ import annotations

import contextlib
import errno
import signal
import zlib
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from omcore.common.file_server import Stalled
from omcore.jobs.home.stream_files import LEAST_KEPT, MOST_SIGNALS, LogFile, SignalFile
from omcore.protocol import requests
from omcore.protocol.codec import CHUNK
from omcore.protocol.frames import BULK, PIPE_WINDOW, STREAMS, WINDOW
from omcore.types.input_mark import InputMark

_BEHIND = 2 * (WINDOW + PIPE_WINDOW)  # after a restart, `_seen` can be this far ahead of the deputy

COPY_BYTES = 256 << 20
"""How much is kept of the output that a terminal, pipe or file has received."""

MOST_LOST = 1 << 30
"""An upper bound on the unsynced data of one file that a machine can lose in a crash."""


class Viewer(Protocol):
    """A connected deputy, as the terminal sees it."""

    def write(self, message: object) -> None:
        """Queue a message from `omcore.protocol.requests` for the deputy."""
        ...


class _Seat:
    """The stream offsets up to which one attached deputy was sent output, and has written it."""

    def __init__(self, viewer: Viewer, sent: dict[str, int], takes_bulk: bool) -> None:
        self.viewer = viewer
        self.takes_bulk = takes_bulk
        self.sent = sent
        self.consumed = dict(sent)


class Terminal:
    """All streams of one job at its home.

    The user of this object sets the callbacks.  `on_ack(stream, offset)` lets the runner drop output; `on_input(offset,
    data, eof)` and `on_signal(seq, signum)` pass new input and signals to the runner.
    """

    def __init__(
        self, directory: Path, keep_bytes: int, began: tuple[int, int, int] = (0, 0, 0), is_result: bool = False
    ) -> None:
        """Open the logs.  `keep_bytes` is the user's own limit, or 0.

        `began` holds the stream offsets at which this node became the job's home.  `is_result`: the logs are where the
        output is meant to go, so they are no copy even of what somebody has watched.
        """
        floors = zip(STREAMS, began, strict=True)
        self.logs = {name: LogFile(directory / name, keep_bytes or COPY_BYTES, floor) for name, floor in floors}
        self._is_limited, self._is_result = bool(keep_bytes), is_result
        self._copied = dict.fromkeys(STREAMS, 0)  # up to here the log is a copy
        self.no_room = ""  # why large logs may not grow
        self._seats: dict[Viewer, _Seat] = {}
        self._seen = {name: log.end for name, log in self.logs.items()}
        self._seen_before = dict.fromkeys(STREAMS, 0)  # the highest offsets shown before a rewind
        self._acked = dict.fromkeys(STREAMS, 0)
        self._synced = dict.fromkeys(STREAMS, 0)
        self._pending: deque[tuple[int, bytes, int | None]] = deque()  # offset, data, checksum of all before
        self._crc: int | None = 0  # up to `typed`
        self._size = 0  # see `InputMark`
        self.mark: InputMark | None = None  # the job has at least this; None: a new terminal appends its input
        self._follows_runner = True  # `typed` is unknown, so the runner's count replaces it
        self.feeders: set[Viewer] = set()  # the deputies that provide input
        self._dropped = False  # input did not fit, and must be asked for again
        self.typed = 0
        self.taken = 0
        self.eof_at: int | None = None
        self._signal_file = SignalFile(directory / "signals")
        kept = self._signal_file.load()
        self._signals = deque((seq, signum) for seq, signum in kept if seq)
        self.signal_seq = max((seq for seq, _ in kept), default=0)
        # None once the runner has reported its counters
        self._early: list[int] | None = [signum for seq, signum in kept if not seq]
        self.window: tuple[int, int] | None = None
        self.moving = False
        self.saving = False  # as in a move: the saved copy of a part may not have taken what this one takes
        self.awaited = False  # a part's deputy wants every byte, also while it is not connected
        self._wanted = (0, 0)
        self._closed = (-1, -1, -1)
        self.on_ack: Callable[[str, int], None] = lambda stream, offset: None
        self.on_input: Callable[[int, bytes, bool], None] = lambda offset, data, eof: None
        self.on_signal: Callable[[int, int], None] = lambda seq, signum: None
        self.on_forget: Callable[[int, bytes, int | None], None] = lambda offset, data, crc_before: None
        self.on_unsynced: Callable[[], None] = lambda: None

    # -- output: runner -> log -> deputies

    def received(self, stream: str) -> int:
        """Return the offset up to which the stream has been received."""
        return self.logs[stream].end

    def deliver(self, stream: str, offset: int, data: bytes) -> None:
        """Accept output from the runner.  Duplicates are trimmed; data after a gap is ignored and will be resent.

        Raises OSError if there is no room for it.
        """
        log = self.logs[stream]
        if offset > log.end or offset + len(data) <= log.end:
            self._acknowledge(stream, again=True)
            return
        if self.no_room and log.kept_bytes > LEAST_KEPT and self.is_only_copy:
            raise OSError(errno.ENOSPC, self.no_room)
        log.append(memoryview(data)[log.end - offset :])
        for seat in self._seats.values():
            self._feed(seat, stream)
        self._acknowledge(stream)

    @property
    def is_only_copy(self) -> bool:
        """Whether further output would be nowhere but in the logs."""
        return self._is_result or not (self._seats or self.awaited)

    def copy_bytes(self, stream: str) -> int:
        """Return how much of a log is a copy of what a deputy has written."""
        log = self.logs[stream]
        return min(log.head, self._copied[stream]) + max(0, self._copied[stream] - log.floor)

    def skip(self, stream: str, offset: int) -> int:
        """Skip to `offset`, because the runner has dropped earlier output.  Return the number of bytes lost."""
        log = self.logs[stream]
        lost = offset - log.end
        if not 0 < lost <= MOST_LOST:
            return 0
        log.skip(offset)
        for seat in self._seats.values():
            seat.sent[stream] = seat.consumed[stream] = offset
        self._seen[stream] = offset
        return lost

    def rewind(self, stream: str, offset: int) -> int:
        """Rewind a stream, because the user chose to resume the job from an earlier point.

        Return how many bytes will be repeated.  Raises OSError.
        """
        log = self.logs[stream]
        again = log.end - offset
        if offset < 0 or again <= 0:
            return 0
        log.rewind(offset)
        for seat in self._seats.values():
            self._take_back(seat, stream)
        self._seen_before[stream] = self.shown[stream]
        self._seen[stream] = min(self._seen[stream], offset)
        self._copied[stream] = min(self._copied[stream], offset)
        self._acked[stream] = min(self._acked[stream], offset)
        self._synced[stream] = min(self._synced[stream], offset)
        return again

    @property
    def shown(self) -> dict[str, int]:
        """The highest offset of each stream that a deputy has ever written, even if the stream was rewound since."""
        return {name: max(seen, self._seen_before[name]) for name, seen in self._seen.items()}

    def _take_back(self, seat: _Seat, stream: str) -> None:
        end = self.logs[stream].end
        if seat.sent[stream] > end:
            seat.viewer.write(requests.Rewound(stream, end))
            seat.sent[stream] = end
            seat.consumed[stream] = min(seat.consumed[stream], end)

    def feed_all(self) -> None:
        """Send deputies what could not be read while the file server stalled."""
        for seat in self._seats.values():
            for stream in STREAMS:
                self._feed(seat, stream)

    def _feed(self, seat: _Seat, stream: str) -> None:
        log = self.logs[stream]
        while seat.sent[stream] < log.end and seat.sent[stream] - seat.consumed[stream] < WINDOW:
            try:
                data = log.read(seat.sent[stream], BULK if seat.takes_bulk and stream != "tty" else CHUNK)
            except Stalled:
                return  # until `feed_all`
            seat.viewer.write(requests.Output(stream, seat.sent[stream], data))
            seat.sent[stream] += len(data)

    def _acknowledge(self, stream: str, again: bool = False) -> None:
        log, slowest = self.logs[stream], self._slowest(stream)
        offset = min(self.safe(stream), slowest + WINDOW)
        if offset < log.end and not self._seats:
            self.on_unsynced()
        if offset > self._acked[stream] or again:
            self._acked[stream] = max(offset, self._acked[stream])
            self.on_ack(stream, self._acked[stream])
        log.trim(self._needed_from(slowest if self._is_limited else min(slowest, self._copied[stream])))

    def _needed_from(self, offset: int) -> int:
        return offset - _BEHIND if self.awaited else offset

    def _slowest(self, stream: str) -> int:
        nobody = self._seen[stream] if self.awaited else self.logs[stream].end
        return min((seat.consumed[stream] for seat in self._seats.values()), default=nobody)

    def shrink(self, stream: str, keep_bytes: int) -> int:
        """Lower the limit of a log, as far as it is a copy that no deputy needs.  Return the number of bytes freed."""
        return self.logs[stream].shrink(keep_bytes, self._needed_from(min(self._slowest(stream), self._copied[stream])))

    def unread(self, stream: str) -> tuple[int, bytes]:
        """Return all output that a part's deputy may still ask for, and its offset; raises OSError."""
        log = self.logs[stream]
        start = max(log.floor, self._seen[stream] - _BEHIND)
        return start, log.read(start, log.end - start)

    def safe(self, stream: str) -> int:
        """Return the offset up to which no resend is needed: all received if there is a reader, else all synced."""
        return self.logs[stream].end if self._seats else min(self._synced[stream], self.logs[stream].end)

    def unsynced(self) -> dict[str, int]:
        """Return the end offsets of the streams that need a sync; none while a reader is attached."""
        if self._seats:
            return {}
        return {name: log.end for name, log in self.logs.items() if log.end > self._synced[name]}

    def pressing(self) -> bool:
        """Return whether so much output awaits a sync that the job may soon block on writing."""
        return any(end - self._synced[name] >= WINDOW // 2 for name, end in self.unsynced().items())

    def sync(self, ends: dict[str, int]) -> None:
        """Flush these logs to disk (call this in a thread); raises OSError."""
        for name in ends:
            self.logs[name].sync()

    def synced(self, ends: dict[str, int]) -> None:
        """Record that the streams are on disk up to these offsets."""
        for name, end in ends.items():
            self._synced[name] = max(self._synced[name], min(end, self.logs[name].end))
            self._acknowledge(name)

    def not_synced(self, ends: dict[str, int]) -> None:
        """Forget unsynced output after a failed sync, so that the runner resends it.  The data may be lost, and a
        second sync would not report that.
        """
        for name in ends:
            log = self.logs[name]
            if not self._seats and log.end > self._synced[name] >= log.floor:
                log.end = self._synced[name]
                self._seen[name] = min(self._seen[name], log.end)

    def acknowledge_all(self) -> None:
        """Repeat all acknowledgements, for a runner that is new or was restarted."""
        for stream in STREAMS:
            if self.logs[stream].end:
                self._acknowledge(stream, again=True)

    def drained(self, viewer: Viewer) -> bool:
        """Return whether this deputy has been sent all output, regardless of other deputies."""
        seat = self._seats.get(viewer)
        return seat is None or all(seat.sent[name] >= log.end for name, log in self.logs.items())

    # -- deputies

    def attach(self, viewer: Viewer, offsets: tuple[int, int, int], replay: int = 0, takes_bulk: bool = False) -> None:
        """Attach a deputy.  An offset of -1 starts `replay` bytes before the first unseen output.

        Only a front end `takes_bulk`.  `deputy.c` has room for pieces of `CHUNK` bytes, and for one beyond `WINDOW`.
        """
        sent = {}
        for name, offset in zip(STREAMS, offsets, strict=True):
            log = self.logs[name]
            start = self._seen[name] - replay if offset < 0 else offset
            sent[name] = max(start, log.floor)
        seat = self._seats[viewer] = _Seat(viewer, sent, takes_bulk)
        for name in STREAMS:
            self._take_back(seat, name)  # the deputy may have seen output that was since rewound
            self._feed(seat, name)

    def detach(self, viewer: Viewer) -> None:
        """Detach a deputy, so that the job no longer waits for it."""
        self.feeders.discard(viewer)
        if self._seats.pop(viewer, None):
            for name in STREAMS:
                self._acknowledge(name)

    def abandon(self) -> None:
        """Stop waiting for a part's deputy: it has died."""
        self.awaited = False
        self.acknowledge_all()

    def consumed(self, viewer: Viewer, stream: str, offset: int) -> None:
        """Record that the deputy has written everything before `offset`."""
        seat = self._seats.get(viewer)
        if seat is None or stream not in seat.sent or not seat.consumed[stream] < offset <= seat.sent[stream]:
            return
        seat.consumed[stream] = offset
        self._seen[stream] = max(self._seen[stream], offset)
        self._copied[stream] = 0 if self._is_result else max(self._copied[stream], offset)
        self._feed(seat, stream)
        self._acknowledge(stream)

    @property
    def attached(self) -> bool:
        """Whether a deputy is connected."""
        return bool(self._seats)

    def tell(self, message: object) -> None:
        """Write a message to every deputy."""
        for viewer in tuple(self._seats):
            viewer.write(message)

    # -- input and signals: deputies -> runner

    def type(self, offset: int, data: bytes, eof: bool) -> None:
        """Accept input from a deputy, if it is in order and within the window."""
        if self.eof_at is not None or offset > self.typed:
            return
        data = data[self.typed - offset :] if offset < self.typed else data
        if self.typed - self.taken + len(data) > 2 * PIPE_WINDOW:
            self._dropped = True  # a new deputy's window comes on top of what earlier ones have left
            return
        start = self.typed
        if data:
            self._pending.append((start, data, self._crc))
            self._crc = None if self._crc is None else zlib.crc32(data, self._crc)
            self.typed += len(data)
        if eof:
            self.eof_at = self.typed
        if data or eof:
            self.on_input(start, data, eof)

    def announce(self, size: int) -> None:
        """Note that the whole input has at least `size` bytes."""
        self._size = size

    def withdraw_eof(self) -> None:
        """Take back an end of the input that the job has not got, unless the input was announced to end there."""
        if not 0 < self._size == self.eof_at:
            self.eof_at = None

    def mark_at(self, offset: int) -> InputMark:
        """Return the mark for a job that has its input up to `offset`."""
        offset = min(offset, self.typed)
        crc = self._crc if offset == self.typed else None
        for start, data, before in self._pending if offset < self.typed else ():
            if before is not None and start <= offset < start + len(data):
                crc = zlib.crc32(data[: offset - start], before)
        if self.eof_at is not None:
            return InputMark(offset, crc, self.eof_at, closed=True)
        size = max(self.typed, self._size)
        return InputMark(offset, crc, size, self.mark is not None and self.mark.closed and self.mark.size == size)

    @property
    def expected(self) -> InputMark | None:
        """The mark up to which a new terminal must skip its input, if any."""
        return self.mark_at(self.typed) if self.mark and self.eof_at is None else None

    @property
    def next_typed(self) -> int:
        """The offset of the next input byte; -1 until the runner has reported its counters."""
        return self.typed if self._early is None else -1

    def input_state(self, again: bool = False) -> requests.InputState:
        """Return the input offsets that deputies need to know."""
        offset, size = self._wanted
        return requests.InputState(
            self.next_typed, self.taken, again, size if offset == self.typed else 0, self._closed, self.expected
        )

    def want(self, offset: int, size: int) -> None:
        """Note that a part, having read up to `offset`, waits for up to `size` bytes of its shared standard input."""
        wanted = offset, max(0, min(size, CHUNK))
        if wanted != self._wanted:
            self._wanted = wanted
            self.tell(self.input_state())

    def closed(self, streams: tuple[int, int, int]) -> None:
        """Record the offsets at which a part closed its standard streams, so that its deputy closes them too."""
        if self.awaited and streams != self._closed:
            self._closed = streams
            self.tell(self.input_state())

    def took_input(self, offset: int) -> None:
        """Drop input before `offset`, which the runner took under its current epoch, unless a move is open."""
        if self.moving or self.saving or offset <= self.taken:
            return
        self.taken = min(offset, self.typed)
        while self._pending and self._pending[0][0] + len(self._pending[0][1]) <= self.taken:
            self.on_forget(*self._pending.popleft())
        again, self._dropped = self._dropped, False
        self.tell(self.input_state(again))

    @property
    def forgotten(self) -> int:
        """The offset before which input can no longer be resent."""
        return self._pending[0][0] if self._pending else self.typed

    def begin_again(self, forget_input: bool, mark: InputMark | None = None) -> None:
        """Prepare to continue from an image with this mark.  Pending signals are renumbered when the runner reports."""
        self._early = [*(signum for _, signum in self._signals), *(self._early or ())]
        self._signals.clear()
        self.signal_seq = 0
        self._keep_signals()
        if forget_input:
            self._pending.clear()
            self.typed, self.taken, self.eof_at, self._crc = 0, 0, None, 0
        self.mark, self._follows_runner = mark, mark is None
        if mark:
            self._advance(mark)

    def _advance(self, mark: InputMark) -> None:
        """Continue the input at `mark`, unless more of it is known here."""
        if mark.offset > self.typed:
            self._pending.clear()
            self.typed, self.taken, self._crc = mark.offset, mark.offset, mark.crc
        self._size = self._size or mark.size
        if mark.ended and mark.offset == self.typed:
            self.type(self.typed, b"", eof=True)

    def adopt_input(self, taken: int, sig_taken: int) -> None:
        """Adopt the runner's first input counters, which are all that is known after an engine restart."""
        first, early, self._early = self._early is not None, self._early or (), None
        before = self.typed
        if mark := self.mark:
            whole = mark.closed and taken >= mark.size and not self.feeders  # the rest was in its image
            self._advance(InputMark(taken, None, taken, closed=True) if whole else mark)
        if self._follows_runner and taken > self.typed:
            self.typed, self._crc = taken, None
        self._follows_runner = mark is None  # a terminal that skips to `typed` relies on it
        gap = self.typed > before or (first and mark is not None)
        if first or gap:
            # Until now, input from a deputy that was ahead of us was ignored, and a new deputy had no offset.
            self.tell(self.input_state(again=gap))
        self.took_input(taken)
        self.signal_seq = max(self.signal_seq, sig_taken)
        self.took_signals(sig_taken)
        for signum in early:
            self.signal(signum)

    def resend_input(self, taken: int, sig_taken: int) -> None:
        """Resend all input and signals that the runner has not taken."""
        for start, data, _ in tuple(self._pending):
            skip = max(0, taken - start)
            if skip < len(data):
                self.on_input(start + skip, data[skip:], False)
        if self.eof_at is not None:
            self.on_input(self.eof_at, b"", True)
        for seq, signum in tuple(self._signals):
            if seq > sig_taken:
                self.on_signal(seq, signum)

    def signal(self, signum: int) -> bool:
        """Number a signal and keep it until the runner applies it.  Return False if too many are pending."""
        if len(self._signals) + len(self._early or ()) >= MOST_SIGNALS and signum != signal.SIGKILL:
            return False
        if self._early is not None:
            self._early.append(signum)
            self._keep_signals()
            return True
        self.signal_seq += 1
        self._signals.append((self.signal_seq, signum))
        self._keep_signals()
        self.on_signal(self.signal_seq, signum)
        return True

    def signals_after(self, taken: int) -> tuple[int, ...]:
        """Return the job's pending signals, except those with sequence numbers up to `taken`."""
        return (*(signum for seq, signum in self._signals if seq > taken), *(self._early or ()))

    def _keep_signals(self) -> None:
        early = [(0, signum) for signum in self._early or ()]
        with contextlib.suppress(OSError):  # on a full disk, memory suffices as long as the engine lives
            self._signal_file.save([*self._signals, *early])

    def took_signals(self, seq: int) -> None:
        """Drop the signals up to `seq`, which the runner has applied, unless a move is open."""
        before = len(self._signals)
        while not (self.moving or self.saving) and self._signals and self._signals[0][0] <= seq:
            self._signals.popleft()
        if len(self._signals) != before:
            self._keep_signals()

    @property
    def waiting(self) -> bool:
        """Whether the runner has yet to acknowledge some input or a signal."""
        return bool(self._pending or self._signals)

    @property
    def signalled(self) -> bool:
        """Whether the runner has yet to acknowledge a signal."""
        return bool(self._signals or self._early)

    def close(self) -> None:
        """Close the log files."""
        for log in self.logs.values():
            log.close()
