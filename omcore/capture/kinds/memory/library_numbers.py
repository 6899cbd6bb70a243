"""Tells glibc's dynamic loader the device and inode numbers that its libraries have after a restore.

dlopen() takes a file with the numbers of a loaded library for that library.  The mapping normally keeps them from being
given to another file, but not while the job is saved, and not on another node.

The libraries are found as a debugger finds them.  The place of `l_file_id` in `struct link_map` differs between
releases, so it is found by the fields before it, which point into the structure itself:

    l_scope_mem[4];  l_scope_max = 4;  l_scope = l_scope_mem;  l_local_scope = {&l_searchlist, NULL};  l_file_id
"""

from __future__ import annotations

import ctypes
import os
import struct
import zlib
from collections.abc import Iterator

from omcore.capture import elf
from omcore.capture.stored import RelayEntry, Row, Unsigned
from omcore.host.linux import procfs, syscalls

_AT_PHDR, _AT_PHNUM, _PT_DYNAMIC, _PT_PHDR, _DT_DEBUG = 3, 5, 2, 6, 21
_SEGMENT, _PAIR = struct.Struct("I12xQ16xQ8x"), struct.Struct("QQ")  # type, address and size of an Elf64_Phdr
_MAP_WORDS, _MOST_LIBRARIES, _NAMESPACES, _MOST_BYTES = 160, 65536, 16, 65536


class MappedFiles(Row):
    """A checksum of the numbers of the files that a process maps."""

    pid: Unsigned
    sum: Unsigned


ENTRY = RelayEntry("libraries", list[MappedFiles])


def look(mapped: dict[int, list[procfs.Mapping]]) -> list[MappedFiles]:
    """Return a row for each dumped process."""
    return [MappedFiles(pid, _sum(mappings)) for pid, mappings in mapped.items()]


def give(rows: list[MappedFiles], mapped: dict[int, list[procfs.Mapping]]) -> None:
    """Correct the loader's numbers in the restored processes whose files have other ones now; raises OSError."""
    before = {row.pid: row.sum for row in rows}  # empty for an older file
    for pid, mappings in mapped.items():
        if _sum(mappings) != before.get(pid):
            _correct(pid, mappings)


def _sum(mappings: list[procfs.Mapping]) -> int:
    firsts = (one for one in mappings if one.inode and not one.offset and not one.shared)
    return zlib.crc32(" ".join(f"{one.device} {one.inode}" for one in firsts).encode())


def _correct(pid: int, mappings: list[procfs.Mapping]) -> None:
    libraries = sorted(_libraries(pid), reverse=True)
    offset = next(filter(None, (_offset_of_numbers(pid, entry) for _, entry in libraries)), 0)
    for mapping in mappings if offset else ():  # without one, this is not glibc
        while libraries and libraries[-1][0] < mapping.end:
            dynamic, entry = libraries.pop()
            if mapping.inode and mapping.start <= dynamic and any(_words(pid, entry + offset, 2)):
                numbers = ctypes.create_string_buffer(_PAIR.pack(*_numbers(mapping)), _PAIR.size)
                syscalls.transfer_memory("process_vm_writev", pid, entry + offset, numbers)


def _numbers(mapping: procfs.Mapping) -> tuple[int, int]:
    try:
        info = os.stat(mapping.path)  # on btrfs and overlayfs, the mapping shows another device than the loader sees
    except OSError:  # deleted
        return os.makedev(*(int(part, 16) for part in mapping.device.split(":"))), mapping.inode
    return info.st_dev, info.st_ino


def _libraries(pid: int) -> Iterator[tuple[int, int]]:
    """Yield the addresses of the dynamic section and of the `link_map` of each library."""
    debug, seen = _debug_area(pid), {0}
    for _ in range(_NAMESPACES):
        if not debug:
            return
        version, entry, *_, following = _words(pid, debug, 6)
        while entry not in seen and len(seen) < _MOST_LIBRARIES:
            seen.add(entry)
            dynamic, after = _words(pid, entry + 16, 2)
            yield dynamic, entry
            entry = after
        debug = following if version & 0xFF > 1 else 0  # of dlmopen()


def _debug_area(pid: int) -> int:
    """Return the address of the loader's `r_debug`, or 0."""
    vector = dict(_PAIR.iter_unpack(procfs.read(pid, "auxv")))
    headers, count = vector.get(_AT_PHDR, 0), min(vector.get(_AT_PHNUM, 0), _MOST_BYTES // _SEGMENT.size)
    segments = {kind: rest for kind, *rest in _SEGMENT.iter_unpack(_read(pid, headers, count * _SEGMENT.size))}
    if _PT_DYNAMIC not in segments:
        return 0
    if _PT_PHDR in segments:
        address, size = segments[_PT_DYNAMIC]
        table = _read(pid, headers - segments[_PT_PHDR][0] + address, min(size, _MOST_BYTES) & -_PAIR.size)
        return int(dict(_PAIR.iter_unpack(table)).get(_DT_DEBUG, 0))
    try:  # it was started as "ld.so PROGRAM"
        with open(f"/proc/{pid}/exe", "rb") as file:
            symbol = elf.symbols(lambda at, size: os.pread(file.fileno(), size, at))[b"_r_debug"]
    except OSError, ValueError, KeyError:
        return 0
    return int(headers & -4096) + symbol


def _offset_of_numbers(pid: int, entry: int) -> int:
    """Return the offset of `l_file_id`, or 0 if this `link_map` does not show it."""
    words = _words(pid, entry, _MAP_WORDS)
    for at in range(4, _MAP_WORDS - 3):
        most, scope, local, end = words[at : at + 4]
        if (most, scope, end) == (4, entry + 8 * (at - 4), 0) and entry < local < scope:
            return 8 * (at + 4)
    return 0


def _words(pid: int, address: int, count: int) -> tuple[int, ...]:
    return struct.unpack(f"{count}Q", _read(pid, address, 8 * count))


def _read(pid: int, address: int, size: int) -> bytes:
    """Read memory.  What cannot be read comes as zeros, which end every list."""
    data = ctypes.create_string_buffer(size)
    syscalls.transfer_memory("process_vm_readv", pid, address, data)
    return data.raw
