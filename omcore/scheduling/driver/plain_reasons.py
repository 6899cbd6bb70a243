"""Says why a process stays in the terms of its user, who knows the program but not its descriptors.  Pure.

This only chooses words: the checks have decided already.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence

from omcore.preflight.surroundings import Surroundings
from omcore.preflight.workers import SHARE_OR_STAY
from omcore.types import Check

_AS_A_LIST = "The job can move as a whole. To use several nodes, run independent copies with: omview run -q"
_SHARE = "To let it leave, start the job with: omview run --share-memory"


def explain(obstacle: Check, checks: Sequence[Check], standing: Surroundings, files: Iterable[str]) -> tuple[str, str]:
    """Return the reason and the remedy for the first `obstacle` among a process's `checks`; it uses these `files`."""
    names = {os.path.basename(path).partition(".so")[0] for path in files}
    if "libopen-pal" in names:
        return "it is a rank of Open MPI, and ranks cannot leave their job", _AS_A_LIST
    if "libjulia" in names and any(word.partition("=")[0] == "--worker" for word in standing.command):
        return "it is one of Julia's workers, which cannot leave their job", _AS_A_LIST
    if standing.may_share_memory:
        return obstacle.text, obstacle.hint
    if sharing := next((check for check in checks if check.fatal and check.hint == SHARE_OR_STAY), None):
        return sharing.text, _SHARE
    block = next((one.path for one in standing.scratch_shared if one.path.startswith("/dev/shm/")), "")
    if block and obstacle.code == "scratch_shared":
        return f"it shares memory with its job: {block}", _SHARE
    return obstacle.text, obstacle.hint
