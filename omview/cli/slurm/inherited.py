"""What the caller has passed to this process, without the changes that Python makes at its start."""

from __future__ import annotations

import os

from omcore.errors import OmError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import NoReturn


def environment() -> dict[str, str]:
    """Return the caller's variables.  `os.environ` has an LC_CTYPE of Python's own where the locale is "C"."""
    with open("/proc/self/environ", "rb") as file:
        entries = os.fsdecode(file.read()).split("\0")
    return {name: value for name, equals, value in (entry.partition("=") for entry in entries) if name and equals}


def become(command: list[str], variables: dict[str, str]) -> NoReturn:
    """Replace this process with a program that has the caller's variables, and these."""
    import signal

    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them
        signal.signal(number, signal.SIG_DFL)
    try:
        os.execvpe(command[0], command, environment() | variables)
    except OSError as error:
        raise not_started(command[0], error) from error


def not_started(program: str, error: OSError) -> OmError:
    """Return the error for a program that cannot be executed; Slurm exits with the error's number."""
    failure = OmError(f"execve(): {program}: {error.strerror}")
    failure.exit_code = error.errno or 1
    return failure
