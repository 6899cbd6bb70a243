"""The protocol between an engine and a deputy: frames of `protocol/frames.py` on a unix stream socket.

The deputy greets with `HELLO`; the engine answers `ATTACHED` once it knows the job, and then frames flow both
ways.  Offsets are absolute from the job's start, as everywhere.
"""

from __future__ import annotations

import struct

# deputy -> engine
K_HELLO = 32  # packed {"job", "offsets": [out, err, tty] already written; -1: none yet}
K_TYPED = 33  # frames.IN, bytes
K_TYPED_EOF = 34  # frames.IN
K_WROTE = 35  # frames.OUT: all before this offset is written
K_SIGNALLED = 36  # frames.SIGNAL, again until K_SIGNAL_TAKEN
K_WINDOW = 37  # frames.SIZE
K_BROKEN = 38  # one byte, the stream: nobody reads it any more
K_PIECE = 39  # a piece of `protocol/pieces.py`; in both directions, for an adopted program
# engine -> deputy
K_ATTACHED = 48  # packed {"typed"}: the offset of the next typed byte; -1: not known yet
K_PRINTED = 49  # frames.OUT, bytes
K_REWOUND = 50  # frames.OUT: what comes after this offset is printed once more
K_INPUT = 51  # INPUT
K_JOB_STOPPED = 52  # one byte, the signal
K_NOTICE = 53  # UTF-8
K_JOB_ENDED = 54  # packed {"status": number or None, "text"}
K_SIGNAL_TAKEN = 55  # no payload
K_WANTED = 56  # frames.WANTED: read this much of a shared input, once
K_CLOSED = 57  # CLOSED, to the deputy of a part
K_OWN_STOP = 62  # OWN_STOP, to the deputy of a part
K_FAMILY = 63  # FAMILY and the last signals for the parent, to the deputy of a part

OWN_STOP = struct.Struct("<3QB")  # how much the part has printed on each stream; the signal that has stopped it
FAMILY = struct.Struct("<Q?")  # how many signals the part has sent to its parent; whether it has had a child
CLOSED = struct.Struct("<3q")  # where the part has closed its input, output and errors; -1: it has not
INPUT = struct.Struct("<QqB")  # acknowledged offset, next offset (-1: unknown), 1 to resend from there
