"""Lets CRIU restore a private mapping that is larger than the node's memory and swap.

Linux refuses a single request of that size, but grants any number of smaller ones, and joins neighbours into one
mapping.  CRIU asks for that in one piece, and with write access even if it has none.  MAP_NORESERVE waives the check.
"""

from __future__ import annotations

from typing import Any

from omcore.capture import criu_images, image_entries, mapping_images
from omcore.capture.criu_fields import AddressSpace
from omcore.host.linux import procfs

_PRIVATE, _NO_RESERVE, _HUGE_PAGES = 0x2, 0x4000, 0x40000  # of mmap()


def widest(mappings: dict[int, list[procfs.Mapping]]) -> list[list[int]]:
    """Return rows of PID and the size of its largest private mapping, which spare the destination a search."""
    return [[pid, max((one.size for one in its if not one.shared), default=0)] for pid, its in mappings.items()]


def fix_images(images: int, saved: dict[str, Any]) -> None:
    """Exempt the mappings that this node would refuse; raises OSError or ValueError."""
    sizes = procfs.parse_table(procfs.read_file("/proc/meminfo"))
    most = sum(int(sizes[name].split()[0]) for name in ("MemTotal", "SwapTotal")) << 10
    if saved["widest"] is not None:
        pids = [pid for pid, size in criu_images.rows(saved["widest"], 2) if size >= most]
    else:  # an older file does not say
        pids = mapping_images.pids(images)
    for pid in pids:
        with image_entries.editing(images, AddressSpace, pid) as (memory,):
            for one in memory.mappings:
                if one.end - one.start >= most and one.flags & (_PRIVATE | _HUGE_PAGES) == _PRIVATE:
                    one.flags |= _NO_RESERVE
