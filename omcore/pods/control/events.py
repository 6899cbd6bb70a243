"""What a pod tells the engine, in order; streams are counted from the start of the job."""

from __future__ import annotations

import msgspec

from omcore.types.use import Reading


class Output(msgspec.Struct, frozen=True):
    """The job wrote `data` at `offset` of a stream.  Acknowledge it, or after 256 KiB the job waits."""

    stream: str  # "out" | "err" | "tty"
    offset: int
    data: bytes


class OutputEof(msgspec.Struct, frozen=True):
    """An output stream of the job ended at `offset`.  For the stream "in", the job has closed its standard input."""

    stream: str
    offset: int


class Piece(msgspec.Struct, frozen=True):
    """Output or a request for input on a job's descriptor above 2, for `omview run`; see `protocol/pieces.py`."""

    data: bytes


class Taken(msgspec.Struct, frozen=True):
    """The pod has accepted all input before `offset`.  At most 256 KiB beyond it may be in flight."""

    offset: int


class SignalTaken(msgspec.Struct, frozen=True):
    """The shim has sent the job all signals up to this sequence number."""

    seq: int


class Stopped(msgspec.Struct, frozen=True):
    """The job's root was stopped by this signal (^Z)."""

    signum: int


class Continued(msgspec.Struct, frozen=True):
    """The job's root has resumed."""


class Ended(msgspec.Struct, frozen=True):
    """The job's root process has exited and all output was delivered.  `status`: exit code, or minus the signal."""

    status: int
    totals: dict[str, int]
    task: int = 0  # the last task of a series that has started in this pod
    shut_down: bool = False  # its shim has told it to end, because the machine goes down
    remains: str = ""  # why it is not done as the second run of a task, whatever its status
    use: Reading | None = None


class TaskExited(msgspec.Struct, frozen=True):
    """A task of a series has exited with this status and output, and the pod waits a moment for another."""

    task: int
    status: int
    out: bytes
    err: bytes
    use: Reading | None = None


class HoldsCall(msgspec.Struct, frozen=True):
    """`home_question` has changed."""


class MissesInstruction(msgspec.Struct, frozen=True):
    """A thread is held at an instruction that this processor lacks."""


class Gone(msgspec.Struct, frozen=True):
    """The shim has died; not sent after `retire`, `end` or `close`."""


PodEvent = (
    Output
    | OutputEof
    | Piece
    | Taken
    | SignalTaken
    | Stopped
    | Continued
    | Ended
    | TaskExited
    | MissesInstruction
    | HoldsCall
    | Gone
)
