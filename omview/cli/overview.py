"""`omview --help`: the commands that most people need, and the groups of all for `omview help all`."""

from __future__ import annotations

GROUPS = {
    "Run jobs": "run attach logs kill job wait tasks retry slurm",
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
  omview nodes              List the machines with their loads
  omview doctor             Check this machine, and fix problems

  omview run -- COMMAND     Start a job; with -d it outlives this terminal
  omview jobs               List what runs, waits or has failed
  omview logs JOB           Print a job's output
  omview wait JOB           Wait until a job or a list of tasks has ended
  omview retry LIST         Run the failed tasks of a list again
  omview kill JOB           End a job

  omview migrate JOB NODE   Move a job or running program to another machine
  omview why JOB            Explain why a job waits, moved, stayed or failed
  omview drain NODE         Move all jobs off a machine, e.g. for a reboot

omview help all lists all other commands, and the global options.
omview COMMAND --help shows options and examples. omview help is the manual.
"""


def overview() -> str:
    """Return the short help."""
    return _SCREEN
