"""Where the caller of `omview run` has redirected a job's standard streams."""

from __future__ import annotations

import msgspec

from omcore.types.input_mark import ByteCount


class RedirectedFile(msgspec.Struct, frozen=True):
    """A regular file behind descriptor 0, 1 or 2, as the job finds it."""

    number: int
    position: ByteCount
    size: ByteCount
    appends: bool = False


class Redirections(msgspec.Struct, frozen=True):
    """What a job's pipes must do beyond carrying bytes."""

    joined: bool = False  # output and errors go to one place, in their order
    shares_input: bool = False  # what the job does not read stays for the caller
    files: tuple[RedirectedFile, ...] = ()  # the job can seek in them
