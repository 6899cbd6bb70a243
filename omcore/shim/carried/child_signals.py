"""Keeps a restored parent from hearing that CRIU has stopped its children.

CRIU lets all processes go at once, each with a SIGSTOP pending.  A child that stops first sends SIGCHLD, which has the
lower number, so the kernel would set up the parent's handler before the parent stops.  Such a parent is therefore
restored with SIGCHLD blocked.  The signal stays pending, and `stops.py` drops it.
"""

from __future__ import annotations

from omcore.linux import procfs, ptrace
from omcore.linux.thread_hold import ThreadHold
from omcore.shim import images as podimages
from omcore.shim import processes
from omcore.shim.carried import stops

SAVED = 2
Listener = list[int]
"""A process that handles SIGCHLD and has children, and one of its threads that does not block the signal."""
_BIT = 1 << processes.SIGCHLD - 1
_MASKS = {3: 5, 5: 6}  # the field blk_sigset in the parts tc and thread_core of core_entry, in CRIU's images/core.proto


def look(found: list[processes.Task]) -> list[Listener]:
    """The listeners among these dumped processes; raises OSError."""
    parents = {task.ppid for task in found if not task.ended} & {task.pid for task in found}
    return [
        [pid, thread]
        for pid in sorted(parents)
        if processes.catches(pid, processes.SIGCHLD)
        for thread in procfs.threads(pid)
        if not int(procfs.status(f"{pid}/task/{thread}")["SigBlk"], 16) & _BIT
    ]


def block(images: int, listeners: list[Listener]) -> None:
    """Have CRIU restore these threads with SIGCHLD blocked; raises OSError or ValueError."""

    def blocked(part: int, value: int | bytes) -> int | bytes:
        if part not in _MASKS:
            return value
        fields = podimages.fields(value)
        return podimages.message((field, int(one) | _BIT if field == _MASKS[part] else one) for field, one in fields)

    for _, thread in listeners:
        podimages.rewrite(images, f"core-{thread}.img", blocked)


def unblock(listeners: list[Listener]) -> None:
    """Give the restored threads their own masks; raises ValueError."""
    pids = sorted({pid for pid, _ in listeners})
    try:
        with ThreadHold() as hold:
            # A tracer could swallow a SIGSTOP that is still on its way.
            hold.take_stopped([pid for pid in pids if stops.stands(pid)])
            for _, thread in listeners:
                ptrace.mask(thread, ptrace.mask(thread) & ~_BIT)
    except ptrace.SeizeError as error:
        raise ValueError(f"SIGCHLD cannot be unblocked: {error}") from error
    for pid in pids:
        stops.stands(pid)
