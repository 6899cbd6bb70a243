"""Jobs that are saved in a file, or suspended."""

from __future__ import annotations

from typing import Literal

import msgspec

from omcore.types.ids import JobId
from omcore.types.input_mark import InputMark

SAVED_STATUS = 75
"""The exit status of a job that was saved and ended: EX_TEMPFAIL."""
SUSPENDED = "suspended"
SuspendReason = Literal["by the user", "for a drain", "for lack of memory", "until there is room"]
FOR_ROOM: SuspendReason = "until there is room"


class SavedView(msgspec.Struct, frozen=True):
    """The file of a saved job."""

    job: JobId  # once it has resumed, its new id
    name: str
    command: tuple[str, ...]
    cwd: str
    node: str  # that saved it
    saved_at: float  # seconds since 1970
    size_bytes: int
    memory_bytes: int
    libraries: int  # how many programs and libraries it holds
    skip_input_bytes: int  # of a standard input that is given again from its start
    output_bytes: tuple[int, int, int]  # that it had written: output, errors, terminal
    own_tmp: bool  # see `RunSpec.own_tmp`
    why_not: str = ""  # after a dry run: it cannot resume here
    hint: str = ""
    note: str = ""  # a warning of a save or a dry run, or what resuming did to its files
    code: str = ""  # the `OmError.code` that goes with `why_not`
    input: InputMark | None = None  # where its standard input continues; None: it has ended, or is a terminal
    outputs: tuple[str, ...] = ()  # the files of its output and errors, if it has them open itself
