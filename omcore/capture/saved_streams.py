"""The entry "relay" of relay.img: a job's standard streams, further pipes and terminal, with all bytes on their way.

A shim writes it (`shim/stdio.py`), and so does whoever saves a tree that had none (`outsider.py`).  Engines read it.
"""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec
from msgspec import UNSET, UnsetType

from omcore.capture.stored import RelayEntry, Row

Count = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]


class SavedStream(Row):
    """An output stream.  `kept` has its unacknowledged bytes, from the offset `base` on."""

    base: int
    kept: bytes
    at_end: bool


class SavedTerminal(Row):
    """The job's terminal."""

    key: str  # CRIU's name for it
    mode: bytes  # from `pod_terminal.pack_terminal`
    rows: int
    cols: int
    foreground: int  # a process group


class SavedKeyboard(Row):
    """See `shim/keyboard.py`."""

    typed: int
    first_mode: bytes


class SavedChannel(Row):
    """The pipe for a descriptor above 2: see `shim/inherited/channels.py`."""

    number: Count
    kind: Literal["in", "out", "broken"]
    inode: Count
    offset: Count
    mark: Count  # how much of an output was sent, or of an input confirmed
    kept: bytes


class SavedFileInput(Row):
    """See `FileInput` in `shim/inherited/shared_input.py`."""

    start: int
    size: int
    at: int
    known_from: int
    asks: bool
    known: bytes


class SavedInput(Row):
    """A standard input that the job shares with its caller."""

    confirmed: int
    file: SavedFileInput | None = None  # None: it is a pipe


class SavedFileOutput(Row):
    """See `shim/inherited/file_output.py`."""

    number: int
    position: int
    size: int
    appends: bool
    at: int
    serial: int
    is_served: bool
    steps: bytes


class SavedNamedFiles(msgspec.Struct, frozen=True):
    """See `shim/inherited/named_files.py`."""

    positions: list[tuple[Count, Count]]  # by the caller's descriptors
    holders: list[tuple[Count, Count, Count]]  # the caller's descriptor, and a process and descriptor of the job
    is_announced: bool


class OutputName(msgspec.Struct, frozen=True):
    """The fields of a `types.RedirectedFile` that say which file it is."""

    number: int
    path: str = ""
    inode: int = 0
    is_near: bool = False


class SavedRedirections(Row):
    """See `shim/inherited/redirections.py`."""

    joined: bool
    input: SavedInput | None
    outputs: list[SavedFileOutput]
    told: list[int]  # the streams whose loss was reported
    named: SavedNamedFiles
    names: list[OutputName]
    lockable: list[int]


class SavedStreams(msgspec.Struct, kw_only=True):
    """The whole entry.  A field that may be unset is missing in older images, or in those of a tree without a pod."""

    tty: list[int]  # the standard streams that are the terminal
    inodes: list[int | str]  # CRIU's names of the others, or 0; paths only if the job has just left its host
    capacity: list[int]
    streams: dict[str, SavedStream]  # by the names of `frames.STREAMS`
    taken: int  # from here to `eof_at`: see `shim/job_input.py`
    queue: bytes
    unread: bytes
    shared: bool | UnsetType = UNSET
    eof_at: int
    signals: int  # how many the job has taken
    channels: list[SavedChannel] | UnsetType = UNSET
    channel_failed: bool | UnsetType = UNSET
    redirections: SavedRedirections | UnsetType = UNSET
    keyboard: SavedKeyboard | UnsetType | None = UNSET
    pty: SavedTerminal | None

    @property
    def received(self) -> int:
        """The offset of the next byte of input that the job's home must send."""
        return self.taken + len(self.queue)


ENTRY = RelayEntry("relay", SavedStreams)
