"""The protocol between an engine and a pod's shim: frames on a Unix stream socket.

A frame is `length u32 | kind u8 | payload`, little endian; `length` counts the payload.  Data frames carry raw
bytes after a fixed head, at most `BULK`; the rare control frames carry a packed value (see `pack`).
"""

from __future__ import annotations

import struct

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any

MAX_DATA = 65536
"""The usual size of a read or write: what a pipe holds."""
BULK = 240 * 1024
"""Maximum bytes of a job's standard stream in one frame or message.  Each costs the same work in Python, whatever its
size, so this is as much as fits into a message between nodes."""
MAX_PAYLOAD = 8 << 20
"""Maximum payload of any frame; the kernel's own limit for arguments and environment is 6 MiB."""
WINDOW = 256 * 1024
"""Bytes of a terminal's output that may be unacknowledged.  All of them are still shown after a ^C."""
PIPE_WINDOW = 4 * BULK
"""Bytes of a pipe that may be unacknowledged, in either direction."""
GATHER_S = 0.001
"""How long the reader of a busy pipe waits for more, to fill a piece."""
BUSY_BYTES = 4096
"""A pipe is busy if one read gives this much."""
STREAMS = ("out", "err", "tty")
"""Output streams; their index is their number in frames."""
ALONE = 0x80
"""Added to a signal that is for the job's first process, and not for its group."""
OTHERS, ONLY_OTHERS = 0x100, 0x200
"""Added at home to a signal that is also, or only, for the job's process groups other than its root's."""
STEPS = 0x400
"""Added to `ONLY_OTHERS`: in a job with a script, only the steps of `srun` get it."""
STOPPED_LIKE_PART = "M"
"""The state letter of a deputy that has stopped itself because its part had stopped."""
OUTLIVED_S = 300.0
"""A job that still runs this long after INT, HUP or QUIT from `omview kill` has not taken that as an order to end."""
STOPPED_ALONE = "A"
"""In place of the state letter "T": a deputy is stopped, and its process group is not."""
PARENT_SIGNALS = 64
"""How many of a part's last signals to its parent are kept for its deputy."""

HEAD = struct.Struct("<IB")
OUT = struct.Struct("<BQ")  # stream, offset
IN = struct.Struct("<Q")  # offset
SIGNAL = struct.Struct("<QB")  # sequence number, signal
WANTED = struct.Struct("<QI")  # offset, maximum length
SIZE = struct.Struct("<HH")  # rows, columns

# engine -> shim
K_CALL = 1  # packed {"id", "op", ...}: start, dump, undo, restore, resume; answered by one K_REPLY
K_IN = 2  # IN, bytes
K_IN_EOF = 3  # IN
K_ACK = 4  # OUT
K_SIGNAL = 5  # SIGNAL, and perhaps two bytes: the signal for the other process groups, and 1 if only for steps
K_RESIZE = 6  # SIZE
K_CLOSE = 7  # OUT; the offset means nothing
K_PIECE = 8  # a piece of `pieces.py`; in both directions
K_STAYS_AWAY = 9  # a packed `home_needs.HomeAnswer`
# shim -> engine
K_STATE = 16  # packed state; the first frame of a connection
K_REPLY = 17  # packed {"id", "ok", "text", "hint", "log", "state", ...}
K_OUT = 18  # OUT, bytes
K_OUT_EOF = 19  # OUT
K_TAKEN = 20  # IN
K_SIGNAL_TAKEN = 21  # SIGNAL
K_STOPPED = 22  # one byte: the signal; 0: resumed
K_ENDED = 23  # packed {"status", "totals", "task"}
K_WANTED = 25  # WANTED: a part waits for input that it shares with its job
K_HISTORY = 26  # the text of `omcore.host.processor.past_processors`, when a wait for an instruction begins or ends
K_IN_CLOSED = 27  # no payload: nobody reads the input any more
K_FAMILY = 28  # packed list: the fields of the message `Family`
K_TASK_DONE = 40  # packed {"task", "status", "out", "err", "use"}: see `omcore/shim/lifecycle/series.py`
K_BUG = 41  # the text of a traceback
K_AWAITED = 42  # text: the programs in the background for which a task waits after its shell has ended
K_UNPROTECTED = 45  # text: which of the job's changes to files a restart could not undo
K_NEEDS_HOME = 46  # a packed `home_needs.HomeQuestion`; no payload: no call is held any more
K_OUTPUT_WAITS = 43  # one byte: whether the job, or its end, waits until the home takes output

SERIES_S = 3.0
"""For so long after its start, a pod may take further tasks of its list."""
MAX_TASK_OUTPUT = 128 << 10
"""The most output that is sent with a task's result."""
MOST_TASK_STATUS = 127
"""A higher exit status may stand for a signal, whose cause only the end of a job can tell."""

IMAGES_FD = 20
"""Descriptor of the images directory in criu."""
JOB_FDS = (21, 22, 23)
"""Descriptors of the job's ends of new pipes, in criu."""
TTY_FD = 24
"""Descriptor of the new pty's slave, in criu."""
VERDICT_PIPE = "verdict"
VERDICT_RESUME, VERDICT_REPLACE = b"r", b"x"
"""What an engine tells the holder of a streamed part: see `shim/leaving/verdict.py`."""
PAGES_FD = 25
"""Descriptor of the connection to the page server of a streamed move, in criu."""
GATE_FD = 27
"""Descriptor of a pipe that a restoring criu reads as its configuration file; EOF lets it start."""
CHANNEL_FDS = 30
"""The first descriptor, in criu, of the new pipes that stand for the caller's descriptors above 2."""


class FrameError(ValueError):
    """The peer sent a malformed frame."""


def frame(kind: int, *parts: bytes) -> bytes:
    """Build a frame from its kind and payload parts."""
    return HEAD.pack(sum(map(len, parts)), kind) + b"".join(parts)


class Splitter:
    """Cuts a byte stream into frames; raises FrameError on an impossible length."""

    def __init__(self) -> None:
        self._rest = b""

    def feed(self, data: bytes) -> Iterator[tuple[int, bytes]]:
        """Yield (kind, payload) for every frame that `data` completes; take them all before feeding more."""
        if self._rest:
            data = self._rest + data
        start = 0
        while len(data) - start >= HEAD.size:
            length, kind = HEAD.unpack_from(data, start)
            if length > MAX_PAYLOAD:
                raise FrameError(f"frame of {length} bytes")
            end = start + HEAD.size + length
            if len(data) < end:
                break
            payload = data[start + HEAD.size : end]
            start = end
            yield kind, payload
        self._rest = data[start:]


def pack(value: Any) -> bytes:
    """Encode None, bool, int (64 bits), bytes, str, list, tuple or dict with str keys; tuples decode as lists.

    JSON is not used because it takes 17 ms to import and cannot hold raw bytes.
    """
    out = bytearray()
    _pack(value, out)
    return bytes(out)


def _pack(value: Any, out: bytearray) -> None:
    if isinstance(value, str):  # first, because a fingerprint is packed in the freeze and consists of these
        raw = value.encode("utf-8", "surrogateescape")
        out += b"s%d;%b" % (len(raw), raw)
    elif value is None or value is True or value is False:
        out += {None: b"n", True: b"t", False: b"f"}[value]
    elif isinstance(value, int):
        out += b"i%d;" % value
    elif isinstance(value, (bytes, bytearray, memoryview)):
        out += b"b%d;" % len(value)
        out += value
    elif isinstance(value, (list, tuple)):
        out += b"l%d;" % len(value)
        for item in value:
            _pack(item, out)
    elif isinstance(value, dict):
        out += b"d%d;" % len(value)
        for key, item in value.items():
            _pack(key, out)
            _pack(item, out)
    else:
        raise TypeError(f"cannot pack {type(value).__name__}")


def unpack(data: bytes) -> Any:
    """Decode the output of `pack`; raises FrameError for malformed data."""
    try:
        value, end = _unpack(data, 0, 0)
    except (ValueError, IndexError, TypeError) as error:
        raise FrameError(str(error)) from error
    if end != len(data):
        raise FrameError("bytes after the value")
    return value


def _unpack(data: bytes, at: int, depth: int) -> tuple[Any, int]:
    kind = data[at : at + 1]
    if kind in (b"n", b"t", b"f"):
        return {b"n": None, b"t": True, b"f": False}[kind], at + 1
    stop = data.index(b";", at, at + 24)
    number = int(data[at + 1 : stop])
    at = stop + 1
    if kind == b"i":
        return number, at
    if number < 0 or number > len(data) - at or depth > 8:
        raise FrameError("bad length")
    if kind in (b"b", b"s"):
        raw = data[at : at + number]
        return (raw if kind == b"b" else raw.decode("utf-8", "surrogateescape")), at + number
    if kind == b"l":
        items = []
        for _ in range(number):
            item, at = _unpack(data, at, depth + 1)
            items.append(item)
        return items, at
    if kind == b"d":
        table = {}
        for _ in range(number):
            key, at = _unpack(data, at, depth + 1)
            if not isinstance(key, str):
                raise FrameError("key is not text")
            table[key], at = _unpack(data, at, depth + 1)
        return table, at
    raise FrameError(f"unknown kind {kind!r}")


def is_signal(number: int) -> bool:
    """Return whether this is the number of a signal, with or without the flags that say whom it is for."""
    return 1 <= number & ~(ALONE | OTHERS | ONLY_OTHERS | STEPS) <= 64
