"""The protocol between a job's shim and `omview run` or a deputy, for the job's descriptors above 2.

Each such descriptor is a pipe in the pod, which stands for a file or pipe that only `omview run` has.  The engines pass
pieces along without reading them and may lose or repeat any, so all state is at the two ends.  The shim sends one piece
and repeats it until it is answered; `omview run` only answers.

    output    shim: the bytes from `offset` on          answer: all before `offset` is written
    input     shim: the job has read up to `offset`     answer: the bytes from `offset` on

Imported by the shim as well: only `struct` may be imported here.
"""

from __future__ import annotations

import struct

MOST_DESCRIPTORS = 32
MOST_DATA = 240 * 1024
"""Bytes in a piece: with its head it fits every message that carries it."""

MORE = 0
END = 1
"""From the shim: nothing follows.  In an answer: close the pipe."""
LOST = 2
"""From the shim: the job was restarted from an earlier point, and the descriptor cannot be rewound to it."""

ALL = 0
"""In place of a descriptor.  With MORE: `omview run` has connected.  With END: it is gone for good."""
KEYS = 1
"""In place of a descriptor: the terminal of an adopted job (`shim/keyboard.py`).  With END, from its home: the
job has no deputy.  With LOST, from its deputy: nobody has typed this end of input, for the terminal has hung up."""
NICE = 2
"""In place of a descriptor, from the home of an adopted job: the offset is the nice value of its deputy, plus 20."""
FILE_CALL = 0xFFFFFFFF
"""In place of a descriptor: a call on a file that an adopted job's deputy writes (`shim/trapped/deputy_files.py`)."""
INPUT_AT, INPUT_FROM = 0xFFFFFFF0, 0xFFFFFFF1
"""In place of a descriptor (`shim/inherited/shared_input.py`): the job reads its standard input at this position; it
needs the file's bytes from this position on, with END if all of the file had come once."""
STEPS = {1: 0xFFFFFFF2, 2: 0xFFFFFFF3}
"""In place of descriptor 1 and 2 (`shim/inherited/file_output.py`): the steps from this number on.  The answer has the
number of the next."""
HAS_INPUT, POSITIONS = 0xFFFFFFF4, 0xFFFFFFF5
"""In place of a descriptor (`shim/inherited/named_files.py`): the offset has bit N set if the job has the file of
standard stream N itself; the data is a `POSITION` for each file that it has."""
POSITION = struct.Struct("<QQ")
"""A descriptor of the caller, and where the job has left its file."""
LOCK = 0xFFFFFFF6
"""In place of a descriptor (`shim/inherited/stream_locks.py`): try the `LOCK_CALL` whose number is the offset.  The
answer has its errno: 0 for success, and EINPROGRESS while earlier output is on its way."""
LOCK_CALL = struct.Struct("<IIQ")
"""A descriptor, an operation of flock(), and the offset of the standard output or error that precedes it."""
REPORTS = (INPUT_AT, POSITIONS)
"""The job's home confirms these itself, because the job's end must not wait for a caller who may be gone."""
OF_REDIRECTIONS = (*REPORTS, INPUT_FROM, HAS_INPUT, LOCK, *STEPS.values())
SEEKS, TRUNCATES, SYNCS = range(3)
STEP = struct.Struct("<BQQQ")
"""What is done to an output file, at which offset of its stream, and its position and size afterwards."""

_HEAD = struct.Struct("<IQB")


def pack(fd: int, offset: int, flag: int = MORE, data: bytes = b"") -> bytes:
    """Encode one message about a job's descriptor above 2: descriptor, offset, flag and data."""
    return _HEAD.pack(fd, offset, flag) + data


def unpack(piece: bytes) -> tuple[int, int, int, bytes] | None:
    """Decode a message into descriptor, offset, flag and data; None if it is malformed."""
    if not _HEAD.size <= len(piece) <= _HEAD.size + MOST_DATA:
        return None
    fd, offset, flag = _HEAD.unpack_from(piece)
    return fd, offset, flag, piece[_HEAD.size :]
