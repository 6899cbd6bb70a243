"""Lets CRIU restore a private mapping that is larger than the node's memory and swap.

Linux refuses a single request of that size, but grants any number of smaller ones, and joins neighbours into one
mapping.  CRIU asks for that in one piece, and with write access even if it has none.  MAP_NORESERVE waives the check.
"""

from __future__ import annotations

from omcore.capture import image_entries, mapping_images
from omcore.capture.criu_fields import AddressSpace
from omcore.capture.stored import RelayEntry, Row, Unsigned
from omcore.host.linux import procfs

_PRIVATE, _NO_RESERVE, _HUGE_PAGES = 0x2, 0x4000, 0x40000  # of mmap()


class Widest(Row):
    """The size of a process's largest private mapping, which spares the destination a search."""

    pid: Unsigned
    size: Unsigned


ENTRY: RelayEntry[list[Widest] | None] = RelayEntry("widest", list[Widest] | None)


def widest(mappings: dict[int, list[procfs.Mapping]]) -> list[Widest]:
    """Return the widest mapping of each process."""
    return [Widest(pid, max((one.size for one in its if not one.shared), default=0)) for pid, its in mappings.items()]


def fix_images(images: int, saved: list[Widest] | None) -> None:
    """Exempt the mappings that this node would refuse; raises OSError or ValueError."""
    sizes = procfs.parse_table(procfs.read_file("/proc/meminfo"))
    most = sum(int(sizes[name].split()[0]) for name in ("MemTotal", "SwapTotal")) << 10
    # An older file does not say which processes have a wide mapping.
    pids = mapping_images.pids(images) if saved is None else [one.pid for one in saved if one.size >= most]
    for pid in pids:
        with image_entries.editing(images, AddressSpace, pid) as (memory,):
            for one in memory.mappings:
                if one.end - one.start >= most and one.flags & (_PRIVATE | _HUGE_PAGES) == _PRIVATE:
                    one.flags |= _NO_RESERVE
