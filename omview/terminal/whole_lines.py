"""Prints a job's output in whole lines, so that the lines of two jobs never mix."""

from __future__ import annotations

from collections.abc import Callable

from omcore.protocol import requests
from omcore.protocol.frames import STREAMS
from omview.terminal.repeats import Repeats

LINE_MOST = 1 << 20  # unterminated lines are flushed at this size


class WholeLines:
    """Collects the output of one job, and passes each byte of it to `write` once."""

    def __init__(self, write: Callable[[str, bytes], None]) -> None:
        self._write = write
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
            if end := len(kept) if len(kept) > LINE_MOST else kept.rfind(b"\n") + 1:
                self._kept[name] = kept[end:]
                self._write(name, kept[:end])

    def take(self, item: requests.Output) -> None:
        """Add a chunk of output and print any complete lines.  Bytes already received are skipped."""
        name = item.stream
        if new := item.data[max(0, self._had[name] - item.offset) :]:
            self._had[name] = item.offset + len(item.data)
            self._kept[name] += self._repeats[name].take(self._had[name] - len(new), new)
            if not (self._suspect and self._suspect[name].startswith(self._kept[name])):
                self.release()

    def rewind(self, item: requests.Rewound) -> None:
        """Prepare for a restarted job to send one output stream again from `item.offset`."""
        self._had[item.stream] = min(self._had[item.stream], item.offset)
        self._repeats[item.stream].rewind(item.offset)

    def flush(self) -> None:
        """Print the rest, with a final newline because another job's output may follow."""
        self.release()
        for name, kept in self._kept.items():
            if rest := kept + self._repeats[name].finish():
                self._kept[name] = b""
                self._write(name, rest + b"\n")

    def discard(self) -> None:
        """Drop what has not been printed."""
        self._kept = dict.fromkeys(STREAMS, b"")
