"""Finds an interpreter and a deputy script that the owner of an adopted process may run.

Root's engine and its Python may be unreadable for other users.  They therefore get a copy of the deputy's few
files beside the engine's socket, and the system's Python will do: they use the standard library only.  Blocking.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import msgspec

from omcore.adoption.steps import runs
from omcore.common.stored import replace_file
from omcore.errors import PodError
from omcore.users.run_as import UserRunner

DEPUTY = Path(__file__).with_name("deputystart.py")
_FILES = (
    "adoption/deputystart.py",
    "adoption/deputy_frames.py",
    "adoption/deputy_output.py",
    "host/linux/raw_terminal.py",
    "protocol/frames.py",
    "protocol/input_window.py",
    "common/exit_status.py",
    "adoption/deputy.py",  # after what it imports: a running deputy may restart during an update
)
_SYSTEM_PYTHON = "/usr/bin/python3"


class Program(msgspec.Struct, frozen=True):
    """How a deputy is started."""

    interpreter: str
    script: str

    @property
    def words(self) -> tuple[str, ...]:
        """The beginning of the deputy's command line."""
        return (self.interpreter, "-I", "-S", self.script)


OURS = Program(sys.executable, str(DEPUTY))
"""The deputy program for the engine's own user."""


def program_for(owner: UserRunner, copy: Path) -> Program | None:
    """Return a deputy program for this user, installed in `copy`; None if they can run no suitable Python.

    Raises PodError where there is no room for the files.
    """
    try:
        _lay_out(copy)
    except OSError as error:
        raise PodError(f"A deputy's files cannot be written: {error.strerror}.", f"Look at {copy.parent}.") from error
    for interpreter in dict.fromkeys((os.path.realpath(sys.executable), _SYSTEM_PYTHON)):
        program = Program(interpreter, str(copy / _FILES[0]))
        try:  # as root first, to cache the bytecode for all users
            subprocess.run(program.words, capture_output=True, umask=0o022, timeout=10, cwd="/", check=False)
        except (OSError, subprocess.TimeoutExpired):
            continue
        if owner.call(runs, program.words):
            return program
    return None


def _lay_out(copy: Path) -> None:
    """Put the deputy's files where everybody may read them; raises OSError."""
    for name in _FILES:
        data = (DEPUTY.parents[1] / name).read_bytes()
        path = copy / name
        for folder in reversed(Path(name).parents):
            (copy / folder).mkdir(exist_ok=True)
            (copy / folder).chmod(0o755)
        if not path.exists() or path.read_bytes() != data:
            replace_file(path, data, sync=False)
            path.chmod(0o644)
