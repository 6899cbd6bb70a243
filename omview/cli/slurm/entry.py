"""Runs the command whose link was called, unless a real Slurm should answer, and reports errors as Slurm does."""

from __future__ import annotations

import os
import sys

from omcore import __version__
from omcore.errors import OmError, Refused
from omview.cli import links
from omview.cli.slurm import inherited
from omview.own_slurm import in_own_job
lazy from omview.cli.errors import run_reporting_errors

SLURM_VERSION = "22.05.8"
"""The release whose formats these commands have."""


def run_as(name: str, words: list[str]) -> int:
    """Run one of Slurm's commands and return its exit code."""
    try:
        _give_way(name, words)
        status = _run(name, words)
        sys.stdout.flush()
    except OmError as error:
        from omcore.common.text import clean

        print(f"{name}: error: {clean(error.text, 1000)}", file=sys.stderr)
        if error.hint:
            print(f"  hint: {clean(error.hint, 1000)}", file=sys.stderr)
        return error.exit_code
    except (Exception, KeyboardInterrupt) as error:
        return _report(error)
    return status


def _give_way(name: str, words: list[str]) -> None:
    """Run the real command instead if our link hides it, as on a cluster that shares the home directory."""
    if in_own_job():
        return
    folders, ours = os.get_exec_path(), os.path.dirname(os.path.abspath(sys.argv[0]))
    place = next((at for at, folder in enumerate(folders) if os.path.abspath(folder) == ours), len(folders))
    if real := links.other_program(name, folders[place:]):
        inherited.become([real, *words], inherited.environment())
    if "SLURM_JOB_ID" in os.environ:  # its numbers would name other jobs here
        text = f"This is omview's {name}, but it was called from a job of a real Slurm."
        raise Refused(text, "Put the directory of that Slurm's commands on the PATH.")


def _run(name: str, words: list[str]) -> int:
    if words in (["--version"], ["-V"]):
        print(f"slurm {SLURM_VERSION} (omview {__version__})")
        return 0
    command = __import__(f"{__package__}.{name}", fromlist=["main"])
    if words in (["--help"], ["--usage"]):
        print(f"usage: {command.USAGE}\n{command.OPTIONS.help()}\nThis {name} is part of omview: omview help slurm")
        return 0
    if name != "srun":
        os.environ.update(inherited.hidden_places())
    status: int = command.main(words)
    return status


def _report(error: BaseException) -> int:
    """Treat an interrupt, a closed pipe or a bug as every other command does."""

    def fail() -> None:
        raise error

    return run_reporting_errors(fail)
