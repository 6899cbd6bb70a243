"""Where the caller of `omview run` has redirected a job's standard streams."""

from __future__ import annotations

from typing import Annotated

import msgspec

from omcore.types.input_mark import ByteCount

LONGEST_INPUT = 128 << 10
"""What a request can carry of a job's input."""


class RedirectedFile(msgspec.Struct, frozen=True):
    """A regular file behind descriptor 0, 1 or 2, as the job finds it."""

    number: int
    position: ByteCount
    size: ByteCount
    appends: bool = False


class OwnInput(msgspec.Struct, frozen=True):
    """A standard input that the job's node opens in place of a pipe: `path` at `offset`, or else a file with `data`."""

    path: Annotated[str, msgspec.Meta(max_length=4096, pattern=r"\A[^\x00]*\Z")] = ""
    offset: ByteCount = 0
    data: Annotated[bytes, msgspec.Meta(max_length=LONGEST_INPUT)] = b""


class Redirections(msgspec.Struct, frozen=True):
    """What a job's pipes must do beyond carrying bytes."""

    joined: bool = False  # output and errors go to one place, in their order
    shares_input: bool = False  # what the job does not read stays for the caller
    files: tuple[RedirectedFile, ...] = ()  # the job can seek in them
    own_input: OwnInput | None = None
