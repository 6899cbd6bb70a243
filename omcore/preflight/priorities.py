"""Finds the settings of a job (`taskset`, `nice`, `ionice`, `chrt`, `ulimit`) that a destination cannot give.

`omcore/capture/kinds/process/settings.py` carries these settings.  Those that cannot be applied are reported as losses.
A hard limit that is too low is a refusal: only root can raise one, and `MAY_SINK_TO` says what a job can do without.
"""

from __future__ import annotations

import os
import resource
from collections.abc import Iterable, Iterator, Mapping

from omcore.capture.compare.expected import MAY_SINK_TO
from omcore.capture.kinds.process import settings
from omcore.common.text import clean
from omcore.host.linux import procfs
from omcore.host.linux.proc import stat
from omcore.types import Check

Asked = tuple[str, str, str]
"""A process ("blender 31290"), the name of a setting (from `settings`, or `_TIME`), and its value."""
NeededLimit = tuple[int, int, str]
"""A resource, the lowest hard limit that the job can live with, and the process that needs it ("blender 31290")."""

_TIME = "time"  # only in stored images; in a move the source names that loss
_MOST = 16
_CAP_IPC_LOCK, _CAP_SYS_NICE, _CAP_SYS_RESOURCE = 14, 23, 24
_RLIMIT_NICE, _RLIMIT_RTPRIO = 13, 14  # Python has no names for them
_REAL_TIME, _RESET_ON_FORK = (1, 2), 0x40000000
_AT_ONCE = 1  # the real-time class of I/O priorities
_UNLIMITED = 2**63 - 1
_MEMLOCK = 8
_CRIU_FILES, _CRIU_FILES_STEP = 32, 128  # it keeps its own above a process's descriptors, up to a round number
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


def of_tree(named: Iterable[tuple[int, str]], root: int) -> list[Asked]:
    """Return the settings in which these processes (PID and name) differ from their pod's first process.

    `root` is the job's root process; with 0 they are in no pod, and are compared with this process.
    """
    pod = stat(root) if root else None
    usual = settings.look(pod.ppid if pod else 0)
    found: dict[tuple[str, str], str] = {}
    for pid, who in named:
        for name, value in settings.look(pid).items():
            if value != usual.get(name, value):
                found.setdefault((name, value), f"{who} {pid}")
    return [(who, name, value) for (name, value), who in found.items()][:_MOST]


def missing(asked: Iterable[Asked]) -> Iterator[Check]:
    """Yield a loss for each setting that this engine could not apply on this machine."""
    for who, name, value in asked:
        try:
            text = _lacks(name, value)
        except ValueError, OverflowError:
            continue  # another node or a file has given a malformed value
        if text:
            yield Check.warning("asked", f"{clean(who, 40)} {text}", loss=True)


def _lacks(name: str, value: str) -> str:
    if name == _TIME:
        return f"may use a processor for {int(value)} s (ulimit -t), and that counts from 0 again"
    if name == settings.CPUS:
        cpus, here = set(map(int, value.split(","))), os.sched_getaffinity(0)
        if cpus <= here:
            return ""
        words = f"processor {value}" if len(cpus) == 1 else f"processors {value}"
        left = ", ".join(map(str, sorted(cpus & here)))
        return f"is to run on {clean(words, 100)}, not all of which are here: it runs on {left or 'any of these'}"
    if name == settings.IO and int(value) >> 13 == _AT_ONCE and not _may(_CAP_SYS_NICE):
        return "has real-time priority for disks, which this engine may not give"
    # systemd raises the score of a user's services, and so of the engine.  A login's 0 is nothing that was asked for.
    if name == settings.OOM and int(value) < min(0, int(settings.look(0)[name])) and not _may(_CAP_SYS_RESOURCE):
        return "has a lowered OOM score, which this engine may not give"
    if name == settings.SCHEDULER:
        policy, priority, nice = map(int, value.split())
        if policy & ~_RESET_ON_FORK in _REAL_TIME and not _may(_CAP_SYS_NICE) and priority > _limit(_RLIMIT_RTPRIO):
            return "has real-time priority, which this engine may not give"
        if nice < os.getpriority(os.PRIO_PROCESS, 0) and not _may(_CAP_SYS_NICE) and nice < 20 - _limit(_RLIMIT_NICE):
            return f"has the priority {nice} (nice), which this engine may not give"
    return ""


def add_limits(needed: dict[int, NeededLimit], pid: int, who: str, status: Mapping[str, str]) -> None:
    """Raise `needed`, by resource, to what this process needs; raises OSError."""
    for number, soft, _ in procfs.limits(pid)[: len(_RESOURCES)]:
        least = MAY_SINK_TO.get(_RESOURCES[number][0], _UNLIMITED)
        if number == _MEMLOCK:  # what it has locked must be locked again
            least = int(status.get("VmLck", "0").split()[0]) << 10
        _raise(needed, number, least if soft < 0 else min(soft, least), who)


def add_descriptor(needed: dict[int, NeededLimit], highest: int, who: str) -> None:
    """Raise `needed` to the limit on open files with which CRIU can restore a descriptor of this number."""
    _raise(needed, resource.RLIMIT_NOFILE, -(-(highest + _CRIU_FILES) // _CRIU_FILES_STEP) * _CRIU_FILES_STEP, who)


def _raise(needed: dict[int, NeededLimit], number: int, least: int, who: str) -> None:
    if least > (needed[number][1] if number in needed else 0):
        needed[number] = number, least, clean(who, 40)


def lower_limits(needed: Iterable[NeededLimit], of_root: bool) -> Iterator[Check]:
    """Refuse each limit that the pods of this engine could not give.  `of_root`: the job is root's."""
    if of_root and _may(_CAP_SYS_RESOURCE):
        return
    here = {number: hard for number, _, hard in procfs.limits("self") if hard >= 0 and number in _RESOURCES}
    if of_root and _may(_CAP_IPC_LOCK):
        here.pop(_MEMLOCK, None)
    for number, least, who in needed:
        if least > here.get(number, least):
            name, option, unit = _RESOURCES[number]
            wanted = "no limit" if least == _UNLIMITED else f"a limit of {least}{unit}"
            text = f"{clean(who, 40)} needs {wanted} on {name}, and the hard limit here is {here[number]}{unit}"
            yield Check.refusal(
                "limit_lower", text, f"Restart the engine here with a higher limit (ulimit -H -{option})."
            )


def _may(capability: int) -> bool:
    return procfs.is_capable(capability)


def _limit(number: int) -> int:
    soft = resource.getrlimit(number)[0]
    return 1 << 30 if soft == resource.RLIM_INFINITY else soft
