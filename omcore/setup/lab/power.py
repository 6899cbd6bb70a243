"""Simulates a power failure for one host of a lab."""

from __future__ import annotations

import os
import signal
from contextlib import suppress

from omcore.host.linux.proc import tree
from omcore.setup.lab import cached_view
from omcore.setup.lab.cluster_plan import HOST_ROOT
from omcore.setup.lab.enter import enter
from omcore.setup.lab.manage import status
from omcore.setup.lab.plumbing import name_of


def power_off(name: str, node: str) -> int:
    """Kill a host's engine and jobs, and delete what they have in memory; its state directory and mounts stay.

    Enters the host, and returns an exit code, as `enter` does.
    """
    init = status(name).host(node).pid
    pids = [pid for pid in tree(init) if pid != init and name_of(pid) != cached_view.PROCESS_NAME]
    for signum in (signal.SIGSTOP, signal.SIGKILL):  # stopped first, so that none sees another one die
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, signum)
    return enter(name, node, ("sh", "-c", f"rm -rf {HOST_ROOT}/run/omview /dev/shm/omview-*"))
