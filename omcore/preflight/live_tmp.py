"""Finds signs that a part must mount its job's /tmp (a live view), though it shares no pipes, sockets or semaphores.

Without such a sign a part gets a copy where a live view is not possible, and also if a user moves it with children,
because those could not leave it.  Blocking.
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
from omcore.preflight.obstacles import TMP_COPIED
from omcore.preflight.surroundings import Surroundings
from omcore.types import Check

GETS_A_COPY = "it gets a copy of"
CANNOT_SEEK = "it cannot seek in a file to which omview run is redirected"
SWITCH = "OMVIEW_TMP"
_RISK = "shares neither locks there nor logs on NFS safely"
_ASKED = f"{SWITCH}=live is in its environment"


def is_turned_off(surroundings: Surroundings) -> bool:
    """Return whether the user has asked for a copy of /tmp instead of a live view."""
    with contextlib.suppress(OSError):  # it has ended
        return procfs.environment(surroundings.pid).get(SWITCH) == "copy"
    return False


def reason(surroundings: Surroundings) -> str:
    """Return why a part needs a live view of /tmp rather than a copy, or "" if nothing suggests that."""
    with contextlib.suppress(OSError):  # it has ended
        environment = procfs.environment(surroundings.pid)
        if environment.get(SWITCH) == "live":
            return _ASKED
        if any(is_forwarded(one.path) for one in surroundings.scratch_shared):
            return "it has a file there open together with its job"
        if surroundings.has_children and "--jobserver-auth=fifo:" in environment.get("MAKEFLAGS", ""):
            return "make's jobserver is there"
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


def copied(surroundings: Surroundings, why: str, obstacle: str) -> Check:
    """Return the check for a process that gets a copy of /tmp unasked.  `why` is its `reason` for a live view."""
    if not why:
        hint = f"If that does no harm, start it with {SWITCH}=copy."
        for file in positions(surroundings.pids):
            changes = file.flags & os.O_ACCMODE == os.O_RDWR and file.path not in surroundings.outputs
            if changes and is_forwarded(file.path):
                text = f"{GETS_A_COPY} {clean(file.path, 200)}, whose changes its job sees only at its end"
                return Check.warning(TMP_COPIED, text, hint, loss=True)
        if surroundings.redirected:
            text = f"{GETS_A_COPY} its job's /tmp, and {CANNOT_SEEK}: {obstacle}"
            return Check.warning(TMP_COPIED, text, hint, loss=True)
        return Check.warning(TMP_COPIED, f"{GETS_A_COPY} its job's /tmp, and {_RISK}: {obstacle}", hint)
    text = f"{GETS_A_COPY} its job's /tmp, although {why}: {obstacle}"
    return Check(False, why == _ASKED, TMP_COPIED, text, "Move all of the job.", loss=why != _ASKED)
