"""Tells which pages a process has written to: userfaultfd's asynchronous write protection, read by PAGEMAP_SCAN.

Both need Linux 6.7 and no privileges.  The kernel unprotects a page on the first write, including its own writes in
read(), without notifying anyone.  Closing the userfaultfd removes all protection.

A userfaultfd can also fill in missing pages: see `expect` and `place`.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import struct

from omcore.common.libc import libc
from omcore.host.linux.call_numbers import X86_64

WATCHED, WRITTEN, _FILE, _PRESENT, _SWAPPED, _ZERO = (1 << bit for bit in range(6))
SCAN = 0xC0606610
MASKS_AT = 64
WITH_DATA = _FILE | _ZERO, _FILE | _ZERO, _PRESENT | _SWAPPED
"""The masks in a scan's argument that select private pages with data: inverted, required, and any of."""
OPEN_FLAGS = os.O_CLOEXEC | 1  # UFFD_USER_MODE_ONLY, which anybody may ask for
PAGE = os.sysconf("SC_PAGE_SIZE")
_API, _REGISTER, _PROTECT, _COPY = 0xC018AA3F, 0xC020AA00, 0xC018AA06, 0xC028AA03
_VERSION, _ASYNCHRONOUS, _MODE_MISSING, _MODE_PROTECT, _WAKE_NOBODY = 0xAA, 1 << 15 | 1 << 13, 1, 2, 1
_QUERY, _REGION = struct.Struct("12Q"), struct.Struct("3Q")
_REGIONS = 512  # the kernel's own buffer; with more, some versions misreport where the walk ended


def available() -> bool:
    """Return whether this kernel lets us track written pages."""
    if os.uname().machine != "x86_64":
        return False
    fd = libc.syscall(X86_64["userfaultfd"], OPEN_FLAGS)
    if fd < 0:
        return False
    try:
        enable(fd)
    except OSError:
        return False
    finally:
        os.close(fd)
    return True


def enable(faults: int) -> None:
    """Enable asynchronous write protection on a new userfaultfd, so that writers never block; raises OSError."""
    fcntl.ioctl(faults, _API, struct.pack("3Q", _VERSION, _ASYNCHRONOUS, 0))


def watch(faults: int, start: int, end: int) -> None:
    """Register a mapping with the userfaultfd, and mark all its pages as written; raises OSError."""
    fcntl.ioctl(faults, _REGISTER, struct.pack("4Q", start, end - start, _MODE_PROTECT, 0))
    # mremap() can end a mapping's registration and leave its pages marked as protected.  They then become writable
    # and keep that mark, so `scan` would neither protect them nor ever report a write.
    unprotect(faults, start, end)


def unprotect(faults: int, start: int, end: int) -> None:
    """Remove userfaultfd write protection from a range, so that `scan` reports it as written; raises OSError."""
    fcntl.ioctl(faults, _PROTECT, struct.pack("3Q", start, end - start, 0))


def expect(faults: int, mappings: list[tuple[int, int]]) -> None:
    """Register mappings with a new userfaultfd, so that `place` can fill their missing pages; raises OSError."""
    fcntl.ioctl(faults, _API, struct.pack("3Q", _VERSION, 0, 0))
    for start, end in mappings:
        fcntl.ioctl(faults, _REGISTER, struct.pack("4Q", start, end - start, _MODE_MISSING, 0))


def place(faults: int, address: int, ours: int, length: int) -> bool:
    """Fill missing pages from our address `ours`; return False if some exist or were not registered by `expect`."""
    order = ctypes.create_string_buffer(struct.pack("5Q", address, ours, length, _WAKE_NOBODY, 0))
    return not libc.ioctl(faults, ctypes.c_ulong(_COPY), order)


def is_watched(pagemap: int, address: int) -> bool:
    """Return whether the mapping at this address is registered for write tracking; raises OSError."""
    return bool(_scan(pagemap, address, address + PAGE, 0, (0, WATCHED, 0, WATCHED)))


def scan(pagemap: int, start: int, end: int, protect: bool = False) -> list[tuple[int, int, int]]:
    """Return (start, end, WATCHED and WRITTEN bits) for each run of private pages with data; raises OSError.

    With `protect`, only watched pages in RAM are listed, and each is protected in the same atomic step.
    """
    inverted, required, any_of = WITH_DATA
    masks = inverted, required, _PRESENT if protect else any_of, WATCHED | WRITTEN
    return _scan(pagemap, start, end, int(protect), masks)


def _scan(pagemap: int, start: int, end: int, flags: int, masks: tuple[int, ...]) -> list[tuple[int, int, int]]:
    found: list[tuple[int, int, int]] = []
    regions = ctypes.create_string_buffer(_REGIONS * _REGION.size)
    while start < end:
        query = bytearray(
            _QUERY.pack(_QUERY.size, flags, start, end, 0, ctypes.addressof(regions), _REGIONS, 0, *masks)
        )
        count = fcntl.ioctl(pagemap, SCAN, query)
        found += _REGION.iter_unpack(regions.raw[: count * _REGION.size])
        start = _QUERY.unpack(query)[4]
    return found
