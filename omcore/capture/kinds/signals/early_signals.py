"""Keeps the signal handlers of a restored job from starting before it has stopped.

CRIU lets all processes go at once, each with a SIGSTOP pending.  The kernel takes other signals first: the SIGCHLD of a
child that has already stopped, a timer's, or one that was pending.  It would set up the handler in front of the
interrupted call, and the call would then wait for a signal that has come and gone.  A process that may get one is
therefore restored with its signals blocked.  They stay pending, and `stops.py` drops the SIGCHLD.
"""

from __future__ import annotations

from omcore.capture import criu_images, processes
from omcore.capture.kind import Kind, Tree
from omcore.capture.tracing import stops
from omcore.host.linux import procfs, ptrace
from omcore.host.linux.thread_hold import ThreadHold

SAVED = 3
Mask = list[int]
"""A process, one of its threads, and the signals that this thread blocks."""
_HELD = ptrace.ALL_SIGNALS & ~(1 << processes.SIGCONT - 1)  # CRIU cannot restore a blocked SIGCONT that is pending
_MASKS = {3: 5, 5: 6}  # the field blk_sigset in the parts tc and thread_core of core_entry, in CRIU's images/core.proto


class SignalMasks(Kind):
    """The signal masks of the threads that are restored with their signals blocked."""

    def __init__(self) -> None:
        self._masks: list[Mask] = []

    def save(self, tree: Tree) -> None:
        """Save the signal masks of the threads that will be restored with their signals blocked."""
        tree.saved["masks"] = look(tree.tasks)

    def before_restore(self, tree: Tree) -> None:
        """Edit the images so that threads which may get a signal early are restored with their signals blocked."""
        self._masks = tree.rows("masks", SAVED)
        block(tree.images, self._masks)

    def give(self, tree: Tree) -> None:
        """Give the restored threads the signal masks that they had before the dump."""
        unblock(self._masks)


def look(found: list[processes.Task]) -> list[Mask]:
    """Return the signal masks of the processes whose handlers could start during a restore; raises OSError."""
    parents = {task.ppid for task in found if not task.ended}
    return [
        [pid, thread, int(procfs.status(f"{pid}/task/{thread}")["SigBlk"], 16)]
        for pid in sorted(task.pid for task in found if not task.ended)
        if processes.expects_signal(pid) or (pid in parents and processes.catches(pid, processes.SIGCHLD))
        for thread in procfs.threads(pid)
    ]


def block(images: int, masks: list[Mask]) -> None:
    """Have CRIU restore these threads with their signals blocked; raises OSError or ValueError."""

    def blocked(part: int, value: int | bytes) -> int | bytes:
        if part not in _MASKS:
            return value
        fields = criu_images.fields(value)
        return criu_images.message((field, int(one) | _HELD if field == _MASKS[part] else one) for field, one in fields)

    for _, thread, _ in masks:
        criu_images.rewrite(images, f"core-{thread}.img", blocked)


def unblock(masks: list[Mask]) -> None:
    """Give the restored threads their original signal masks; raises ValueError."""
    pids = sorted({pid for pid, *_ in masks})
    try:
        with ThreadHold() as hold:
            # A tracer could swallow a SIGSTOP that is still on its way.
            hold.take_stopped([pid for pid in pids if stops.wait_until_stopped(pid)])
            for _, thread, mask in masks:
                ptrace.mask(thread, mask)
    except ptrace.SeizeError as error:
        raise ValueError(f"its signals cannot be unblocked: {error}") from error
    for pid in pids:
        stops.wait_until_stopped(pid)
