"""Makes CRIU see the large mappings that a process has in common with its parent, so that they stay shared.

CRIU compares the pages of such a mapping, and shares those that are equal.  But it overlooks the mapping if the one
before it starts later in the child than in the parent, as it does once the child's heap has grown.  So every process
gets the same empty entry just before it, which CRIU does not restore.
"""

from __future__ import annotations

import os

from omcore.capture import image_entries, mapping_images
from omcore.capture.criu_fields import AddressSpace, MappingEntry

_PAGE = os.sysconf("SC_PAGE_SIZE")
_LEAST_PROCESS = 16 << 20
_LEAST_MAPPING = 1 << 20


def mark(images: int) -> None:
    """Add the empty entries, unless too little could be shared; raises OSError, ValueError or LookupError."""
    names = os.listdir(images)
    sizes = (os.stat(name, dir_fd=images).st_size for name in names if name.startswith("pages-"))
    if sum(size >= _LEAST_PROCESS for size in sizes) < 2:
        return
    memories = {pid: image_entries.read_one(images, AddressSpace, pid) for pid in mapping_images.pids(images)}
    large = ([(one.start, one.end) for one in memory.mappings if _is_large(one)] for memory in memories.values())
    common = mapping_images.common(large)
    for pid, memory in memories.items():
        marked: list[MappingEntry] = []
        for one in memory.mappings:
            inherited = _is_large(one) and (one.start, one.end) in common
            if inherited and (empty := _empty_entry(one.start - _PAGE)) not in marked[-1:]:
                marked.append(empty)
            marked.append(one)
        memory.mappings = marked
        image_entries.write(images, AddressSpace, [memory], pid)


def _is_large(mapping: MappingEntry) -> bool:
    private = mapping.status & MappingEntry.PRIVATE_WITHOUT_FILE == MappingEntry.PRIVATE_WITHOUT_FILE
    return private and mapping.end - mapping.start >= _LEAST_MAPPING


def _empty_entry(address: int) -> MappingEntry:
    return MappingEntry(start=address, end=address, offset=0, backing=0, protection=0, flags=0, status=0, fd=0)
