"""Reads and edits the mappings that CRIU lists for each process, in mm-PID.img."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterable

from omcore.capture import criu_images

Entry = dict[int, int]
"""The fields of a vma_entry in CRIU's images/vma.proto, by number."""
START, END, OFFSET, BACKING, PROTECTION, FLAGS, STATUS, DESCRIPTOR, ACCESS = 1, 2, 3, 4, 5, 6, 7, 8, 10
PRIVATE_WITHOUT_FILE = 0x201  # a status
_VMAS = 14  # of mm_entry


def pids(images: int) -> list[int]:
    """Return the processes that have memory."""
    return [int(name[3:].removesuffix(".img")) for name in os.listdir(images) if name.startswith("mm-")]


def read(images: int, pid: int) -> list[Entry]:
    """Return the mappings of a process, in the order of their addresses; raises OSError or ValueError."""
    (memory,) = criu_images.messages(images, f"mm-{pid}.img")
    entries = (criu_images.fields(data) for field, data in memory if field == _VMAS)
    return [{field: int(value) for field, value in entry} for entry in entries]


def write(images: int, pid: int, mappings: Iterable[Entry]) -> None:
    """Replace the mappings of a process; raises OSError or ValueError."""
    (memory,) = criu_images.messages(images, f"mm-{pid}.img")
    fields = [one for one in memory if one[0] != _VMAS]
    fields += ((_VMAS, criu_images.message(one.items())) for one in mappings)
    criu_images.write_entries(images, f"mm-{pid}.img", [criu_images.message(sorted(fields, key=lambda one: one[0]))])


def change(images: int, pid: int, starts: Collection[int], new_fields: Callable[[Entry], Entry]) -> None:
    """Set some fields of the mappings that start at these addresses; raises OSError or ValueError."""
    if starts:
        write(images, pid, (one | new_fields(one) if one[START] in starts else one for one in read(images, pid)))


def common(bounds: Iterable[list[tuple[int, int]]]) -> set[tuple[int, int]]:
    """Given the start and end of each process's mappings, return those that several processes have."""
    seen: set[tuple[int, int]] = set()
    found: set[tuple[int, int]] = set()
    for of_process in bounds:
        found |= seen.intersection(of_process)
        seen.update(of_process)
    return found
