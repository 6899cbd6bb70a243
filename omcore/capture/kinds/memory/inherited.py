"""Makes CRIU see the large mappings that a process has in common with its parent, so that they stay shared.

CRIU compares the pages of such a mapping, and shares those that are equal.  But it overlooks the mapping if the one
before it starts later in the child than in the parent, as it does once the child's heap has grown.  So every process
gets the same empty entry just before it, which CRIU does not restore.
"""

from __future__ import annotations

import os

from omcore.capture import criu_images

_VMAS = 14  # of mm_entry in CRIU's images/mm.proto
_START, _END, _STATUS, _LAST_REQUIRED = 1, 2, 7, 8  # of vma_entry
_PRIVATE_WITHOUT_FILE = 0x201
_PAGE = os.sysconf("SC_PAGE_SIZE")
_LEAST_PROCESS = 16 << 20
_LEAST_MAPPING = 1 << 20


def mark(images: int) -> None:
    """Add the empty entries, unless too little could be shared; raises OSError, ValueError or LookupError."""
    names = os.listdir(images)
    sizes = (os.stat(name, dir_fd=images).st_size for name in names if name.startswith("pages-"))
    if sum(size >= _LEAST_PROCESS for size in sizes) < 2:
        return
    memories = {name: criu_images.messages(images, name)[0] for name in names if name.startswith("mm-")}
    large = {name: _large_mappings(memory) for name, memory in memories.items()}
    seen: set[tuple[int, int]] = set()
    common: set[tuple[int, int]] = set()
    for mappings in large.values():
        common |= seen.intersection(mappings)
        seen.update(mappings)
    for name, memory in memories.items():
        for (start, end), index in reversed(large[name].items()):
            if (start, end) in common and memory[index - 1] != (empty := _empty_entry(start - _PAGE)):
                memory.insert(index, empty)
        criu_images.write_entries(images, name, [criu_images.message(memory)])


def _large_mappings(memory: criu_images.Fields) -> dict[tuple[int, int], int]:
    """Return the index in `memory` for the start and end of each large private mapping."""
    found = {}
    for index, (field, data) in enumerate(memory):
        if field == _VMAS:
            mapping = dict(criu_images.fields(data))
            start, end, status = int(mapping[_START]), int(mapping[_END]), int(mapping[_STATUS])
            if end - start >= _LEAST_MAPPING and status & _PRIVATE_WITHOUT_FILE == _PRIVATE_WITHOUT_FILE:
                found[start, end] = index
    return found


def _empty_entry(address: int) -> tuple[int, bytes]:
    zeros = [(field, 0) for field in range(_END + 1, _LAST_REQUIRED + 1)]
    return _VMAS, criu_images.message([(_START, address), (_END, address), *zeros])
