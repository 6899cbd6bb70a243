"""All errors.  Each carries a sentence for people and a hint; front ends print these, never a traceback."""

from __future__ import annotations


class OmError(Exception):
    """Anything that can go wrong in a way we foresaw; caught at the edges: driver loop, CLI, UI worker."""

    title = "Something failed"
    exit_code = 1

    def __init__(self, text: str, hint: str = "") -> None:
        super().__init__(text)
        self.text = text
        self.hint = hint


class UsageError(OmError):
    """The request names something that does not exist or makes no sense; nothing was done."""

    title = "Not understood"


class ConfigError(OmError):
    """The user's file or flag: names key, value, and what is allowed."""

    title = "Bad configuration"


class ProtocolError(OmError):
    """Somebody broke the protocol."""

    title = "Protocol error"


class LocalProtocolError(ProtocolError):
    """Our own bug: let tests see it."""


class RemoteProtocolError(ProtocolError):
    """A peer sent what it must not: dropped and counted, nothing changed."""


class TransportError(OmError):
    """The network, or a key."""

    title = "No connection"


class PeerUnreachable(TransportError):
    """A node did not answer in time."""


class NotTrusted(TransportError):
    """A key that is not in the roster, or a file that must not be trusted."""

    title = "Not trusted"


class EngineUnreachable(TransportError):
    """No engine answers on the control socket."""

    title = "No engine"


OTHER_FILES, AFTER_ROUNDS = "other_files", "after_rounds"
"""Codes of failed moves: a file was missing or differed at the restore; the freeze after copying ahead was undone."""
IN_A_MOMENT = "Try again in a moment."
"""The hint for an obstacle that comes and goes in a busy program.  A move follows it by itself, a few times."""


class MigrationError(OmError):
    """A move that did not happen; the job goes on where it was."""

    title = "Not moved"
    code = ""  # for failures that another try may get past


class Refused(MigrationError):
    """Somebody said no before anything was touched."""


class NotMovable(MigrationError):
    """The job itself cannot be dumped; the reason says what stands in the way."""


class CheckpointFailed(MigrationError):
    """CRIU could not dump or restore; `log_tail` holds the end of its log."""

    def __init__(self, text: str, hint: str = "", log_tail: str = "") -> None:
        super().__init__(text, hint)
        self.log_tail = log_tail


class ImageRefused(CheckpointFailed):
    """What was restored is not what had left: the image was tampered with."""


class WrongProcessor(CheckpointFailed):
    """The frozen job cannot run on the destination's processor, or with the vDSO of its kernel."""


class CopyDiffers(CheckpointFailed):
    """The restored copy is not the same as the original; the text says what differs."""


class PodError(OmError):
    """A pod could not be made, or its shim is gone."""

    title = "No pod"


class CommandNotFound(PodError):
    """There is no such program; a shell says 127 then, and so do we."""

    exit_code = 127


class CommandNotExecutable(PodError):
    """It is there and cannot be executed."""

    exit_code = 126


class LabError(OmError):
    """The lab of test hosts could not be made or found."""

    title = "Lab"
