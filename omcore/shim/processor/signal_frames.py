"""Converts the registers that wait in signal frames to the layout of another processor.

A handler returns by giving its frame back to the kernel, which silently clears all but x87 and SSE if the frame is not
of its own kind.  A frame can lie on any stack, also on that of a coroutine, so all private memory is searched.

Nobody can tell whether a frame is still in use, and other data may lie within one that is not.  So only one word of it
is changed: the pointer to its registers, by whose exact value the frame is recognised.  It then points into a slot, a
page of ours.  A slot names that pointer, and is free again when the pointer has been overwritten.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator

from omcore.capture.compare.contents import StoppedMemory
from omcore.capture.pod_processes import poke
from omcore.capture.tracing.agent import PRIVATE_ANONYMOUS, Agent
from omcore.host.linux import procfs
from omcore.host.processor.allowed_processors import Unfit
from omcore.host.processor.kind import HEADER_BYTES, LEGACY_BYTES, PKRU, ProcessorKind
from omcore.shim.processor import registers

_BEGINS, _ENDS = b"SXPF", b"EXPF"  # FP_XSTATE_MAGIC1 and 2
_ABOUT, _ABOUT_AT = struct.Struct("<4sIQI"), 464  # struct _fpx_sw_bytes: magic, size with the end, components, size
_POINTER_BEFORE, _PC_BEFORE_POINTER = 224, 56  # in struct rt_sigframe, which lies just below the area
_ALIGNED, _LARGEST = 64, 1 << 16
_SLOT, _MARK, _SLOT_BYTES = struct.Struct("<8sQQ40x"), b"omview\0\2", 4096  # its own address, that of the pointer
_READ_WRITE = 3


def convert(pid: int, source: ProcessorKind, dest: ProcessorKind) -> list[int]:
    """Convert the saved registers in all signal frames of a stopped process to the xsave layout of `dest`.

    Returns the address at which each frame resumes.  Raises Unfit, OSError or SeizeError.
    """
    frames, free, places = [], [], []
    with StoppedMemory(pid, masked=False) as memory:
        for area in _areas(pid, memory):
            mark, slot, pointer = _SLOT.unpack(memory.padded(area - _SLOT.size, _SLOT.size))
            if (mark, slot) != (_MARK, area - _SLOT.size):
                slot, pointer = 0, area - _POINTER_BEFORE
            if _word(memory, pointer) == area and (old := _intact(memory, area)):
                frames.append((pointer, slot, in_layout(old, source, dest)))
                places.append(_word(memory, pointer - _PC_BEFORE_POINTER))
            elif slot:
                free.append(slot)
    free += _new_slots(pid, sum(not slot for _, slot, _ in frames) - len(free))
    for pointer, own, new in frames:
        slot = own or free.pop()
        poke(pid, slot, _SLOT.pack(_MARK, slot, pointer) + new)
        poke(pid, pointer, struct.pack("<Q", slot + _SLOT.size))
    return places


def in_layout(old: bytes, source: ProcessorKind, dest: ProcessorKind) -> bytes:
    """Return the xsave area of a frame as the destination's kernel would have written it; raises Unfit."""
    new = bytearray(old[:_ABOUT_AT].ljust(dest.frame_bytes, b"\0") + _ENDS)
    if len(new) > _SLOT_BYTES - _SLOT.size:
        raise Unfit("has a signal frame, and those of the other processor are too large to convert")
    _ABOUT.pack_into(new, _ABOUT_AT, _BEGINS, len(new), dest.in_frames, dest.frame_bytes)
    used = int.from_bytes(old[LEGACY_BYTES : LEGACY_BYTES + 8] or b"\3", "little")
    values = {one: old[at : at + size] for one, (at, size) in source.layout.items() if used >> one & 1}
    if PKRU not in source.layout:
        values[PKRU], used = registers.USUAL_RIGHTS, used | 1 << PKRU
    for component, value in values.items():
        if dest.in_frames >> component & 1:
            at, size = dest.layout[component]
            new[at : at + size] = value[:size].ljust(size, b"\0")
        elif component != PKRU and any(value):
            raise registers.uses(component)
    struct.pack_into("<Q", new, LEGACY_BYTES, used & dest.in_frames)
    return bytes(new)


def _areas(pid: int, memory: StoppedMemory) -> Iterator[int]:
    """Yield the addresses that have the magic number where an xsave area would have it."""
    for mapping in procfs.smaps(pid):
        for start, end in memory.worth_reading(mapping) if "w" in mapping.permissions and not mapping.shared else ():
            words = memoryview(memory.padded(start, end - start)).cast("I")
            candidates, at = words[_ABOUT_AT % _ALIGNED // 4 :: _ALIGNED // 4].tobytes(), -1
            while (at := candidates.find(_BEGINS, at + 1)) >= 0:
                if not at % 4:
                    yield start + (at // 4 - _ABOUT_AT // _ALIGNED) * _ALIGNED


def _intact(memory: StoppedMemory, area: int) -> bytes:
    """Return an xsave area, or b"" if it is so damaged that no kernel would accept it."""
    _, _, components, size = _ABOUT.unpack(memory.padded(area + _ABOUT_AT, _ABOUT.size))
    data = memory.padded(area, min(size, _LARGEST) + len(_ENDS))
    header = int.from_bytes(data[LEGACY_BYTES : LEGACY_BYTES + HEADER_BYTES], "little")
    return data[:size] if size == LEGACY_BYTES or (data[size:] == _ENDS and not header & ~components) else b""


def _word(memory: StoppedMemory, address: int) -> int:
    return int.from_bytes(memory.padded(address, 8), "little")


def _new_slots(pid: int, count: int) -> range:
    if count <= 0:
        return range(0)
    size = count * _SLOT_BYTES
    with Agent(pid, pid) as agent:
        start = agent.map(0, size, _READ_WRITE, PRIVATE_ANONYMOUS, 2**64 - 1, 0)
        agent.keep(start, size)
    return range(start, start + size, _SLOT_BYTES)
