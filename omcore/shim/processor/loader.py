"""Gives glibc's dynamic loader the room that another processor needs for its registers.

To bind a symbol or find a thread's variable, the loader saves all registers on the stack.  It has measured their size
once, so on a processor with more of them it would overwrite its caller's variables.  That size has no symbol; it is
found through the code that uses it:

    and $-64,%rsp;  sub SIZE(%rip),%rsp;  ...  mov $COMPONENTS,%eax;  xor %edx,%edx;  ...  xsave 0x40(%rsp)
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator

from omcore.capture.pod_processes import peek, poke
from omcore.errors import IN_A_MOMENT
from omcore.host.linux import procfs, ptrace
from omcore.host.linux.call_numbers import x86_64_calls
from omcore.host.processor.allowed_processors import Unfit
from omcore.host.processor.kind import ProcessorKind

_TAKES_ROOM, _MOVE_TO_EAX, _CLEAR_EDX = bytes.fromhex("4883e4c0 482b25"), 0xB8, bytes.fromhex("31d2")
_SAVES = bytes.fromhex("0fae642440"), bytes.fromhex("0fc7642440")  # xsave, xsavec
_LONGEST, _CHUNK = 256, 4 << 20
_IN_FRONT = 128  # general registers, which lie below the area
_AT_BASE, _AT_ENTRY = 7, 9
_FIRST_CALLS = x86_64_calls("mmap", "brk", "execve", "arch_prctl", "execveat")
_AT_CALL_ENTRY = 2**64 - 38  # -ENOSYS
_OTHERS = ("ntdll.so", "libdynamorio", "pinbin", "libpinvm", "frida-", "libfrida", "vgpreload_", "libdyninstAPI_RT")
"""Wine and instrumenters also measure the size once, and keep it where we cannot find it."""


def check_outside(pid: int, places: list[int]) -> None:
    """Raise Unfit if any of the program counters `places` is inside ld.so.

    The loader may then be measuring the size of the xsave area, or have such an area on the stack.
    """
    if any(one.start <= place < one.end for one in procfs.maps(pid) if _is_loader(one) for place in places):
        raise Unfit("is just loading a library or binding a symbol", IN_A_MOMENT, transient=True)


def widen(pid: int, places: list[int], source: ProcessorKind, dest: ProcessorKind) -> None:
    """Enlarge the stack space that ld.so reserves for xsave in a stopped process, to suit the processor `dest`.

    `places`: the addresses at which its threads and signal frames resume.  Raises Unfit or OSError.
    """
    mappings = procfs.maps(pid)
    for name in (os.path.basename(one.path) for one in mappings):
        if name.startswith(_OTHERS):
            raise Unfit(f"uses {name}, which has measured the registers of its processor")
    sizes: dict[int, int] = {}
    for save, code in _saves(pid, mappings):
        begin, clear = code.rfind(_TAKES_ROOM), code.rfind(_CLEAR_EDX)
        if not 0 <= begin < clear - len(_TAKES_ROOM) - 8 or code[clear - 5] != _MOVE_TO_EAX:
            if dest.bytes_for(-1) > source.bytes_for(-1):
                raise Unfit("saves its registers in a way that omview does not know")
            continue
        taken = begin + len(_TAKES_ROOM) + 4
        variable = save - len(code) + taken + struct.unpack_from("<i", code, taken - 4)[0]
        needed = -(-dest.bytes_for(int.from_bytes(code[clear - 4 : clear], "little")) // 64) * 64 + _IN_FRONT
        has = int.from_bytes(peek(pid, variable, 8), "little")  # 0 if it started without xsave, and never uses it
        if 0 < has < needed:
            if any(save - len(code) + taken <= place <= save for place in places):
                raise Unfit("is just binding a symbol", IN_A_MOMENT, transient=True)
            sizes[variable] = max(needed, sizes.get(variable, 0))
    for variable, size in sizes.items():
        poke(pid, variable, struct.pack("<Q", size))


def is_dynamic(pid: int) -> bool:
    """Return whether a process begins in a dynamic loader; raises OSError."""
    return bool(_auxv(pid).get(_AT_BASE))


def has_asked_processor(thread: int) -> bool:
    """Return whether a starting ld.so has finished its CPUID queries, and is stopped at the exit of a system call."""
    machine = ptrace.MACHINES["x86_64"]
    now = ptrace.registers(thread, machine)
    return machine.get(now, "asked") not in _FIRST_CALLS and machine.get(now, "result") != _AT_CALL_ENTRY


def _auxv(pid: int) -> dict[int, int]:
    return dict(struct.iter_unpack("<QQ", procfs.read(pid, "auxv")))


def _is_loader(mapping: procfs.Mapping) -> bool:
    name = os.path.basename(mapping.path)
    return "ld-linux-x86-64.so" in name or name.startswith("ld-2.")


def _saves(pid: int, mappings: list[procfs.Mapping]) -> Iterator[tuple[int, bytes]]:
    """Yield the address of each xsave in the loader or the static program, and the code in front of it."""
    vector = _auxv(pid)
    first = vector.get(_AT_BASE) or vector.get(_AT_ENTRY, 0)
    files = {(one.device, one.inode) for one in mappings if _is_loader(one) or one.start <= first < one.end}
    for one in (one for one in mappings if "x" in one.permissions and (one.device, one.inode) in files):
        for start in range(one.start, one.end, _CHUNK):
            code = peek(pid, start, min(_CHUNK + len(_SAVES[0]) - 1, one.end - start))
            for instruction in _SAVES:
                at = -1
                while (at := code.find(instruction, at + 1)) >= 0:
                    low = max(one.start, start + at - _LONGEST)
                    yield start + at, peek(pid, low, start + at - low)
