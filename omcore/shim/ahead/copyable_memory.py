"""Which memory of a job can be copied ahead, and how much of it is in use.  Reads /proc and stops nothing."""

from __future__ import annotations

from omcore.capture import pod_processes
from omcore.capture.kinds.memory import spans
from omcore.host.linux import procfs
from omcore.shim.ahead.protocol import MOST_PROCESSES

_LEAST_PROCESS = 8 << 20
_LEAST_MAPPING = 256 << 10
_RINGS = ("[aio]", "[io_uring]")


class Mappings:
    """The address space of a process; raises OSError if that has ended."""

    def __init__(self, pid: int) -> None:
        self.private: spans.Spans = []  # writable and of no file; one span a mapping
        self.end = 0
        self.rings = False
        for one in procfs.maps(pid):
            self.end = self.end if one.path == "[vsyscall]" else one.end
            self.rings = self.rings or any(ring in one.path for ring in _RINGS)
            if _can_be_copied(one):
                self.private.append((one.start, one.end))


def of_small_pages(mappings: list[procfs.Mapping]) -> spans.Spans:
    """Return the mappings that can be copied ahead and in which a fault creates no huge page."""
    return [(one.start, one.end) for one in mappings if _can_be_copied(one) and not one.may_get_huge_pages]


def _can_be_copied(mapping: procfs.Mapping) -> bool:
    plain = not mapping.inode and (not mapping.path or mapping.path.startswith(("[heap]", "[anon:")))
    return plain and mapping.permissions == "rw-p" and mapping.size >= _LEAST_MAPPING


def _rollup(pid: int) -> dict[str, str]:
    return procfs.parse_table(procfs.read(pid, "smaps_rollup"))


def written_unseen(pid: int, mappings: Mappings) -> bool:
    """Return whether the kernel or a device may write to a process's pages past their protection; raises OSError."""
    return mappings.rings or procfs.bytes_in(procfs.status(pid), "VmPin") > 0


def candidates(found: list[pod_processes.Task], known: tuple[int, ...] = ()) -> dict[int, int]:
    """Return the processes whose memory is worth copying ahead, with their private bytes, except `known` ones.

    Memory that is still shared since a fork is left to CRIU, which restores it shared.
    """
    sizes = {}
    for pid in (task.pid for task in found if task.pid not in known):
        try:
            size = procfs.bytes_in(procfs.status(pid), "RssAnon")
            if size < _LEAST_PROCESS or written_unseen(pid, Mappings(pid)):
                continue
            if len(found) == 1 or procfs.bytes_in(_rollup(pid), "Pss_Anon") > 0.75 * size:
                sizes[pid] = size
        except OSError:
            continue  # it has ended, or hides its memory
    return dict(sorted(sizes.items(), key=lambda item: -item[1])[: MOST_PROCESSES - len(known)])


def touched(pid: int, reset: bool) -> int:
    """Return the private bytes a process has accessed since the last `reset`; 0 on a reset or if it has ended."""
    try:
        if reset:
            with open(f"/proc/{pid}/clear_refs", "w", encoding="utf-8") as file:
                file.write("2")  # only the accessed bits of anonymous pages; soft-dirty bits stay
            return 0
        sizes = _rollup(pid)
    except OSError:
        return 0
    return max(0, procfs.bytes_in(sizes, "Referenced", "Anonymous") - procfs.bytes_in(sizes, "Rss"))
