"""Reads and edits the mappings that CRIU lists for each process, in mm-PID.img."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Collection, Iterable, Iterator

from omcore.capture import image_entries, protobuf
from omcore.capture.criu_fields import AddressSpace, MappingEntry

_FOR_WRITING = MappingEntry(access=os.O_RDWR).encode()


def pids(images: int) -> list[int]:
    """Return the processes that have memory."""
    return [int(name[3:].removesuffix(".img")) for name in os.listdir(images) if name.startswith("mm-")]


def read(images: int, pid: int) -> tuple[MappingEntry, ...]:
    """Return the mappings of a process, in the order of their addresses; raises OSError or ValueError."""
    return image_entries.read_one(images, AddressSpace, pid).mappings


@contextlib.contextmanager
def editing(images: int, pid: int, starts: Collection[int], writing: bool = False) -> Iterator[list[MappingEntry]]:
    """Give the mappings that start at these addresses, and save their changes; raises OSError or ValueError.

    `writing`: also at least those whose file is opened for writing.  The rest is not decoded, for the job is frozen.
    """
    if not (starts or writing):
        yield []
        return
    with image_entries.editing(images, AddressSpace, pid) as (memory,):
        encoded = memory.encoded_mappings
        chosen = {
            at: MappingEntry(data)
            for at, data in enumerate(encoded)
            if protobuf.first_number(data) in starts or (writing and _FOR_WRITING in data)
        }
        yield list(chosen.values())
        memory.encoded_mappings = (chosen[at].encode() if at in chosen else data for at, data in enumerate(encoded))


def common(bounds: Iterable[list[tuple[int, int]]]) -> set[tuple[int, int]]:
    """Given the start and end of each process's mappings, return those that several processes have."""
    seen: set[tuple[int, int]] = set()
    found: set[tuple[int, int]] = set()
    for of_process in bounds:
        found |= seen.intersection(of_process)
        seen.update(of_process)
    return found
