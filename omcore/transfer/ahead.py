"""Copies a running job's memory in rounds, inside the source's transfer worker.

`omcore/shim/ahead/` selects the pages.  Unless the move is streamed, both nodes store each page.
"""

from __future__ import annotations

import contextlib
import os
import socket
import time
from collections.abc import Callable

from omcore.common import faults
from omcore.protocol import records
from omcore.shim.ahead import protocol
from omcore.transfer import rounds
from omcore.transfer.frames import CHUNK, PATCH, PLACE, STORED, TransferConnection
from omcore.transfer.preallocation import Ballast
from omcore.transfer.reports import PROGRESS_S, Say

_FIRST_LOOK_S, _LOOK_S = 0.02, 0.25  # the time between looks doubles from one to the other
_MOST_PAUSE_S = 1.0  # after which the destination hears of us again
_LOOK_SHARE = 20  # scanning a large job is slow, and may take only one part in this many of the time
_TOO_FAST = "it writes to its memory faster than that can be sent"


class _GiveUp(Exception):
    """Abandons copying ahead in favour of a plain move; the message gives the reason."""


class Ahead:
    """The copy-ahead rounds of one move.  The job's pages stay write-protected until `pod` is closed."""

    def __init__(
        self,
        pod: socket.socket,
        link: TransferConnection,
        send: Callable[[memoryview], None],
        ballast: Ballast,
        say: Say,
    ) -> None:
        self._pod = pod
        self._link = link
        self._send = send
        self._ballast = ballast
        self._say = say
        self._buffer = memoryview(bytearray(CHUNK))
        self._round = self._sent = self._planned = 0
        self._began = self._report_at = time.monotonic()
        self._top = 0  # of the store
        self._paused_s = 0.0
        self.left = self.spared = 0

    def run(self, directory: int | None, within_s: float, left_s: float, most_bytes: int) -> int:
        """Copy the running job's memory in rounds, until the rest would take `left_s` to send or `within_s` is up.

        Return the size of the file of copied pages, or 0 if copying ahead was abandoned.  Without a `directory`, only
        the destination has that file.  Raises TransferError.
        """
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
        store = -1 if directory is None else os.open(protocol.STORE, flags, 0o600, dir_fd=directory)
        why = ""
        try:
            self._rounds(store, self._began + within_s, max(left_s, rounds.LEAST_LEFT_S), most_bytes)
            size = self._top if store < 0 else os.fstat(store).st_size
        except _GiveUp as reason:
            size, self.spared, why = 0, 0, str(reason)
            self._pod.close()
            if store >= 0:
                os.unlink(protocol.STORE, dir_fd=directory)
        finally:
            if store >= 0:
                os.close(store)
        if self._sent:
            self._link.send(STORED, size.to_bytes(8, "big"))
        faults.point("source.ahead.done")
        self._report(why, last=True)
        return size

    def _rounds(self, store: int, until: float, left_s: float, most_bytes: int) -> None:
        speed = 0.0
        while True:
            began = time.monotonic()
            answer, files = self._ask(protocol.Question("round"), protocol.Round)
            try:
                runs = protocol.unpack_runs(answer.runs)
                if any(offset + length > most_bytes for _, _, length, offset in runs):
                    raise _GiveUp("its memory grows or moves too fast")
                size = sum(run[2] for run in runs)
                self._round, self._planned = self._round + 1, self._sent + size
                unread = self._copy(runs, dict(zip(answer.pids, files, strict=True)), store, until)
            finally:
                for fd in files:
                    os.close(fd)
            now = time.monotonic()
            speed = speed or size / (now - began - self._paused_s)
            why = "the network is too slow" if now > until else _TOO_FAST
            self._look(why, protocol.Question("done", unread=protocol.pack_runs(unread)))
            if now > until or rounds.enough(self._round, size, self.left, speed * left_s):
                return

    def _ask[T](self, question: protocol.Question, kind: type[T]) -> tuple[T, list[int]]:
        try:
            protocol.tell(self._pod.fileno(), question)
            answer, files = protocol.hear(self._pod.fileno())
        except OSError as error:
            raise _GiveUp("its pod does not answer") from error
        if "no" in answer:
            raise _GiveUp(records.convert(answer, protocol.Refusal).no)
        return records.convert(answer, kind), files

    def _look(self, why: str, question: protocol.Question) -> None:
        """Ask the pod how much memory is left to copy, and stop copying ahead if that is too much."""
        answer, _ = self._ask(question, protocol.Left)
        self.left, self.spared = answer.left, answer.all - answer.left
        if rounds.hopeless(self.left, answer.all):
            raise _GiveUp(why if answer.all else "it has no large private memory")

    def _copy(self, runs: list[protocol.Run], memories: dict[int, int], store: int, until: float) -> list[protocol.Run]:
        """Copy one round's page ranges; return those that were unmapped meanwhile, or for which no time was left.

        While the job writes so fast that the first round would be in vain, almost nothing is sent.  Only time can tell
        whether it keeps to a part of its memory.  If it does not, a later look gives up.
        """
        unread: list[protocol.Run] = []
        began = looked = time.monotonic()
        wait_s, left, outrun = _FIRST_LOOK_S if self._round == 1 else _LOOK_S, None, False
        for number, batch in enumerate(protocol.batches(runs, CHUNK)):
            if outrun:
                self._pause(min(looked + wait_s, until))
            now = time.monotonic()
            unread += batch if now > until else self._copy_batch(batch, memories, store)
            if number == 0:
                faults.point("source.ahead.round")
            if now >= self._report_at:
                self._report()
            if now >= looked + wait_s:
                asked = time.monotonic()
                self._look(_TOO_FAST, protocol.Question("left"))
                wait_s = min(2 * wait_s, _LOOK_S)
                if left is not None or self._round > 1:  # the rate of writing is not known before a second look
                    wait_s = max(wait_s, _LOOK_SHARE * (time.monotonic() - asked))
                if left is not None and self._round == 1:
                    outrun = self._is_outrun((self.left - left) / (asked - looked), asked - began)
                looked, left = asked, self.left
        return unread

    def _is_outrun(self, writes_per_s: float, took_s: float) -> bool:
        rest_s = (took_s - self._paused_s) * (self._planned - self._sent) / max(1, self._sent)
        return rounds.looks_hopeless(self.left, self.left + self.spared, writes_per_s, rest_s)

    def _pause(self, until: float) -> None:
        began = time.monotonic()
        time.sleep(min(max(0.0, until - began), _MOST_PAUSE_S))
        self._paused_s += time.monotonic() - began

    def _copy_batch(self, batch: list[protocol.Run], memories: dict[int, int], store: int) -> list[protocol.Run]:
        unread, places, filled = [], [], 0
        self._ballast.give(CHUNK)
        for pid, address, length, offset in batch:
            piece, whole = self._buffer[filled : filled + length], False
            with contextlib.suppress(OSError):  # unmapped, or no room in the store: CRIU has to save it
                read = os.preadv(memories[pid], [piece], address) == length
                whole = read and (store < 0 or os.pwrite(store, piece, offset) == length)
            if whole:
                self._top = max(self._top, offset + length)
                places.append(PLACE.pack(offset, length))
                filled += length
            else:
                unread.append((pid, address, length, offset))
        if filled:
            self._link.send(PATCH, b"".join(places))
            self._send(self._buffer[:filled])
            self._sent += filled
        return unread

    def _report(self, why_not: str = "", last: bool = False) -> None:
        now = time.monotonic()
        self._report_at = now + PROGRESS_S
        rate = int(self._sent / max(now - self._began, PROGRESS_S))
        self._say("round", figures=[self._round, self._sent, self._planned, rate, why_not], last=last)
