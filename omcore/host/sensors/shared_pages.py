"""Adds up the memory of a lab host's processes, with each page that they share counted once."""

from __future__ import annotations

from collections.abc import Mapping

from omcore.host.linux import procfs

_LARGE_BYTES = 64 << 20
_NEW_AT_A_TIME, _OLD_AT_A_TIME = 16, 2


class SharedPages:
    """The kernel walks all page tables for a proportional size.  So only large processes are read, a few at a time."""

    def __init__(self) -> None:
        self._of_others: dict[int, int] = {}  # by process, the oldest reading first

    def total(self, resident: Mapping[int, int]) -> int:
        """Return the bytes in use, given the resident bytes of each process."""
        large = {pid for pid, size in resident.items() if size >= _LARGE_BYTES}
        known = {pid: size for pid, size in self._of_others.items() if pid in large}
        for pid in [*list(known)[:_OLD_AT_A_TIME], *list(large - known.keys())[:_NEW_AT_A_TIME]]:
            known.pop(pid, None)
            known[pid] = _share_of_others(pid)
        self._of_others = known
        return sum(max(0, size - known.get(pid, 0)) for pid, size in resident.items())


def _share_of_others(pid: int) -> int:
    try:
        sizes = procfs.parse_table(procfs.read(pid, "smaps_rollup"))
    except OSError:  # it has ended, or is not ours to read
        return 0
    return procfs.bytes_in(sizes, "Rss") - procfs.bytes_in(sizes, "Pss")
