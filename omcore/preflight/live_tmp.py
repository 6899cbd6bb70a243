"""Decides whether a part without pipes, sockets or semaphores of its job leaves as a worker all the same.  Blocking.

Then its calls are trapped, and it mounts its job's /tmp and /dev/shm (a live view).  That is the rule.  A part goes
without where it is impossible, and if a user moves it with children, because those could not leave a worker.
"""

from __future__ import annotations

import contextlib
import os
import time

from omcore.common.text import clean
from omcore.forwarding.holdings import is_forwarded
from omcore.host.linux import procfs
from omcore.preflight import workers
from omcore.preflight.file_positions import positions
from omcore.preflight.obstacles import UNTRAPPED
from omcore.preflight.surroundings import Surroundings
from omcore.types import Check
from omcore.types.places import is_within

CANNOT_SEEK = "it cannot seek in a file to which omview run is redirected"
_IN_MEMORY = "/dev/shm"
_UNTRAPPED = f"its calls are not trapped, and it gets a copy of its job's {_IN_MEMORY}"
_WHOLE = "If that does harm, move all of the job."


def reason(surroundings: Surroundings) -> str:
    """Return why a part needs a live view, or "" if nothing suggests that."""
    with contextlib.suppress(OSError):  # it has ended
        environment = procfs.environment(surroundings.pid)
        if any(is_forwarded(one.path) for one in surroundings.scratch_shared):
            return "it has a temporary file open together with its job"
        has_jobserver = surroundings.jobserver or "--jobserver-auth=fifo:" in environment.get("MAKEFLAGS", "")
        if surroundings.has_children and has_jobserver:
            return "it uses make's jobserver"
    return ""


def why_not_by_default(surroundings: Surroundings, which: str) -> str:
    """Return why a part without a `reason` is not offered a live view, or "".  `which` is `Look.live_tmp`."""
    if not which:
        return "a live /tmp is not possible on every node"
    if which == "childless" and any(map(_could_leave, procfs.stats(surroundings.pids[1:]))):
        return "it runs programs, which could not leave it otherwise"
    return "all calls of its own pool would be forwarded otherwise" if workers.has_own_pool(surroundings.pids) else ""


def _could_leave(child: procfs.Stat) -> bool:
    """Return whether a child has computed or lasted for a second, unlike the small commands of a script."""
    return bool(child.busy) or time.clock_gettime(time.CLOCK_BOOTTIME) > child.start / os.sysconf("SC_CLK_TCK") + 1


def without(surroundings: Surroundings, why: str, obstacle: str) -> Check:
    """Return the warning for a process that gets no live view.  `why` is its `reason` for one."""
    if why:
        return Check.warning(UNTRAPPED, f"{_UNTRAPPED}, although {why}: {obstacle}", _WHOLE, loss=True)
    for file in positions(surroundings.pids):
        may_change = file.flags & os.O_ACCMODE == os.O_RDWR and file.path not in surroundings.outputs
        if may_change and is_within(file.path, _IN_MEMORY):
            text = f"it gets a copy of {clean(file.path, 200)}, whose changes its job sees only at its end"
            return Check.warning(UNTRAPPED, text, _WHOLE, loss=True)
    seeks = f", and {CANNOT_SEEK}" if surroundings.redirected else ""
    return Check.warning(UNTRAPPED, f"{_UNTRAPPED}{seeks}: {obstacle}", _WHOLE, loss=bool(seeks))
