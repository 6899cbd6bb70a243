"""Checks the patch of `kinds/time/cpu/` by what has changed in a process's memory, with a decoder of its own."""

from __future__ import annotations

import struct
from collections.abc import Callable

from omcore.capture import pod_processes
from omcore.host.linux import procfs

_PAGE, _MARGIN = 4096, 32
_READS, _WAITED, _CLOCK = 16, 32, 48  # the entries of clocks.c
_CALL, _CHECK, _LEAVE = b"\x0f\x05", b"\x48\x3d\x00\xf0\xff\xff", b"\x48\x83\xc4\x18"
_NOP = b"\x66\x2e\x0f\x1f\x84\0\0\0\0\0"
_WAIT4, _READERS = b"\xb8\x3d\0\0\0", (b"\xb8\x62\0\0\0", b"\xb8\x64\0\0\0")  # each loads the number of its call


def watch(pid: int, addresses: list[int]) -> Callable[[int, bytes], str]:
    """Note the memory of a stopped process that is to be patched at these addresses, and return `_Before.fault`."""
    return _Before(pid, addresses).fault


class _Before:
    def __init__(self, pid: int, addresses: list[int]) -> None:
        self._pid = pid
        self._old = {at: pod_processes.peek(pid, at - _MARGIN, 3 * _MARGIN) for at in addresses}
        self._places = [int(procfs.read(thread, "syscall").split()[-1], 16) for thread in procfs.threads(pid)]

    def fault(self, place: int, code: bytes) -> str:
        """Describe what is wrong with the patched process, which must have `code` at `place`; "" if nothing is."""
        page = pod_processes.peek(self._pid, place, _PAGE)
        if page[_READS : len(code)] != code[_READS:]:
            return "its code is damaged"
        spans = []
        for at, old in self._old.items():
            if not (size := self._size_of_patch(at, old, place, page)):
                return f"the change at {at:#x} is no known one"
            if any(at < pc < at + size for pc in self._places):
                return f"a thread stands inside the change at {at:#x}"
            spans.append(range(at, at + size))
        for at, old in self._old.items():
            pairs = zip(old, pod_processes.peek(self._pid, at - _MARGIN, len(old)), strict=True)
            for address, (one, other) in enumerate(pairs, at - _MARGIN):
                if one != other and not any(address in span for span in spans):
                    return f"the byte at {address:#x} has changed too"
        return ""

    def _size_of_patch(self, at: int, around: bytes, place: int, page: bytes) -> int:
        """Return the size of what was replaced at an address, if the new bytes do its work; else 0."""
        ahead, old, new = around[:_MARGIN], around[_MARGIN:], pod_processes.peek(self._pid, at, 8)
        if new == struct.pack("<Q", place + _CLOCK):
            is_vdso = any(
                "x" in one.permissions and not one.inode and one.start <= int.from_bytes(page[8:16], "little") < one.end
                for one in procfs.maps(self._pid)
            )
            return 8 * (is_vdso and not at % 8)
        if old.startswith(_NOP) and ahead[-5] == 0xE9:  # never reached, except by the next kind of change
            return len(_NOP) * (new[0] == 0xE9)
        route = self._follow(at, place, page)
        if old[:5] in _READERS and old.startswith(_CALL + _CHECK, 5):
            return 5 * (route == (old[:5], at + 13, _READS))
        if old.startswith(_CHECK) and ahead[-2:] == _CALL and ahead[-7:-2] in _READERS:
            return 6 * (route == (ahead[-7:-2], at + 6, _READS))
        if old.startswith(_CHECK) and ahead.endswith(_WAIT4 + _CALL):
            return 6 * (route == (b"", at + 6, _WAITED))
        return 4 * (old.startswith(_LEAVE + b"\xc3") and route == (_LEAVE, at + 4, _WAITED))

    def _follow(self, at: int, place: int, page: bytes) -> tuple[bytes, int, int] | None:
        """Follow a jump into the page.  Return what is executed first, the address to return to, and the entry."""
        opcode, short = struct.unpack("Bb", pod_processes.peek(self._pid, at, 2))
        at += 2 + short if opcode == 0xEB else 0
        opcode, distance = struct.unpack("<Bi", pod_processes.peek(self._pid, at, 5))
        start = at + 5 + distance - place
        load = page.find(b"\x48\x8d\x0d", start, start + 8) if opcode == 0xE9 and 0 <= start <= _PAGE - 20 else -1
        if load < 0:
            return None
        back, opcode, entry = struct.unpack_from("<3xiBi", page, load)
        return (page[start:load], place + load + 7 + back, load + 12 + entry) if opcode == 0xE9 else None
