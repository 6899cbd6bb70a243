"""Keeps the exit status of a child that has ended and was not waited for.

CRIU reads it from /proc/PID/stat.  Recent kernels show an ordinary user 0 there if the child was undumpable, as is each
child that CRIU has restored as killed by a signal.  Its parent is then asked.
"""

from __future__ import annotations

import os

from omcore.capture import image_entries
from omcore.capture.criu_fields import Core
from omcore.capture.kind import ProcessTree
from omcore.capture.kinds.memory import calls_inside
from omcore.host.linux import procfs

_CORE_DUMPED = 0x80
_HIGHEST_STATUS, _LAST_SIGNAL = 127, 64


def is_hidden(zombie: int) -> bool:
    """Return whether /proc hides how a process has ended.  The kernel guards its links by the same rule."""
    try:
        os.readlink(f"/proc/{zombie}/exe")
    except OSError as error:
        return isinstance(error, PermissionError)
    return False


def inexact(status: int) -> str:
    """Describe a wait status that CRIU would restore as another one; else ""."""
    if os.WCOREDUMP(status):
        return f"a core dump (signal {os.WTERMSIG(status)})"
    if os.WIFSIGNALED(status):
        return f"signal {_LAST_SIGNAL}" if os.WTERMSIG(status) == _LAST_SIGNAL else ""
    return f"exit status {os.WEXITSTATUS(status)}" if os.WEXITSTATUS(status) > _HIGHEST_STATUS else ""


def correct(tree: ProcessTree) -> None:
    """Write the hidden statuses into the images; raises OSError or ValueError."""
    for task in tree.tasks:
        if task.ended and task.ppid in tree.living and is_hidden(task.pid):
            if how := inexact(status := _ask_parent(task)):
                raise ValueError(f"its child {task.pid} has ended with {how}, and was not waited for")
            with image_entries.editing(tree.images, Core, task.pid) as (core,):
                core.process.exit_status = status


def _ask_parent(child: procfs.Stat) -> int:
    code, number = calls_inside.pending_report(child, os.WEXITED)
    return number << 8 if code == os.CLD_EXITED else number | _CORE_DUMPED * (code == os.CLD_DUMPED)
