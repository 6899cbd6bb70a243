"""Puts `host/injected/clocks.c` into a stopped process, and leads its C library there.

clock_gettime() is redirected by the loader's pointer to the vDSO, and the other calls by jumps (`sites.py`).  Each of
these writes is valid alone, so a failure between two leaves a working process.
"""

from __future__ import annotations

import ctypes
import os
import struct
from collections.abc import Callable

from omcore.capture import elf, pod_processes
from omcore.capture.kinds.memory import vdso
from omcore.capture.kinds.memory.calls_inside import AgentSession
from omcore.capture.kinds.time.cpu import earlier_times, sites
from omcore.capture.tracing import holding, stops
from omcore.capture.tracing.agent import PRIVATE_ANONYMOUS
from omcore.capture.vdso import Vdso
from omcore.host import injected
from omcore.host.linux import procfs, ptrace, syscalls

PAGE = 4096
_MARK_BYTES, _VDSO, _READS, _WAITED, _CLOCK, _THUNKS, _THUNK_BYTES = 8, 8, 16, 32, 48, 3584, 32  # offsets in the page
_SIZE, _REACH, _LOWEST = PAGE + earlier_times.BYTES, 2**31 - 2 * PAGE, 1 << 20
_READ_WRITE, _READ_EXECUTE, _NO_REPLACE = 3, 5, 0x100000
_MOST_DATA, _MOST_STEPS, _AT_BASE = 16 << 20, 100, 7
_X86 = ptrace.MACHINES["x86_64"]
_GENERAL_REGISTERS = 15
_CODE = injected.clocks()  # at import, since a pod may not see omview's files

Symbols = dict[tuple[str, int], list[tuple[str, int]]]
"""The offsets of `sites.FUNCTIONS` in the C libraries that have been read, by device and inode."""
Check = Callable[[int, list[int]], Callable[[int, bytes], str]]
"""See `compare/clock_patch.py`."""


class Unknown(Exception):
    """A process is left as it is, for this reason."""


def read(pid: int, address: int, size: int) -> bytes:
    """Read a process's memory; b"" if that fails."""
    data = ctypes.create_string_buffer(size)
    return data.raw if syscalls.transfer_memory("process_vm_readv", pid, address, data) else b""


def place_in(pid: int) -> int:
    """Return the address of our code in a process, or 0; raises OSError.  Its table follows at the next page."""
    for one in procfs.maps(pid):
        is_candidate = one.permissions == "r-xp" and not one.path  # the kernel may merge it with one below
        if is_candidate and read(pid, one.end - PAGE, _MARK_BYTES) == _CODE[:_MARK_BYTES]:
            return one.end - PAGE
    return 0


def install(pid: int, known: Symbols, former: list[int], check: Check) -> int:
    """Patch a process, and return the address of our code; raises Unknown, OSError, ValueError or SeizeError.

    `former`: other addresses that the loader's pointer may have.
    """
    if pod_processes.filters_calls(pid):
        raise Unknown("its seccomp filter may forbid our calls")
    mappings = procfs.maps(pid)
    text, loader = _library(pid, mappings)
    clocks = Vdso(pid, mappings)
    real = clocks.clock_gettime()
    pointer = _pointer(pid, [one for one in mappings if one.path == loader], [real, *former] if real else [])
    found = _sites(pid, text, mappings, known, static=loader == text.path)
    place = _map(pid, _room(mappings, text))
    code, edits = _link(place, real, found, lambda at, size: pod_processes.peek(pid, at, size))
    edits.append((pointer, struct.pack("<Q", place + _CLOCK)))
    fault_of = check(pid, [address for address, _ in edits])
    pod_processes.poke(pid, place, code)
    old = [(address, pod_processes.peek(pid, address, len(data))) for address, data in edits]
    for edit in edits:
        pod_processes.poke(pid, *edit)
    if fault := fault_of(place, _CODE):
        for edit in reversed(old):
            pod_processes.poke(pid, *edit)
        pod_processes.poke(pid, place, bytes(_MARK_BYTES))
        raise Unknown(f"its patch was rolled back, because {fault}")
    _divert(clocks, text, real, place)
    return place


def _library(pid: int, mappings: list[procfs.Mapping]) -> tuple[procfs.Mapping, str]:
    """Return the code of the process's C library, and the path of the file that has the pointer to the vDSO.

    Only the loader that the kernel has started counts.  Valgrind, for one, interprets a library that it has loaded.
    """
    base = dict(struct.iter_unpack("QQ", procfs.read(pid, "auxv"))).get(_AT_BASE, 0)
    loader = next((one.path for one in mappings if one.start == base), os.readlink(f"/proc/{pid}/exe"))
    code = [one for one in mappings if one.permissions == "r-xp" and one.inode]
    if _is_named(loader, "ld-linux", "ld-2."):
        code = [one for one in code if _is_named(one.path, "libc.so.6", "libc-2.")]
    else:
        code = [one for one in code if one.path == loader and not base]
    if not code:
        raise Unknown("it does not use glibc")
    return code[-1], loader


def _is_named(path: str, *names: str) -> bool:
    return any(f"-{name}" in f"-{os.path.basename(path)}" for name in names)  # a shipped library's follows a hyphen


def _pointer(pid: int, mappings: list[procfs.Mapping], targets: list[int]) -> int:
    """Return the address of glibc's pointer to the vDSO's clock_gettime(): in its last data that is read-only."""
    found = []
    for one in [one for one in mappings if one.permissions == "r--p" and one.size <= _MOST_DATA][-1:]:
        data = pod_processes.peek(pid, one.start, one.size)
        for word in (struct.pack("<Q", target) for target in targets):
            found += [one.start + at for at in sites.every(data, word) if not at % 8]
    if len(found) != 1:
        raise Unknown("it does not use glibc 2.31 or later")
    return found[0]


def _sites(
    pid: int, text: procfs.Mapping, mappings: list[procfs.Mapping], known: Symbols, static: bool
) -> list[sites.Site]:
    def within(address: int, size: int) -> bytes:
        return pod_processes.peek(pid, address, size) if text.start <= address <= text.end - size else b""

    if static or text.deleted:  # an update of the library has taken its symbols away
        functions = sites.functions_in(within(text.start, text.size), text.start)
    else:
        if (file := (text.device, text.inode)) not in known:
            known[file] = _symbols(f"/proc/{pid}/root{text.path}")
        base = max(
            one.start for one in mappings if one.path == text.path and not one.offset and one.start <= text.start
        )
        functions = [(name, base + offset) for name, offset in known[file]]
    found = {site for name, address in functions for site in sites.of_function(name, address, within)}
    if len(found) > (PAGE - _THUNKS) // _THUNK_BYTES:
        raise Unknown("it reads its clocks in too many places")
    return sorted(found, key=lambda site: site.address)


def _symbols(path: str) -> list[tuple[str, int]]:
    with open(path, "rb") as file:
        found = elf.places(lambda at, size: os.pread(file.fileno(), size, at), map(str.encode, sites.FUNCTIONS))
    return [(name.decode(), address) for name, versions in found.items() for _, address in versions]


def _room(mappings: list[procfs.Mapping], text: procfs.Mapping) -> int:
    """Return a free address within reach of a jump, at that end of a gap to which neither heap nor stack grows."""
    free = []
    for end, above in zip([_LOWEST, *(one.end for one in mappings)], mappings, strict=False):
        if above.start - end >= _SIZE + 2 * PAGE and above.path != "[vsyscall]":
            free.append(end + PAGE if above.path == "[stack]" else above.start - _SIZE - PAGE)
    near = [start for start in free if max(abs(start - text.start), abs(start - text.end)) < _REACH]
    if not near:
        raise Unknown("it has no free address near its C library")
    return min(near, key=lambda start: (start > text.start, abs(start - text.start)))


def _map(pid: int, place: int) -> int:
    with AgentSession(pid) as agent:
        parts = (place, PAGE, _READ_EXECUTE), (place + PAGE, earlier_times.BYTES, _READ_WRITE)
        for start, size, rights in parts:
            if agent.map(start, size, rights, PRIVATE_ANONYMOUS | _NO_REPLACE, 2**64 - 1, 0) != start:
                raise Unknown("the kernel has chosen another address")
        for start, size, _ in parts:
            agent.keep(start, size)
    return place


def _link(place: int, real: int, found: list[sites.Site], old: sites.Read) -> tuple[bytes, list[tuple[int, bytes]]]:
    """Return our page with a few instructions for each site, and the writes that lead there, in a safe order."""

    def relative(opcode: bytes, at: int, target: int) -> bytes:
        return opcode + struct.pack("<i", target - at - len(opcode) - 4)

    code, edits = _CODE[:_VDSO] + struct.pack("<Q", real) + _CODE[_READS:], []
    for index, site in enumerate(found):
        code = code.ljust(_THUNKS + index * _THUNK_BYTES, b"\xcc")
        thunk = place + len(code)
        code += old(site.address, site.size) if site.island else b""
        code += b"\xb8" + struct.pack("<i", site.number) if site.number else b""
        code += relative(b"\x48\x8d\x0d", place + len(code), site.back)  # lea back(%rip),%rcx
        code += relative(b"\xe9", place + len(code), place + (_READS if site.number else _WAITED))
        edits.append((site.island or site.address, relative(b"\xe9", site.island or site.address, thunk)))
        if site.island:
            edits.append((site.address, struct.pack("<Bb", 0xEB, site.island - site.address - 2)))
    return code, edits


def _divert(clocks: Vdso, text: procfs.Mapping, real: int, place: int) -> None:
    """Send the threads through our code that have loaded the old pointer, and have yet to make their call."""

    def lead(thread: int) -> int:
        if clocks.has(_X86.get(ptrace.registers(thread, _X86), "pc")) and vdso.may_step(thread):
            vdso.step(clocks, thread, to_call=True, most=_MOST_STEPS)
        registers = ptrace.registers(thread, _X86)
        at, number = _X86.get(registers, "pc"), _X86.get(registers, "number")
        if not clocks.has(at):
            words = struct.unpack_from(f"{_GENERAL_REGISTERS}Q", registers)
            new = struct.pack(f"{_GENERAL_REGISTERS}Q", *(place + _CLOCK if one == real else one for one in words))
            ptrace.set_registers(thread, new + registers[len(new) :])
        elif number == _X86.numbers["clock_gettime"] and ptrace.word(thread, at).startswith(_X86.call):
            ptrace.set_registers(thread, _X86.put(registers, pc=place + _READS, rcx=at + len(_X86.call)))
        return 0

    for thread in procfs.threads(clocks.pid):
        at = int(procfs.read(thread, "syscall").split()[-1], 16)
        computes = text.start + 2 <= at < text.end and _X86.call not in pod_processes.peek(thread, at - 2, 4)
        if computes or clocks.has(at):
            try:
                holding.while_held(thread, lead)
            finally:
                stops.wait_until_stopped(clocks.pid)
