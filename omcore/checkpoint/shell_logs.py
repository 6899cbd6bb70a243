"""Finds `>> log` in the text that a shell runs, where the log may be on a network file system.

Each client appends at the end that it knows, so lines from two nodes overwrite each other.  Such a log is open only
for a moment, and no look at descriptors would see it.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterable, Iterator

from omcore.linux import procfs
from omcore.linux.proc import read_bytes
from omcore.shim.caches.network_mounts import NetworkMounts

_SHELLS = ("sh", "ash", "dash", "bash", "zsh", "ksh", "ksh93", "mksh", "csh", "tcsh", "fish", "busybox")
_APPENDS = re.compile(r"""(?:>>|\btee\s+(?:-a|--append)\s)\s*([^\0\s;&|()<>]{1,4096})""")
_SCRIPT_BYTES, _FIRST_WORDS = 1 << 18, 4


def find(pids: Iterable[int]) -> str:
    """Such a log of one of these processes, as its script spells it; "" if none is found."""
    for pid in pids:
        with contextlib.suppress(OSError):  # it has ended
            program = os.path.basename(os.readlink(f"/proc/{pid}/exe").removesuffix(procfs.DELETED))
            if program in _SHELLS and (mounts := NetworkMounts(procfs.mounts(pid))):
                cwd = os.readlink(f"/proc/{pid}/cwd")
                if log := next((log for text in _texts(pid, cwd) for log in logs_in(text, cwd, mounts)), ""):
                    return os.fsencode(log).decode("utf-8", "replace")
    return ""


def logs_in(text: str, cwd: str, mounts: NetworkMounts) -> Iterator[str]:
    """The targets of a script's appends that are on the network, or that begin with a variable."""
    for word in _APPENDS.findall(text):
        name = word.replace('"', "").replace("'", "")
        if name.startswith(("$", "~", "`")) or mounts.kind_at(os.path.realpath(os.path.join(cwd, name))):
            yield name


def _texts(pid: int, cwd: str) -> Iterator[str]:
    """A subshell has closed its script, so that is found by its name, also where the shell was started."""
    yield (line := os.fsdecode(procfs.read(pid, "cmdline")))
    started = [word[4:] for word in os.fsdecode(procfs.read(pid, "environ")).split("\0") if word.startswith("PWD=/")]
    for path in {os.path.join(place, word) for place in (cwd, *started) for word in line.split("\0")[1:_FIRST_WORDS]}:
        if os.path.isfile(there := f"/proc/{pid}/root{path}"):
            yield os.fsdecode((read_bytes(there, _SCRIPT_BYTES) or b"").partition(b"\0")[0])
