"""Compares the registers in CRIU's images with what a processor can hold, and with those of the restored copy.

CRIU lays them out for the destination, but silently drops those that it has no place for.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Sequence

from omcore.capture import image_entries
from omcore.capture.criu_fields import Core, X86Registers
from omcore.errors import IN_A_MOMENT
from omcore.host.linux import ptrace
from omcore.host.processor import cpuid
from omcore.host.processor.allowed_processors import COMMON, Unfit
from omcore.host.processor.kind import LEGACY_BYTES, PKRU, ProcessorKind

USUAL_RIGHTS = struct.pack("<I", 0x55555554)
"""The PKRU with which Linux starts a program."""
_X86 = ptrace.MACHINES["x86_64"]
_NAMES = {2: "AVX", 3: "MPX", 4: "MPX", 5: "AVX-512", 6: "AVX-512", 7: "AVX-512", 17: "AMX", 18: "AMX", 19: "APX"}
_SIGSTKSZ = 8192

_WORDS = {2: "I", 3: "Q", 4: "Q", 5: "Q", 6: "Q", 7: "Q"}  # of each saved component, whose number is that of its field
_COMPARED = (*range(15), 16, 19, 21, 22)  # in struct user_regs_struct: r15 to rdi, rip, rsp and the bases of fs and gs


def uses(component: int) -> Unfit:
    """Return the refusal for registers that the destination lacks; the caller prepends the process name."""
    return Unfit(f"uses {_NAMES.get(component, 'registers')}, which the other processor lacks", COMMON)


def check_images(images: int, source: ProcessorKind, dest: ProcessorKind) -> None:
    """Raise Unfit if a saved thread would lose registers, or have too little room for them."""
    for thread in sorted(image_entries.threads(images)):
        core = image_entries.read_one(images, Core, thread)
        try:
            _check_thread(core, source, dest)
        except Unfit as error:
            who = os.fsdecode(core.thread.name or b"thread")
            raise Unfit(f"{who} {thread} {error.text}", error.hint, error.transient) from error


def _check_thread(core: Core, source: ProcessorKind, dest: ProcessorKind) -> None:
    saved = core.x86.floating.extended
    for component in source.layout.keys() - {PKRU}:
        if component not in _WORDS:
            if saved.in_use >> component & 1:
                text = f"uses {_NAMES.get(component, 'registers')}, which CRIU does not save"
                raise Unfit(text, "Leave it where it is.")
        elif component not in dest.layout and any(saved.values(component, int)):
            raise uses(component)
    size = core.thread.signal_stack.size
    if 0 < size < _SIGSTKSZ and source.frame_bytes != dest.frame_bytes:  # towards smaller frames it could not return
        raise Unfit(f"has a signal stack of {size} bytes, and signal frames have another size on the other processor")


def check_copy(images: int, threads: list[int], source: ProcessorKind) -> None:
    """Raise Unfit unless these held threads have the registers of their images."""
    layout = _layout()
    for thread in threads:
        saved = image_entries.read_one(images, Core, thread).x86
        before, now = saved.registers or X86Registers(), struct.unpack("<27Q", ptrace.registers(thread, _X86))
        if any(before.values(index + 1, int) != [now[index]] for index in _COMPARED):
            raise Unfit(
                "would have other values in its general registers", IN_A_MOMENT, transient=True
            )  # a handler may have begun
        area, floating = ptrace.xsave_area(thread), saved.floating
        parts = [  # each with its offset in the area
            ("x87 control", _packed(floating.x87_control, "H"), 0),
            ("SSE control", _packed(floating.sse_control, "I"), 24),
            ("x87", _packed(floating.x87, "I"), 32),
            ("SSE", _packed(floating.sse, "I"), 160),
        ]
        for component in _WORDS.keys() & source.layout.keys():
            offset = layout[component][0] if component in layout else len(area)
            parts.append(
                (_NAMES[component], _packed(floating.extended.values(component, int), _WORDS[component]), offset)
            )
        for name, values, offset in parts:
            if area[offset : offset + len(values)].ljust(len(values), b"\0") != values:
                raise Unfit(f"would have other values in its {name} registers")


def give_usual_rights(threads: list[int]) -> None:
    """Give held threads Linux's default rights to memory protection keys (the PKRU register).

    For threads from a processor without such keys, which CRIU would leave with access to every key.
    """
    if place := _layout().get(PKRU):
        for thread in threads:
            area = bytearray(ptrace.xsave_area(thread))
            area[place[0] : place[0] + len(USUAL_RIGHTS)] = USUAL_RIGHTS
            area[LEGACY_BYTES + PKRU // 8] |= 1 << PKRU % 8
            ptrace.set_xsave_area(thread, bytes(area))


def _layout() -> dict[int, tuple[int, int]]:
    here = cpuid.this_kind()
    return here.layout if here else {}


def _packed(values: Sequence[int], word: str) -> bytes:
    try:
        return struct.pack(f"<{len(values)}{word}", *values)
    except struct.error as error:
        raise ValueError("the saved registers are damaged") from error
