"""Decides whether a worker's calls can be trapped, and which of its open files then stay with its deputy.  Blocking."""

from __future__ import annotations

import contextlib
import os

from omcore.common.text import clean
from omcore.forwarding import kept_files
from omcore.host.linux import procfs
from omcore.preflight.file_positions import positions
from omcore.preflight.job_facts import Findings
from omcore.preflight.live_tmp import CANNOT_SEEK
from omcore.preflight.obstacles import UNTRAPPED
from omcore.preflight.surroundings import Surroundings
from omcore.shim.processor.debuggers import why_untraceable
from omcore.shim.trapped import call_filter
from omcore.types import Check

_WHOLE = "Move all of the job."


def prepare(surroundings: Surroundings, findings: Findings) -> list[Check]:
    """Note the decision in both, take the files that stay out of them, and return the warnings."""
    if surroundings.regions:  # the tracer would have to wait for pages; the user has accepted the differences
        return []
    if why := _obstacle(surroundings.pids):
        text = f"its calls that depend on the node cannot be trapped: {why}"
        seeks = f", so {CANNOT_SEEK}" * bool(surroundings.redirected)
        return [Check.warning(UNTRAPPED, text + seeks, _WHOLE, loss=bool(seeks))]
    surroundings.trapped = findings.trapped = True
    try:
        locked, in_turns = kept_files.locked(surroundings.pids), _in_turns(surroundings)
    except OSError:  # a process cannot be read
        return []
    losses = _unmappable(findings, locked)
    kept = locked | in_turns
    surroundings.in_turns = tuple(sorted(in_turns))
    surroundings.turns = tuple(one for one in surroundings.turns if one.path not in in_turns)
    surroundings.network_shared = tuple(one for one in surroundings.network_shared if one.path not in kept)
    findings.locks = [held for held in findings.locks if held.thing not in locked]
    findings.files = [file for file in findings.files if file.path not in kept]
    findings.compared = [file for file in findings.compared if file.path not in kept]
    return losses


def _obstacle(pids: tuple[int, ...]) -> str:
    for task in procfs.stats(pids):
        with contextlib.suppress(OSError):  # it has ended
            why = why_untraceable(task.pid) or ("" if call_filter.fits(task.pid) else "cannot have a seccomp filter")
            if why and procfs.state(task.pid) not in "ZX":
                return f"{clean(task.name, 40)} {task.pid} {why}"
    return ""


def _in_turns(surroundings: Surroundings) -> set[str]:
    """Return the files that the tree only writes, and that its job uses too."""
    paths = {one.path for one in (*surroundings.turns, *surroundings.network_shared) if "\ufffd" not in one.path}
    read = {one.path for one in positions(surroundings.pids, paths) if one.flags & os.O_ACCMODE != os.O_WRONLY}
    return kept_files.keepable(paths - read, surroundings.pids)


def _unmappable(findings: Findings, locked: set[str]) -> list[Check]:
    """Return a loss if a locked file could be mapped for writing.  HDF5 locks all of its files, and maps none."""
    changed = [one.path for one in findings.files if one.path in locked and one.flags & os.O_ACCMODE == os.O_RDWR]
    if not changed or any("/libhdf5" in one.path for one in findings.mapped):
        return []
    text = f"it has locked {clean(changed[0], 200)}, and will not be able to map that file as shared memory"
    return [Check.warning("locked_file", text, "If it does that, move all of the job.", loss=True)]
