"""Lets CRIU restore a private mapping that is larger than the node's memory and swap.

Linux refuses a single request of that size, but grants any number of smaller ones, and joins neighbours into one
mapping.  CRIU asks for that in one piece, and with write access even if it has none.  MAP_NORESERVE waives the check.
"""

from __future__ import annotations

import os

from omcore.capture import criu_images
from omcore.host.linux import procfs

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_VMAS, _START, _END, _FLAGS = 14, 1, 2, 6  # fields of mm_entry and vma_entry in CRIU's images/*.proto
_PRIVATE, _NO_RESERVE, _HUGE_PAGES = 0x2, 0x4000, 0x40000  # of mmap()


def widest(mappings: dict[int, list[procfs.Mapping]]) -> list[list[int]]:
    """Return rows of PID and the size of its largest private mapping, which spare the destination a search."""
    return [[pid, max((one.size for one in its if not one.shared), default=0)] for pid, its in mappings.items()]


def fix_images(images: int, saved: dict[str, Any]) -> None:
    """Exempt the mappings that this node would refuse; raises OSError or ValueError."""
    sizes = procfs.parse_table(procfs.read_file("/proc/meminfo"))
    most = sum(int(sizes[name].split()[0]) for name in ("MemTotal", "SwapTotal")) << 10

    def fixed(field: int, value: int | bytes) -> int | bytes:
        if field != _VMAS:
            return value
        vma = dict(criu_images.fields(value))
        if int(vma[_END]) - int(vma[_START]) < most or int(vma[_FLAGS]) & (_PRIVATE | _HUGE_PAGES) != _PRIVATE:
            return value
        return criu_images.message((vma | {_FLAGS: int(vma[_FLAGS]) | _NO_RESERVE}).items())

    if "widest" in saved:
        names = [f"mm-{pid}.img" for pid, size in criu_images.rows(saved["widest"], 2) if size >= most]
    else:  # from an older pod
        names = [name for name in os.listdir(images) if name.startswith("mm-")]
    for name in names:
        criu_images.rewrite(images, name, fixed)
