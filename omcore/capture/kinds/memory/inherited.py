"""Makes CRIU see the large mappings that a process has in common with its parent, so that they stay shared.

CRIU compares the pages of such a mapping, and shares those that are equal.  But it overlooks the mapping if the one
before it starts later in the child than in the parent, as it does once the child's heap has grown.  So every process
gets the same empty entry just before it, which CRIU does not restore.
"""

from __future__ import annotations

import os

from omcore.capture import mapping_images
from omcore.capture.mapping_images import (
    BACKING,
    DESCRIPTOR,
    END,
    FLAGS,
    OFFSET,
    PRIVATE_WITHOUT_FILE,
    PROTECTION,
    START,
    STATUS,
    Entry,
)

_PAGE = os.sysconf("SC_PAGE_SIZE")
_LEAST_PROCESS = 16 << 20
_LEAST_MAPPING = 1 << 20


def mark(images: int) -> None:
    """Add the empty entries, unless too little could be shared; raises OSError, ValueError or LookupError."""
    names = os.listdir(images)
    sizes = (os.stat(name, dir_fd=images).st_size for name in names if name.startswith("pages-"))
    if sum(size >= _LEAST_PROCESS for size in sizes) < 2:
        return
    memories = {pid: mapping_images.read(images, pid) for pid in mapping_images.pids(images)}
    large = ([(one[START], one[END]) for one in mappings if _is_large(one)] for mappings in memories.values())
    common = mapping_images.common(large)
    for pid, mappings in memories.items():
        marked: list[Entry] = []
        for one in mappings:
            inherited = _is_large(one) and (one[START], one[END]) in common
            if inherited and (empty := _empty_entry(one[START] - _PAGE)) not in marked[-1:]:
                marked.append(empty)
            marked.append(one)
        mapping_images.write(images, pid, marked)


def _is_large(mapping: Entry) -> bool:
    private = mapping[STATUS] & PRIVATE_WITHOUT_FILE == PRIVATE_WITHOUT_FILE
    return private and mapping[END] - mapping[START] >= _LEAST_MAPPING


def _empty_entry(address: int) -> Entry:
    return {START: address, END: address} | dict.fromkeys((OFFSET, BACKING, PROTECTION, FLAGS, STATUS, DESCRIPTOR), 0)
