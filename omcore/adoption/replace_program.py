"""Replaces a frozen program with its deputy, keeping its PID, parent and terminal.  Started by `standalone.py`.

This is a separate process because ptrace is tied to one thread, and because it must finish even if the engine dies. The
tree arrives saved and frozen by its cgroup.  It is seized and thawed, and its root is made to call execve() before
executing any instruction of its own.  Any failure until then is rolled back: the old program resumes with its registers
and memory unchanged.
"""

from __future__ import annotations

import os

from omcore.capture.kinds.memory.exits import Exits
from omcore.host.linux import procfs
from omcore.host.linux.ptrace import MACHINES, SeizeError
from omcore.host.linux.seizure import Seizure, open_as
from omcore.protocol.frames import pack, unpack

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable
    from typing import Any


def seize(task: dict[str, Any]) -> str:
    """Replace the program.  Return "", or the error after which the tree was left unchanged but thawed."""
    machine = MACHINES.get(os.uname().machine)
    if machine is None:
        return f"this processor architecture is not supported: {os.uname().machine}"
    hold = Seizure(task["root"], task["pids"], task["uid"])
    exits = Exits()
    try:
        hold.take(task["freeze"])
        exits.find({pid: procfs.maps(pid) for pid in hold.pids}, None)
        exits.disarm_original(frozen=False)
        hold.replace(task["path"], task["argv"], task["env"], machine, code=task["code"], keeps=task["keeps"])
    except (SeizeError, OSError) as error:
        exits.arm()
        hold.leave()
        return str(error) or "it cannot be traced"
    hold.drop_signals(task["signals"])
    hold.kill_others()
    _move_back(task["root"], task["cgroups"])
    hold.run_until_named(machine)
    hold.leave()
    return ""


def _move_back(pid: int, cgroups: Iterable[str]) -> None:
    """Move the deputy into the cgroups of the original program."""
    for path in cgroups:
        try:
            owner = os.stat(path).st_uid  # systemd gives parts of the hierarchy to users
            with open(open_as(owner, path, os.O_WRONLY), "w", encoding="ascii") as file:
                file.write(str(pid))
        except OSError:
            continue  # it is gone or full: the deputy stays where it is


def main() -> None:
    """Read the task from descriptor 0, do it, answer on descriptor 1."""
    with open(0, "rb", closefd=False) as file:
        data = file.read()
    if data:  # empty if the engine cancelled the adoption
        os.write(1, pack({"problem": seize(unpack(data))}))
