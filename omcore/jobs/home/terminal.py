"""The home side of a job's streams: what it printed, what was typed, which signals it must still get.

Offsets are absolute from the job's start, so nothing is lost or doubled however often the job moves, the engine
restarts or a terminal reconnects:

* output is accepted at `offset <= received`, kept in a log file per stream (its size *is* `received`, so a
  restarted engine knows it), and acknowledged to the job's owner once written here.  While deputies are attached,
  the acknowledgement also waits for the slowest of them, within `WINDOW`: a slow reader slows the job, as a pipe
  would.  While none is attached the log is all there is: then it waits until the disk has the bytes (`synced`).
* signals that were not taken yet lie in a small file, so that they outlive the engine.
* input and signals are kept until the owner has taken them *for good*: its answer carries the epoch it runs under,
  and while a move is open nothing is forgotten, since the job may still go on from the cut.
"""

from __future__ import annotations

import contextlib
import signal
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from omcore.cluster.protocol import requests
from omcore.cluster.protocol.codec import CHUNK
from omcore.cluster.protocol.frames import STREAMS
from omcore.common.file_server import Stalled
from omcore.jobs.home.stream_files import MOST_SIGNALS, LogFile, SignalFile

WINDOW = 256 * 1024
"""Bytes of a stream that may be under way between two parties."""

_BEHIND = 4 * WINDOW  # after a restart, `_seen` is ahead of the deputy by up to so much

MOST_LOST = 1 << 30
"""More than a machine's page cache holds back of one file when it goes down."""


class Viewer(Protocol):
    """A connected deputy, as the terminal sees it."""

    def write(self, message: object) -> None:
        """Queue one message of omcore.cluster.protocol.requests for it."""
        ...


class _Seat:
    """What one viewer was sent and has written."""

    def __init__(self, viewer: Viewer, sent: dict[str, int]) -> None:
        self.viewer = viewer
        self.sent = sent
        self.consumed = dict(sent)


class Terminal:
    """All streams of one job at its home.

    Callbacks (set by the owner of this object): `on_ack(stream, offset)` the owner node may forget output;
    `on_input(offset, data, eof)` and `on_signal(seq, signum)` something new to pass to the owner node.
    """

    def __init__(self, directory: Path, keep_bytes: int, began: tuple[int, int, int] = (0, 0, 0)) -> None:
        """`began`: where in its streams this node began to keep them, as the job's home."""
        floors = zip(STREAMS, began, strict=True)
        self.logs = {name: LogFile(directory / name, keep_bytes, floor) for name, floor in floors}
        self._seats: dict[Viewer, _Seat] = {}
        self._seen = {name: log.end for name, log in self.logs.items()}
        self._seen_before = dict.fromkeys(STREAMS, 0)  # a rewind
        self._acked = dict.fromkeys(STREAMS, 0)
        self._synced = dict.fromkeys(STREAMS, 0)
        self._pending: deque[tuple[int, bytes]] = deque()
        self.typed = 0
        self.taken = 0
        self.eof_at: int | None = None
        self._signal_file = SignalFile(directory / "signals")
        kept = self._signal_file.load()
        self._signals = deque((seq, signum) for seq, signum in kept if seq)
        self.signal_seq = max((seq for seq, _ in kept), default=0)
        # None: the owner has told how far its numbers are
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
        self.on_forget: Callable[[int, bytes], None] = lambda offset, data: None
        self.on_unsynced: Callable[[], None] = lambda: None

    # -- output: owner -> log -> deputies

    def received(self, stream: str) -> int:
        """Everything of the stream before this offset is here."""
        return self.logs[stream].end

    def deliver(self, stream: str, offset: int, data: bytes) -> None:
        """Take output of the owner; late repeats are cut off, a gap is ignored (it will be sent again)."""
        log = self.logs[stream]
        if offset > log.end or offset + len(data) <= log.end:
            self._acknowledge(stream, again=True)
            return
        log.append(memoryview(data)[log.end - offset :])
        for seat in self._seats.values():
            self._feed(seat, stream)
        self._acknowledge(stream)

    def skip(self, stream: str, offset: int) -> int:
        """The owner has nothing before `offset` any more: go on there.  Returns how many bytes are lost."""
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
        """A person chose that the job goes on from an earlier moment: so does this stream.

        Returns how many bytes will come once more.  Raises OSError.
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
        self._acked[stream] = min(self._acked[stream], offset)
        self._synced[stream] = min(self._synced[stream], offset)
        return again

    @property
    def shown(self) -> dict[str, int]:
        """How far each stream has been written by a deputy, also before it was rewound."""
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
                data = log.read(seat.sent[stream], CHUNK)
            except Stalled:
                return  # until `feed_all`
            seat.viewer.write(requests.Output(stream, seat.sent[stream], data))
            seat.sent[stream] += len(data)

    def _acknowledge(self, stream: str, again: bool = False) -> None:
        log = self.logs[stream]
        nobody = self._seen[stream] if self.awaited else log.end
        slowest = min((seat.consumed[stream] for seat in self._seats.values()), default=nobody)
        offset = min(self.safe(stream), slowest + WINDOW)
        if offset < log.end and not self._seats:
            self.on_unsynced()
        if offset > self._acked[stream] or again:
            self._acked[stream] = max(offset, self._acked[stream])
            self.on_ack(stream, self._acked[stream])
        log.trim(slowest - _BEHIND if self.awaited else slowest)

    def unread(self, stream: str) -> tuple[int, bytes]:
        """All output that a part's deputy may still ask for, and its offset; raises OSError."""
        log = self.logs[stream]
        start = max(log.floor, self._seen[stream] - _BEHIND)
        return start, log.read(start, log.end - start)

    def safe(self, stream: str) -> int:
        """What need not be sent again: all that was written, as long as somebody reads it; else what is on the disk."""
        return self.logs[stream].end if self._seats else min(self._synced[stream], self.logs[stream].end)

    def unsynced(self) -> dict[str, int]:
        """Streams whose disk lags behind, with what they have now; nothing while somebody reads them."""
        if self._seats:
            return {}
        return {name: log.end for name, log in self.logs.items() if log.end > self._synced[name]}

    def pressing(self) -> bool:
        """Whether the job may soon have to wait for the disk."""
        return any(end - self._synced[name] >= WINDOW // 2 for name, end in self.unsynced().items())

    def sync(self, ends: dict[str, int]) -> None:
        """Wait for the disk (in a thread); raises OSError."""
        for name in ends:
            self.logs[name].sync()

    def synced(self, ends: dict[str, int]) -> None:
        """The disk has the streams up to these offsets."""
        for name, end in ends.items():
            self._synced[name] = max(self._synced[name], min(end, self.logs[name].end))
            self._acknowledge(name)

    def not_synced(self, ends: dict[str, int]) -> None:
        """The disk failed: what was written since may be nowhere (a second sync would not say so), so it must come
        again from the owner, who has it still.
        """
        for name in ends:
            log = self.logs[name]
            if not self._seats and log.end > self._synced[name] >= log.floor:
                log.end = self._synced[name]
                self._seen[name] = min(self._seen[name], log.end)

    def acknowledge_all(self) -> None:
        """Say again what is acknowledged (the owner is new or was restarted)."""
        for stream in STREAMS:
            if self.logs[stream].end:
                self._acknowledge(stream, again=True)

    def drained(self, viewer: Viewer) -> bool:
        """Whether this deputy has been sent all output; what others still wait for is no matter to it."""
        seat = self._seats.get(viewer)
        return seat is None or all(seat.sent[name] >= log.end for name, log in self.logs.items())

    # -- deputies

    def attach(self, viewer: Viewer, offsets: tuple[int, int, int], replay: int = 0) -> None:
        """Seat a deputy; offset -1 means: what nobody has seen yet, and `replay` bytes before that."""
        sent = {}
        for name, offset in zip(STREAMS, offsets, strict=True):
            log = self.logs[name]
            start = self._seen[name] - replay if offset < 0 else offset
            sent[name] = max(start, log.floor)
        seat = self._seats[viewer] = _Seat(viewer, sent)
        for name in STREAMS:
            self._take_back(seat, name)  # it saw what has been forgotten since
            self._feed(seat, name)

    def detach(self, viewer: Viewer) -> None:
        """The deputy is gone; the job no longer waits for it."""
        if self._seats.pop(viewer, None):
            for name in STREAMS:
                self._acknowledge(name)

    def abandon(self) -> None:
        """Stop waiting for a part's deputy: it has died."""
        self.awaited = False
        self.acknowledge_all()

    def consumed(self, viewer: Viewer, stream: str, offset: int) -> None:
        """The deputy has written everything before `offset`."""
        seat = self._seats.get(viewer)
        if seat is None or stream not in seat.sent or not seat.consumed[stream] < offset <= seat.sent[stream]:
            return
        seat.consumed[stream] = offset
        self._seen[stream] = max(self._seen[stream], offset)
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

    # -- input and signals: deputies -> owner

    def type(self, offset: int, data: bytes, eof: bool) -> None:
        """Typed bytes of a deputy; only the next ones in order are accepted, within the window."""
        if self.eof_at is not None or offset > self.typed:
            return
        data = data[self.typed - offset :] if offset < self.typed else data
        if self.typed - self.taken + len(data) > 2 * WINDOW:
            return
        start = self.typed
        if data:
            self._pending.append((start, data))
            self.typed += len(data)
        if eof:
            self.eof_at = self.typed
        if data or eof:
            self.on_input(start, data, eof)

    @property
    def next_typed(self) -> int:
        """The offset of the next typed byte; -1 until the owner has told how far its numbers are."""
        return self.typed if self._early is None else -1

    def input_state(self, again: bool = False) -> requests.InputState:
        """What deputies must know of their typed bytes."""
        offset, size = self._wanted
        return requests.InputState(
            self.next_typed, self.taken, again, size if offset == self.typed else 0, self._closed
        )

    def want(self, offset: int, size: int) -> None:
        """Note that a part waits for up to `size` bytes of an input that it shares, having got all before `offset`."""
        wanted = offset, max(0, min(size, CHUNK))
        if wanted != self._wanted:
            self._wanted = wanted
            self.tell(self.input_state())

    def closed(self, streams: tuple[int, int, int]) -> None:
        """Note where a part has closed its standard streams, so that its deputy closes them too."""
        if self.awaited and streams != self._closed:
            self._closed = streams
            self.tell(self.input_state())

    def took_input(self, offset: int) -> None:
        """The owner has everything typed before `offset`, under its current epoch; kept while a move is open."""
        if self.moving or self.saving or offset <= self.taken:
            return
        self.taken = min(offset, self.typed)
        while self._pending and self._pending[0][0] + len(self._pending[0][1]) <= self.taken:
            self.on_forget(*self._pending.popleft())
        self.tell(self.input_state())

    @property
    def forgotten(self) -> int:
        """Input before this offset cannot be sent again from here."""
        return self._pending[0][0] if self._pending else self.typed

    def begin_again(self, forget_input: bool) -> None:
        """The job goes on from a checkpoint: signals that wait get their numbers when it says how far it was."""
        self._early = [*(signum for _, signum in self._signals), *(self._early or ())]
        self._signals.clear()
        self.signal_seq = 0
        self._keep_signals()
        if forget_input:
            self._pending.clear()
            self.typed, self.taken, self.eof_at = 0, 0, None

    def adopt_input(self, taken: int, sig_taken: int) -> None:
        """The owner's first word: after a restart of this engine it is all that is known of what was typed."""
        first, early, self._early = self._early is not None, self._early or (), None
        gap = taken > self.typed
        self.typed = max(self.typed, taken)
        if first or gap:
            # Until now a deputy that knew more than we did spoke into a gap, and a new one had no number to begin with.
            self.tell(self.input_state(again=gap))
        self.took_input(taken)
        self.signal_seq = max(self.signal_seq, sig_taken)
        self.took_signals(sig_taken)
        for signum in early:
            self.signal(signum)

    def resend_input(self, taken: int, sig_taken: int) -> None:
        """Give the owner (again) all that it has not taken."""
        for start, data in tuple(self._pending):
            skip = max(0, taken - start)
            if skip < len(data):
                self.on_input(start + skip, data[skip:], False)
        if self.eof_at is not None:
            self.on_input(self.eof_at, b"", True)
        for seq, signum in tuple(self._signals):
            if seq > sig_taken:
                self.on_signal(seq, signum)

    def signal(self, signum: int) -> bool:
        """Number a signal and keep it until the owner has applied it; False: too many are kept."""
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
        """The signals that a copy must still get which has taken so many."""
        return (*(signum for seq, signum in self._signals if seq > taken), *(self._early or ()))

    def _keep_signals(self) -> None:
        early = [(0, signum) for signum in self._early or ()]
        with contextlib.suppress(OSError):  # a full disk: they are in memory, which is as good while the engine lives
            self._signal_file.save([*self._signals, *early])

    def took_signals(self, seq: int) -> None:
        """The owner has applied every signal up to `seq`; kept while a move is open."""
        before = len(self._signals)
        while not (self.moving or self.saving) and self._signals and self._signals[0][0] <= seq:
            self._signals.popleft()
        if len(self._signals) != before:
            self._keep_signals()

    @property
    def waiting(self) -> bool:
        """Whether something typed or a signal has not been taken yet."""
        return bool(self._pending or self._signals)

    @property
    def signalled(self) -> bool:
        """Whether a signal has not been taken yet."""
        return bool(self._signals or self._early)

    def close(self) -> None:
        """Close the log files."""
        for log in self.logs.values():
            log.close()
