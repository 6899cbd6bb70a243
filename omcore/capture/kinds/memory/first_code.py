"""Keeps CRIU from writing into a file that a process has mapped as code below its program.

CRIU puts an instruction at the start of the lowest executable mapping for a moment.  If that is shared, the write fails
or others see it.  If it is private, the page becomes a copy and no longer follows the file.  So `lookups.py` shows CRIU
such mappings as not executable, and the images are corrected afterwards.
"""

from __future__ import annotations

import os

from omcore.capture import mapping_images, pod_processes
from omcore.capture.kinds.memory.calls_inside import AgentSession
from omcore.capture.kinds.memory.contents import PAGE
from omcore.host.linux import procfs
from omcore.host.linux.ptrace import SeizeError

_EXECUTE, _DONT_NEED = 4, 4


def find(pid: int, mappings: list[procfs.Mapping]) -> list[procfs.Mapping]:
    """Return the executable mappings of a process below the first that CRIU may write into; raises OSError."""
    found = []
    # CRIU changes the rights of an unreadable mapping, and would give it back those that it was shown.
    for one in (one for one in mappings if "x" in one.permissions):
        fixed = not one.inode or ".so" in os.path.basename(one.path) or one.path == os.readlink(f"/proc/{pid}/exe")
        if (fixed and not one.shared) or "r" not in one.permissions:
            break
        found.append(one)
    return found


def any_in(pids: list[int]) -> bool:
    """Return whether one of these running processes has code mapped that CRIU must not write into."""
    for pid in pids:
        try:
            if find(pid, procfs.maps(pid)):
                return True
        except FileNotFoundError, ProcessLookupError, PermissionError:
            continue  # it has ended, or CRIU cannot look at it either
    return False


def save(images: int, hidden: dict[int, set[int]], mappings: dict[int, list[procfs.Mapping]]) -> str:
    """Restore PROT_EXEC, in the images, on mappings shown to CRIU without it.  Raises OSError or ValueError.

    Returns the path of a file that was mapped too late to be hidden from CRIU, or "".
    """
    for pid, starts in hidden.items():
        with mapping_images.editing(images, pid, starts) as entries:
            for entry in entries:
                entry.protection |= _EXECUTE
    late = {pid: one for pid in mappings.keys() - hidden for one in find(pid, mappings[pid])[:1] if not one.shared}
    if not late:
        return ""
    for pid, one in late.items():
        _follow_the_file(pid, one.start)
    return one.path


def _follow_the_file(pid: int, start: int) -> None:
    """Drop the private page copy that CRIU's write caused, unless the process had modified the page itself."""
    before = pod_processes.peek(pid, start, PAGE)
    try:
        with AgentSession(pid) as agent:
            agent.call("madvise", start, PAGE, _DONT_NEED)
    except SeizeError:
        return  # it is locked or sealed
    if pod_processes.peek(pid, start, PAGE) != before:
        pod_processes.poke(pid, start, before)
