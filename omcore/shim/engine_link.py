"""The shim's side of the engine's connection: what to send is derived from the state, so nothing piles up."""

from __future__ import annotations

import os
from typing import Any

from omcore.common import bulk
from omcore.host.processor.past_processors import History
from omcore.protocol import frames, records
from omcore.protocol.home_needs import HomeQuestion
from omcore.shim import answers
from omcore.shim.job_input import Input
from omcore.shim.stdio import Relay


def call_in(payload: bytes) -> dict[str, Any]:
    """Return the fields of the call in the payload of a frame; raises FrameError."""
    call = frames.unpack(payload)
    if not (isinstance(call, dict) and isinstance(call.get("op"), str) and "id" in call):
        raise frames.FrameError("not a call")
    return call


def _has_more_to_show(relay: Relay) -> bool:
    """Return whether the job's terminal has unsent output.  An editor restores the screen just before it stops."""
    if (stream := relay.streams.get("tty")) is None:
        return False
    if stream.fd >= 0 and not stream.full:
        stream.read()
    return stream.sent < stream.buffered


class EngineConnection:
    """One connected engine.  At most one data frame and a few control frames wait for the socket."""

    def __init__(self, fd: int) -> None:
        self.fd = fd
        bulk.make_room(fd, frames.BULK)
        self.splitter = frames.Splitter()
        self.ready = False  # the state was sent
        self._waiting = bytearray()
        self._told_taken = -1
        self._told_signals = -1
        self._told_stop = 0
        self._told_wanted = (0, 0)
        self._told_end = self._told_refused = self._told_waits = False
        self._told_waits_at = 0
        self.family: tuple[object, ...] = (False, 0, b"", "", None, None)
        self._told_family: tuple[object, ...] = self.family
        self.awaited = self._told_awaited = ""
        self.shut_down = False  # as in `Job`
        self.remains = ""  # why a second run that has ended is not done
        self.use: answers.UseCount | None = None  # of the job that has ended
        self.unprotected = self._told_unprotected = ""
        self.question: HomeQuestion | None = None
        self._told_question: HomeQuestion | None = None

    def read(self) -> bytes:
        """Read from the engine; return b"" at EOF, and raise BlockingIOError if no data is ready."""
        try:
            return os.read(self.fd, 1 << 18)
        except ConnectionError:
            return b""

    def reply(self, answer: dict[str, Any]) -> None:
        """Queue the answer to a call."""
        self._waiting += frames.frame(frames.K_REPLY, frames.pack(answer))

    def greet(self, state: answers.PodState) -> None:
        """Queue the first message to a newly connected engine: the pod's complete state."""
        self._waiting += frames.frame(frames.K_STATE, records.pack(state))
        self._told_taken = state.taken
        self._told_signals = state.signals
        self._told_stop = state.stopped
        self.ready = True

    def tell_state(self, state: answers.PodState) -> None:
        """Queue the pod's state again, because the job has another root, or has left daemons."""
        if self.ready:
            self._waiting += frames.frame(frames.K_STATE, records.pack(state))
            self._told_waits, self._told_question = False, None

    def tell_bug(self, traceback: str) -> None:
        """Queue a traceback for the engine's log."""
        self._waiting += frames.frame(frames.K_BUG, traceback.encode(errors="replace")[-frames.MAX_DATA :])

    def tell_result(self, result: answers.TaskResult) -> None:
        """Queue the result of a task in a series."""
        self._waiting += frames.frame(frames.K_TASK_DONE, records.pack(result))

    def tell_history(self, history: History | None) -> None:
        """Queue a message that the job is, or is no longer, stopped at an instruction that this processor lacks."""
        if self.ready and history and history.waits_at != self._told_waits_at and len(self._waiting) < frames.WINDOW:
            self._told_waits_at = history.waits_at
            self._waiting += frames.frame(frames.K_HISTORY, str(history).encode())

    def queue_piece(self, piece: bytes) -> None:
        """Queue a message for `omview run` about a descriptor above 2; if the engine lags, drop it, as it is resent."""
        if len(self._waiting) < frames.WINDOW:
            self._waiting += frames.frame(frames.K_PIECE, piece)

    def send(self, relay: Relay | None, stopped: int, status: int | None, quiet: bool, task: int = 0) -> bool:
        """Write as much as the socket takes; return True if data remains.  Raises OSError if the engine is gone.

        `quiet`: send no output (a restored copy that has not been resumed).  `task`: the last one of a series.
        """
        if not self.ready:
            return False
        while True:
            if not self._waiting:
                early = stopped and not (self._told_stop or quiet) and relay and _has_more_to_show(relay)
                self._tell(relay, 0 if early else stopped)
            if self._waiting:
                if not self._flush():
                    return True
                continue
            if relay is None or quiet:
                return False
            if not self._send_output(relay):
                if status is not None and not self._told_end and self._all_told(relay):
                    status = status or int(relay.channels.failed or relay.redirections.failed)
                    totals = {s.name: s.made for s in relay.streams.values()}
                    end = answers.JobEnd(
                        status, totals, task, shut_down=self.shut_down, remains=self.remains, use=self.use
                    )
                    self._waiting += frames.frame(frames.K_ENDED, records.pack(end))
                    self._told_end = True
                    continue
                if not self._waiting:
                    return False

    def _flush(self) -> bool:
        try:
            count = os.write(self.fd, self._waiting)
        except BlockingIOError:
            return False
        del self._waiting[:count]
        return not self._waiting

    def _tell(self, relay: Relay | None, stopped: int) -> None:
        if relay and self._is_worth_telling(relay.input):
            self._told_taken = relay.input.taken
            self._waiting += frames.frame(frames.K_TAKEN, frames.IN.pack(self._told_taken))
        if relay and relay.signals_taken != self._told_signals:
            self._told_signals = relay.signals_taken
            self._waiting += frames.frame(frames.K_SIGNAL_TAKEN, frames.SIGNAL.pack(self._told_signals, 0))
        if relay and relay.input.wanted != self._told_wanted:
            self._told_wanted = relay.input.wanted
            self._waiting += frames.frame(frames.K_WANTED, frames.WANTED.pack(*self._told_wanted))
        if relay and relay.input.refused and not self._told_refused:
            self._told_refused = True
            self._waiting += frames.frame(frames.K_IN_CLOSED)
        if relay and relay.output_waits != self._told_waits:
            self._told_waits = relay.output_waits
            self._waiting += frames.frame(frames.K_OUTPUT_WAITS, bytes((self._told_waits,)))
        if self.awaited != self._told_awaited:
            self._told_awaited = self.awaited
            self._waiting += frames.frame(frames.K_AWAITED, self.awaited.encode())
        if self.unprotected != self._told_unprotected:
            self._told_unprotected = self.unprotected
            self._waiting += frames.frame(frames.K_UNPROTECTED, os.fsencode(self.unprotected))
        if self.question != self._told_question:
            self._told_question = self.question
            self._waiting += frames.frame(frames.K_NEEDS_HOME, records.pack(self.question) if self.question else b"")
        if self.family != self._told_family:
            self._told_family = self.family
            self._waiting += frames.frame(frames.K_FAMILY, frames.pack(list(self.family)))
        if stopped != self._told_stop:
            self._told_stop = stopped
            self._waiting += frames.frame(frames.K_STOPPED, bytes((stopped,)))

    def _is_worth_telling(self, entry: Input) -> bool:
        """Return whether to tell what the job has taken.  While it has more to read, once for each piece is enough."""
        if entry.queue and not entry.is_pty and 0 <= self._told_taken <= entry.taken:
            return entry.taken - self._told_taken >= frames.BULK
        return entry.taken != self._told_taken

    def _send_output(self, relay: Relay) -> bool:
        """Send the next piece of each stream; False when there was none (or the socket is full)."""
        moved = False
        for stream in relay.streams.values():
            start = stream.sent - stream.base
            end = stream.buffered if stream.held_from is None else min(stream.held_from, stream.buffered)
            size = min(end - stream.sent, frames.BULK)
            if size > 0 and not self._waiting:
                self._send_piece(stream.number, stream.sent, stream.kept, start, size)
                stream.sent += size
                moved = True
            elif stream.fd < 0 and not stream.eof_sent and stream.sent == stream.made:
                self._waiting += frames.frame(frames.K_OUT_EOF, frames.OUT.pack(stream.number, stream.made))
                stream.eof_sent = True
        return moved

    def _send_piece(self, number: int, offset: int, kept: bytearray, start: int, size: int) -> None:
        head = frames.HEAD.pack(frames.OUT.size + size, frames.K_OUT) + frames.OUT.pack(number, offset)
        with memoryview(kept) as view, view[start : start + size] as piece:
            try:
                count = os.writev(self.fd, (head, piece))
            except BlockingIOError:
                count = 0
            if count < len(head) + size:
                rest = head[count:] + bytes(piece[max(0, count - len(head)) :])
                self._waiting += rest

    def _all_told(self, relay: Relay) -> bool:
        terminal_is_restored = relay.keyboard is None or relay.keyboard.settled()
        is_settled = relay.channels.settled() and relay.redirections.settled()
        return all(s.eof_sent for s in relay.streams.values()) and is_settled and terminal_is_restored

    def close(self) -> None:
        """Close the connection to the engine."""
        os.close(self.fd)
