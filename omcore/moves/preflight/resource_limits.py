"""Finds the resource limits (`ulimit`) of a job that are above the hard limits of a destination.

Only root can raise a hard limit.  A job may lose some of its limits, as `MAY_SINK_TO` says; the comparison after the
restore allows the same.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from omcore.common.text import clean
from omcore.host.linux import procfs
from omcore.pods.shim.proof.expected import MAY_SINK_TO
from omcore.types import Check

Needed = tuple[int, int, str]
"""A resource, the lowest hard limit that the job can live with, and the process that needs it ("blender 31290")."""

_UNLIMITED = 2**63 - 1
_CAP_IPC_LOCK, _CAP_SYS_RESOURCE = 14, 24
_MEMLOCK = 8
_RESOURCES = {  # the name in /proc/PID/limits, the option of ulimit, and the unit
    0: ("cpu time", "t", " s"),
    1: ("file size", "f", " bytes"),
    2: ("data size", "d", " bytes"),
    3: ("stack size", "s", " bytes"),
    4: ("core file size", "c", " bytes"),
    5: ("resident set", "m", " bytes"),
    6: ("processes", "u", ""),
    7: ("open files", "n", ""),
    _MEMLOCK: ("locked memory", "l", " bytes"),
    9: ("address space", "v", " bytes"),
    10: ("file locks", "x", ""),
    11: ("pending signals", "i", ""),
    12: ("msgqueue size", "q", " bytes"),
    13: ("nice priority", "e", ""),
    14: ("realtime priority", "r", ""),
    15: ("realtime timeout", "R", " us"),
}


def add(needed: dict[int, Needed], pid: int, who: str, status: Mapping[str, str]) -> None:
    """Raise `needed`, by resource, to what this process needs; raises OSError."""
    for number, soft, _ in procfs.limits(pid)[: len(_RESOURCES)]:
        least = MAY_SINK_TO.get(_RESOURCES[number][0], _UNLIMITED)
        if number == _MEMLOCK:  # what it has locked must be locked again
            least = int(status.get("VmLck", "0").split()[0]) << 10
        least = least if soft < 0 else min(soft, least)
        if least > (needed[number][1] if number in needed else 0):
            needed[number] = number, least, clean(who, 40)


def too_low(needed: Iterable[Needed], of_root: bool) -> Iterator[Check]:
    """Refuse each limit that the pods of this engine could not give.  `of_root`: the job is root's."""
    if of_root and procfs.is_capable(_CAP_SYS_RESOURCE):
        return
    here = {number: hard for number, _, hard in procfs.limits("self") if hard >= 0 and number in _RESOURCES}
    if of_root and procfs.is_capable(_CAP_IPC_LOCK):
        here.pop(_MEMLOCK, None)
    for number, least, who in needed:
        if least > here.get(number, least):
            name, option, unit = _RESOURCES[number]
            wanted = "no limit" if least == _UNLIMITED else f"a limit of {least}{unit}"
            text = f"{clean(who, 40)} needs {wanted} on {name}, and the hard limit here is {here[number]}{unit}"
            yield Check.refusal(
                "limit_lower", text, f"Restart the engine here with a higher limit (ulimit -H -{option})."
            )
