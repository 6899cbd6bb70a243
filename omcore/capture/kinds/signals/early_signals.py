"""Keeps the signal handlers of a restored job from starting before it has stopped.

CRIU lets all processes go at once, each with a SIGSTOP pending.  The kernel takes other signals first: the SIGCHLD of a
child that has already stopped, a timer's, or one that was pending.  It would set up the handler in front of the
interrupted call, and the call would then wait for a signal that has come and gone.  A process that may get one is
therefore restored with its signals blocked.  They stay pending, and `stops.py` drops the SIGCHLD.
"""

from __future__ import annotations

from omcore.capture import image_entries, pod_processes
from omcore.capture.criu_fields import Core
from omcore.capture.kind import ProcessTree, StateKind
from omcore.capture.stored import RelayEntry, Row, Unsigned
from omcore.capture.tracing import stops
from omcore.host.linux import procfs, ptrace, syscalls
from omcore.host.linux.thread_hold import ThreadHold

_HELD = ptrace.ALL_SIGNALS & ~(1 << pod_processes.SIGCONT - 1)  # CRIU cannot restore a blocked SIGCONT that is pending


class Mask(Row):
    """The signals that a thread blocks."""

    pid: Unsigned
    thread: Unsigned
    blocked: Unsigned


ENTRY = RelayEntry("masks", list[Mask])


class SignalMasks(StateKind):
    """The signal masks of the threads that are restored with their signals blocked."""

    def __init__(self) -> None:
        self._masks: list[Mask] = []

    def save(self, tree: ProcessTree) -> None:
        """Save the signal masks of the threads that will be restored with their signals blocked."""
        ENTRY.write(tree.saved, look(tree.images, tree.tasks))

    def before_restore(self, tree: ProcessTree) -> None:
        """Edit the images so that threads which may get a signal early are restored with their signals blocked."""
        self._masks = []
        for noted in ENTRY.read(tree.saved):
            # An older file may have noted the mask of a handler.  An earlier restore has edited the image.
            saved = _saved_mask(tree.images, noted.pid, noted.thread)
            self._masks.append(noted if saved & _HELD == _HELD else Mask(noted.pid, noted.thread, saved))
        block(tree.images, self._masks)

    def give(self, tree: ProcessTree) -> None:
        """Give the restored threads the signal masks that they had before the dump."""
        unblock(self._masks)


def look(images: int, found: list[pod_processes.Task]) -> list[Mask]:
    """Return the signal masks of the processes whose handlers could start during a restore; raises OSError, ValueError.

    They come from the images: the original may have entered a handler since, which blocks further signals.
    """
    parents = {task.ppid for task in found if not task.ended}
    return [
        Mask(pid, thread, _saved_mask(images, pid, thread))
        for pid in sorted(task.pid for task in found if not task.ended)
        if pod_processes.expects_signal(pid) or (pid in parents and pod_processes.catches(pid, pod_processes.SIGCHLD))
        for thread in procfs.threads(pid)
    ]


def _saved_mask(images: int, pid: int, thread: int) -> int:
    core = image_entries.read_one(images, Core, thread)
    mask = core.process.blocked if thread == pid else core.thread.blocked
    if mask is None:
        raise ValueError(f"the image of thread {thread} has no signal mask")
    return mask


def stop_first(pids: list[int]) -> None:
    """Make processes that CRIU still holds stop as soon as it lets go, instead of entering a handler before.

    The kernel takes a thread's own signals before those of its process, such as CRIU's SIGSTOP and a timer's SIGALRM.
    """
    for pid in pids:
        for thread in procfs.threads(pid):
            try:
                syscalls.signal_thread(pid, thread, pod_processes.SIGSTOP)
            except ProcessLookupError:
                continue  # it was killed


def block(images: int, masks: list[Mask]) -> None:
    """Have CRIU restore these threads with their signals blocked; raises OSError or ValueError."""
    for mask in masks:
        with image_entries.editing(images, Core, mask.thread) as (core,):
            for part in (core.process, core.thread):
                if part.blocked is not None:
                    part.blocked |= _HELD


def unblock(masks: list[Mask]) -> None:
    """Give the restored threads their original signal masks; raises ValueError."""
    pids = sorted({mask.pid for mask in masks})
    try:
        with ThreadHold() as hold:
            # A tracer could swallow a SIGSTOP that is still on its way.
            hold.take_stopped([pid for pid in pids if stops.wait_until_stopped(pid)])
            for mask in masks:
                ptrace.mask(mask.thread, mask.blocked)
    except ptrace.SeizeError as error:
        raise ValueError(f"its signals cannot be unblocked: {error}") from error
    for pid in pids:
        stops.wait_until_stopped(pid)
