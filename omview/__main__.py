"""`omview`, or `python -m omview`: the terminal app, and the command line."""

from __future__ import annotations

import os
import sys

from omcore.common import startup
from omview import own_slurm


def main() -> None:
    """Entry point of the console script."""
    startup.loading()
    if sys.argv[1:] == ["shell", "--start"]:  # each new shell waits for this
        startup.without_backports()
        from omcore.adoption.yama.start_up import code

        os.write(1, os.fsencode(code()))
        os._exit(0)
    startup.own_libraries_first()
    startup.any_locale()
    if (name := sys.argv[0].rpartition("/")[2]) in own_slurm.COMMANDS:  # workflow tools poll these
        startup.without_backports()
        from omview.cli.slurm.entry import run_as

        sys.exit(run_as(name, sys.argv[1:]))
    from omview.cli.errors import run_reporting_errors

    if name != "omview":
        from omview.cli.classic.names import COMMANDS, run_old

        if name in COMMANDS:
            sys.exit(run_reporting_errors(lambda: run_old(name, sys.argv[1:])))
    if len(sys.argv) > 1 or "_OMVIEW_COMPLETE" in os.environ:
        from omview.cli.root import run_cli

        sys.exit(run_cli(sys.argv[1:]))
    startup.without_tls()
    from omview.cli.open_app import open_app

    sys.exit(run_reporting_errors(open_app))  # skips the command-line parser, to start faster


if __name__ == "__main__":
    main()
