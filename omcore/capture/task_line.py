"""Gives the line of a list to its shell in variables, since every user can read a command line."""

from __future__ import annotations

import os

from omcore.host.linux import procfs

_SHELLS = ("sh", "bash", "zsh", "dash")
_HEAD, _TAIL = b"OMVIEW_LINE", b"OMVIEW_LINE_REST"  # the kernel limits one variable as it does one argument
_HEAD_BYTES = 1 << 16
RUNS_LINE = 'omview_line=$OMVIEW_LINE$OMVIEW_LINE_REST; unset OMVIEW_LINE OMVIEW_LINE_REST; eval "$omview_line"'


def hidden(command: list[str], environment: dict[bytes, bytes]) -> tuple[list[str], dict[bytes, bytes]]:
    """Return the command and environment that run `SHELL -c LINE` without the line in an argument."""
    if command[-2:-1] != ["-c"] or os.path.basename(command[0]) not in _SHELLS:
        return command, environment
    line = os.fsencode(command[-1])
    return [*command[:-1], RUNS_LINE], environment | {_HEAD: line[:_HEAD_BYTES], _TAIL: line[_HEAD_BYTES:]}


def arguments_of(pid: int) -> bytes:
    """Return a process's command line, with a hidden line in its place.  Raises OSError."""
    arguments = procfs.read(pid, "cmdline")
    if not arguments.endswith(ending := f"{RUNS_LINE}\0".encode()):
        return arguments
    variables = dict(item.partition(b"=")[::2] for item in procfs.read(pid, "environ").split(b"\0"))
    return arguments.removesuffix(ending) + variables.get(_HEAD, b"") + variables.get(_TAIL, b"") + b"\0"
