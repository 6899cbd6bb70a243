"""All errors.  Each carries a sentence for people and a hint; front ends print these, never a traceback."""

from __future__ import annotations

# The values of `OmError.code`, beside the codes of checks.  They travel between nodes, and never change.
NOT_RESERVED = "not_reserved"  # the engine that is to start a job knows of no reservation for it
HOME_DISK = "home disk"  # the home could not write to its state directory
TRANSIENT = "transient"  # the obstacle passes, so a move is retried a few times
OTHER_FILES = "other_files"  # a file was missing or differed at the restore
FILES_CHANGED = "files_changed"  # since its checkpoint, where the job ran; no other node may restart it unasked
AFTER_ROUNDS = "after_rounds"  # the freeze after copying ahead was rolled back
NEEDS_CRIU = "needs_criu"  # a node lacks a suitable CRIU
NEEDS_UPDATE = "needs_update"  # two nodes have different releases of omview
MAY_HAVE_STARTED = "may_have_started"  # a start has failed, but the shim has not refused it
UNKNOWN_JOB = "unknown_job"  # its home has no such job, or has forgotten it after its end
NOT_RUNNING = "not_running"  # the node has no such job, or its processes have ended there
LOSS = "loss"  # something would be lost, and the user has not accepted that
BUG = "bug"  # an engine or a shim has met an error that nobody foresaw

REPORT_BUG = "This is a bug. Report it with the output of `omview doctor` and the end of that node's engine.log."


class OmError(Exception):
    """Base class of all expected errors; caught at the edges: driver loop, CLI, UI worker.

    `text` and `hint` are for people.  Programs decide by the class and by `code`; whoever passes the hint on in
    another error passes the code, too.
    """

    title = "Something failed"
    exit_code = 1
    repeated = False  # it ended a call to another node that was sent more than once
    node = ""  # the name of the node on which a job has not started

    def __init__(self, text: str, hint: str = "", *, code: str = "", missing: str = "") -> None:
        super().__init__(text)
        self.text = text
        self.hint = hint
        self.code = code
        self.missing = missing  # the program or directory for lack of which a job has not started

    @property
    def transient(self) -> bool:
        """Whether trying again in a moment may help."""
        return self.code == TRANSIENT


class UsageError(OmError):
    """The request names something that does not exist or makes no sense; nothing was done."""

    title = "Not understood"


class ConfigError(OmError):
    """A setting or option is invalid; the message names the key, the value and what is allowed."""

    title = "Bad configuration"


class ProtocolError(OmError):
    """This node or a peer violated the protocol."""

    title = "Protocol error"


class LocalProtocolError(ProtocolError):
    """This node violated the protocol: a bug that tests must see."""


class RemoteProtocolError(ProtocolError):
    """A peer sent an invalid message, which is dropped and counted without changing any state."""


class TransportError(OmError):
    """A network or authentication failure."""

    title = "No connection"
    cut = False  # the other end of an image stream has ended it, and may know why


class PeerUnreachable(TransportError):
    """A node did not answer in time."""


class NotTrusted(TransportError):
    """A key that is not in the roster, or a file that must not be trusted."""

    title = "Not trusted"


class EngineUnreachable(TransportError):
    """No engine answers on the control socket."""

    title = "No engine"


STREAM_CUT = "the stream was cut before its end"
IN_A_MOMENT = "Try again in a moment."
"""The hint that goes with `TRANSIENT`."""


class MigrationError(OmError):
    """A move failed; the job keeps running where it was."""

    title = "Not moved"


class Refused(MigrationError):
    """A request was refused before anything was changed."""


class NotMovable(MigrationError):
    """The job itself cannot be dumped; the reason says what stands in the way."""


class CheckpointFailed(MigrationError):
    """CRIU could not dump or restore; `log_tail` holds the end of its log.

    `in_criu`: CRIU was started and did not succeed, whether or not it left a log.
    """

    def __init__(self, text: str, hint: str = "", log_tail: str = "", in_criu: bool = False, **fields: str) -> None:
        super().__init__(text, hint, **fields)
        self.in_criu = in_criu
        self.log_tail = log_tail


class ImageRefused(CheckpointFailed):
    """The restored job does not match the job that left its source, because its images were altered."""


class WrongProcessor(CheckpointFailed):
    """The frozen job cannot run on the destination's processor, or with the vDSO of its kernel."""


class CopyDiffers(CheckpointFailed):
    """The restored copy is not the same as the original; the text says what differs."""


class PodError(OmError):
    """A pod could not be made, or its shim is gone."""

    title = "No pod"


class CommandNotFound(PodError):
    """The program does not exist; the exit code is 127, as in a shell."""

    exit_code = 127


class CommandNotExecutable(PodError):
    """The program exists but cannot be executed."""

    exit_code = 126


class LabError(OmError):
    """The lab of test hosts could not be made or found."""

    title = "Lab"
