"""Notices a process that is in the middle of reading a file of /proc.

After a move it would read the rest of a different text, starting mid-line.  But programs such as top keep these files
open and rewind them for each read, so a position counts only if it has changed since just before the freeze.
"""

from __future__ import annotations

from omcore.capture.kind import BadMoment, ProcessTree, StateKind
from omcore.host.linux import procfs

Positions = set[tuple[int, int, str, str]]
_LONG = ("/maps", "/smaps")  # on a busy node a reader may get no further between our two looks


class HalfRead(BadMoment):
    """The tree cannot move right now, because a process is partway through reading a /proc file."""


class ProcReads(StateKind):
    """The positions of a tree's open /proc files."""

    def __init__(self) -> None:
        self._before: Positions = set()

    def look_while_running(self, tree: ProcessTree) -> None:
        """Record the offsets of the open /proc files before the freeze."""
        self._before = at_rest(tree.tasks)

    def save(self, tree: ProcessTree) -> None:
        """Refuse the dump if the offset of an open /proc file has changed since just before the freeze."""
        check(tree.tasks, self._before)


def at_rest(found: list[procfs.Stat]) -> Positions:
    """Return the read positions of the tree's open /proc files; call while the tree is still running."""
    running = {task.pid for task in found if task.state == "R"}
    return {one for one in _positions(found) if not (one[0] in running and one[2].endswith(_LONG))}


def check(found: list[procfs.Stat], before: Positions) -> None:
    """Raise `HalfRead` if the stopped tree has a /proc file at an offset that it did not have `before` the stop."""
    for pid, _, path, _ in _positions(found) - before:
        raise HalfRead(f"process {pid} has read only a part of {path}")


def _positions(found: list[procfs.Stat]) -> Positions:
    positions = set()
    for pid, fd, link in procfs.descriptors(task.pid for task in found):
        try:
            if link.startswith("/proc/") and (position := procfs.fdinfo(pid, fd)["pos"]) != "0":
                positions.add((pid, fd, link, position))
        except OSError:
            continue  # it was closed
    return positions
