"""Prints a job's output in whole lines, so that the lines of two jobs never mix."""

from __future__ import annotations

import tempfile
from collections.abc import Callable
from typing import IO

from omcore.errors import Refused
from omcore.protocol import requests
from omcore.protocol.frames import STREAMS
from omview.terminal.repeats import Repeats

IN_MEMORY = 1 << 20  # of an unfinished line; more waits in a temporary file


class WholeLines:
    """Collects the output of one job, and passes each byte of it to `write` once."""

    def __init__(self, write: Callable[[str, bytes], None], is_data: bool) -> None:
        """With `is_data`, standard output goes to a file or a pipe.

        It then gets no byte that the job has not written.  From a zero byte on it is no text, which could be cut at
        newlines, so the rest is printed in one piece when the job ends.
        """
        self._write = write
        self._is_data = is_data
        self._is_binary = False
        self._set_aside: dict[str, IO[bytes]] = {}  # what comes before `_kept`
        self._had = dict.fromkeys(STREAMS, 0)
        self._kept = dict.fromkeys(STREAMS, b"")
        self._repeats = {name: Repeats() for name in STREAMS}
        self._suspect: dict[str, bytes] = {}

    @property
    def differs(self) -> bool:
        """Whether the job was restored to an earlier point and then wrote different output."""
        return any(one.differs for one in self._repeats.values())

    @property
    def offsets(self) -> tuple[int, int, int]:
        """How much of each stream has arrived, in the order of `Attach.offsets`."""
        return self._had["out"], self._had["err"], self._had["tty"]

    def hold_if_equal(self, out: bytes, err: bytes) -> None:
        """Print nothing for as long as the job writes just this.

        A job that runs short tasks repeats the output of the last one at its end, if the next has not started.
        """
        if not any(self.offsets):
            self._suspect = {"out": out, "err": err, "tty": b""}

    def release(self) -> None:
        """Print what `hold_if_equal` has held back."""
        self._suspect = {}
        for name, kept in self._kept.items():
            if not (name == "out" and self._is_binary) and (end := kept.rfind(b"\n") + 1):
                self._kept[name] = kept[end:]
                self._print(name, kept[:end])
            elif len(kept) > IN_MEMORY:
                self._kept[name] = b""
                self._put_aside(name, kept)

    def take(self, item: requests.Output) -> None:
        """Add a chunk of output and print any complete lines.  Bytes already received are skipped."""
        name = item.stream
        if new := item.data[max(0, self._had[name] - item.offset) :]:
            self._had[name] = item.offset + len(item.data)
            self._is_binary |= self._is_data and name == "out" and b"\0" in new
            self._kept[name] += self._repeats[name].take(self._had[name] - len(new), new)
            if not (self._suspect and self._suspect[name].startswith(self._kept[name])):
                self.release()

    def rewind(self, item: requests.Rewound) -> None:
        """Prepare for a restarted job to send one output stream again from `item.offset`."""
        self._had[item.stream] = min(self._had[item.stream], item.offset)
        self._repeats[item.stream].rewind(item.offset)

    def flush(self, is_cut_short: bool = False) -> None:
        """Print the rest.  A newline ends it if it is for a person to read, or if the job could not finish it."""
        self.release()
        for name, kept in self._kept.items():
            if (rest := kept + self._repeats[name].finish()) or name in self._set_aside:
                self._kept[name] = b""
                is_exact = name == "out" and self._is_data and (self._is_binary or not is_cut_short)
                self._print(name, rest if is_exact else rest + b"\n")

    def discard(self) -> None:
        """Drop what has not been printed."""
        self._kept = dict.fromkeys(STREAMS, b"")
        while self._set_aside:
            self._set_aside.popitem()[1].close()

    def _put_aside(self, name: str, data: bytes) -> None:
        try:
            if name not in self._set_aside:
                self._set_aside[name] = tempfile.TemporaryFile(buffering=0)  # noqa: SIM115  # closed by `_print`
            while data:
                data = data[self._set_aside[name].write(data) :]
        except OSError as error:
            text = (
                f"The list is cancelled, because a temporary file for its output cannot be written: {error.strerror}."
            )
            raise Refused(text, "Set TMPDIR to a directory with more room.") from error

    def _print(self, name: str, end: bytes) -> None:
        if file := self._set_aside.pop(name, None):
            with file:
                file.seek(0)
                while piece := file.read(IN_MEMORY):
                    self._write(name, piece)
        self._write(name, end)
