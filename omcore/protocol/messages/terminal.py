"""Between a job's home and the node that runs it: bytes of its terminal or pipes, signals, window sizes."""

from __future__ import annotations

from typing import Annotated

import msgspec

from omcore.handoff.outcome import Why
from omcore.types import JobId
from omcore.types.use import Reading


class StreamOut(msgspec.Struct, frozen=True):
    """Output of a job, from its runner to its home."""

    job: JobId
    generation: int
    epoch: int
    stream: str
    offset: int
    data: bytes


class StreamAck(msgspec.Struct, frozen=True):
    """Acknowledges that home has received a job's output stream up to `offset`."""

    job: JobId
    stream: str
    offset: int


class StreamIn(msgspec.Struct, frozen=True):
    """Typed bytes, from home to runner; `eof`: nothing comes after them."""

    job: JobId
    offset: int
    data: bytes
    eof: bool = False


class Causes(msgspec.Struct, frozen=True):
    """What a home has recorded about the coming end of a job.  Its runner keeps it, for it may take the job over."""

    cancelled: Annotated[int, msgspec.Meta(ge=0, le=64)] = 0  # the signal
    ending: Why | None = None
    lost_part: Annotated[str, msgspec.Meta(max_length=1000)] = ""
    spoiled: Annotated[str, msgspec.Meta(max_length=1000)] = ""


class StreamSignal(msgspec.Struct, frozen=True):
    """A numbered signal, from home to runner."""

    job: JobId
    seq: int
    signum: int
    alone: bool = False  # for the job's first process, and not for its group
    others: int = 0  # the signal for the job's other process groups, if any; `signum` may then be 0
    causes: Causes | None = None
    steps: bool = False  # see `omcore.protocol.frames.STEPS`


class StreamResize(msgspec.Struct, frozen=True):
    """The terminal's window size, from home to runner."""

    job: JobId
    rows: int
    cols: int


class StreamClose(msgspec.Struct, frozen=True):
    """Nobody reads this output stream any more."""

    job: JobId
    stream: str


class PieceOut(msgspec.Struct, frozen=True):
    """Output or a read request on one of a job's descriptors above 2, from runner to home; see `protocol.pieces`."""

    job: JobId
    data: bytes


class PieceIn(msgspec.Struct, frozen=True):
    """Input or an acknowledgement for one of a job's descriptors above 2, from home to runner; answers `PieceOut`."""

    job: JobId
    data: bytes


class PartStop(msgspec.Struct, frozen=True, array_like=True):
    """A stop of all of a part's processes, with what must have reached its job before the parent sees the stop."""

    signum: int
    sig_taken: int  # a later signal may have ended the stop
    printed: tuple[int, int, int]  # on each stream
    closed: tuple[bool, bool]  # its output and its errors


class RootEnd(msgspec.Struct, frozen=True, array_like=True):
    """The end of the first process of a job that goes on, because it has left other processes running."""

    status: int  # the exit code, or minus the signal
    printed: tuple[int, int, int]  # on each stream
    closed: tuple[bool, bool, bool] = (False, False, False)  # the standard descriptors that no process has any more


class Family(msgspec.Struct, frozen=True):
    """What a part's job must learn about the part's processes; see `omcore/shim/lifecycle/family.py`."""

    forked: bool = False  # it has had a child
    count: int = 0  # of the signals that it has sent to its parent
    signals: bytes = b""  # the last of those
    killed: str = ""  # the names of the processes that it has left running
    stop: PartStop | None = None
    root_end: RootEnd | None = None


class Owner(msgspec.Struct, frozen=True):
    """From runner to home: the job's epoch, and the input and signals consumed so far.

    Sent on every change, and once a second until `Welcome` arrives.
    """

    job: JobId
    generation: int
    epoch: int
    taken: int
    sig_taken: int
    stopped: int = 0  # signal that stopped it; 0: runs
    hello: bool = False  # the runner is new or has restarted, and needs home's offsets
    acked: tuple[int, int, int] = (0, 0, 0)  # with hello: output before these offsets was acknowledged and discarded
    began: tuple[int, int, int] = (0, 0, 0)  # with hello: where the streams stood when this copy began to run
    wanted: tuple[int, int] = (0, 0)  # offset and size of the input that a part waits for
    note: str = ""  # of a job that has ended: where its files in /tmp are, to be shown beside it
    notice: str = ""  # the same for its terminal, if the user must hear it
    closed: tuple[int, int, int] = (-1, -1, -1)  # where the job has closed its input, output and errors; -1: not
    family: Family | None = None
    unprotected: str = ""  # which of its changes to files a restart could not undo
    paused: bool = False  # it is frozen, because its node is not lent now
    use: Reading | None = None


class Welcome(msgspec.Struct, frozen=True):
    """From home to runner after `Owner(hello)`: the output offsets that home has received."""

    job: JobId
    received: tuple[int, int, int]  # out, err, tty


class AskOwner(msgspec.Struct, frozen=True):
    """From home: do you run this job, and how far are its streams?"""

    job: JobId


class NotOwner(msgspec.Struct, frozen=True):
    """Answer to `AskOwner`: the sender does not run the job.  Home confirms this with a PROBE before acting."""

    job: JobId
