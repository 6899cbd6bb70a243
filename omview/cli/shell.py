"""`omview shell`: prints the line that allows adoption under Yama.  `__main__.py` answers that line's `--start`."""

from __future__ import annotations

import os
import shutil
import sys

import click

from omcore.adoption.yama import permission, start_up
from omcore.host.linux.kernel import yama


@click.command()
def shell() -> None:
    """Print the line for your shell's start-up file that lets omview move the programs that you start there.

    It is needed only where kernel.yama.ptrace_scope is 1, as on Ubuntu, and does nothing elsewhere. Any of your
    programs can then read and change the memory of those shells and their programs. This command changes no file.
    """
    scope = yama.scope()
    if scope > 1:
        said = f"{yama.SETTING} is {scope} here, so this line has no effect on this machine:"
    elif scope == 0:
        said = "This machine needs no preparation. Where one does, this is the first line for ~/.bashrc or ~/.zshrc:"
    elif permission.ancestor_of(os.getpid()):
        said = "The programs of this shell can move, because its start-up file has this line:"
    else:
        said = (
            "Make this the first line of ~/.bashrc or ~/.zshrc, and open a new shell. The programs that you start\n"
            "there can then move. In return, any of your other programs can read and change their memory."
        )
    click.echo(said + "\n", err=True)
    called = sys.argv[0] if os.path.basename(sys.argv[0]) == "omview" else shutil.which("omview")
    click.echo(start_up.line(os.path.abspath(called) if called else "omview"))
