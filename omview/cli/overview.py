"""`omview --help`: all commands by task, on one screen of 80x24."""

from __future__ import annotations

GROUPS = {
    "Run jobs": "run attach logs kill job wait tasks retry",
    "Watch": "jobs ps nodes sessions alerts metrics",
    "Move jobs": "migrate can-move lock unlock matrix",
    "Balance": "node rebalance best why decisions",
    "Maintenance": "drain undrain tell disconnect",
    "Save jobs": "save suspend resume batch",
    "Recovery": "checkpoint checkpoints restore resolve",
    "Membership": "add remove invite join leave forget key",
    "This machine": "doctor serve service shell completion version help",
    "Diagnostics": "net board audit",
    "Experiments": "lab sim record",
    "openMosix": "classic proc",
}
_SCREEN = """\
Usage: omview [--host HOST] [OPTIONS] [COMMAND] [ARGS]...

  omview                    Open the app: all nodes, jobs and processes
  omview add HOST           Add a machine to the cluster, over ssh
  omview run -- COMMAND     Start a job; with -d it outlives this terminal
  omview migrate JOB NODE   Move a running job to another machine

{groups}

omview COMMAND --help shows options and examples. omview help is the manual.
omview help all describes every command, and the global options.
"""


def overview() -> str:
    """Return the short help."""
    rows = (f"{title:14}{names.replace(' ', '  ')}" for title, names in GROUPS.items())
    return _SCREEN.format(groups="\n".join(rows))
