"""Checks a batch script, and finds the options in its #SBATCH lines.  Pure."""

from __future__ import annotations

import os
lazy import shlex

from omcore.errors import UsageError

LONGEST = 128 << 10
_MARK = b"#SBATCH"


def check(script: bytes) -> None:
    """Refuse a script that could not run."""
    if not script.strip():
        raise UsageError("Batch script is empty!")
    if not script.startswith(b"#!"):
        raise UsageError("This does not look like a batch script.", "Begin it with a line such as: #!/bin/sh")
    if len(script) > LONGEST:
        raise UsageError(f"The batch script is larger than {LONGEST >> 10} KiB.", "Let a short script call it.")
    if b"\r\n" in script:
        raise UsageError("Batch script contains DOS line breaks.", "Remove them: sed -i 's/\\r$//' SCRIPT")
    if b"\r" in script.partition(b"\n")[0]:
        raise UsageError(
            "Batch script has only carriage returns as line breaks.", "Replace them: sed -i 's/\\r/\\n/g' SCRIPT"
        )


def check_no_other_system(script: bytes) -> None:
    """Refuse the lines of PBS and LSF, which Slurm would translate."""
    for number, line in _head(script):
        if line[:4] == b"#PBS" or line[:5] == b"#BSUB":
            text = f"omview does not support {os.fsdecode(line.split()[0])}, as in line {number} of the script."
            raise UsageError(text, "Write those options in #SBATCH lines, or add --ignore-pbs.")


def option_words(script: bytes) -> list[str]:
    """Return the words of the #SBATCH lines that come before the first command."""
    lines = ((number, line) for number, line in _head(script) if line.startswith(_MARK))
    return [word for number, line in lines for word in _words(os.fsdecode(line.removeprefix(_MARK)), number)]


def _head(script: bytes) -> list[tuple[int, bytes]]:
    found = []
    for number, line in enumerate(script.split(b"\n"), 1):
        if line.strip() and not line.lstrip().startswith(b"#"):
            break
        found.append((number, line))
    return found


def _words(text: str, line: int) -> list[str]:
    try:
        return shlex.split(text, comments=True)
    except ValueError as error:
        raise UsageError(f"Line {line} of the script has an unfinished quote or escape.") from error
