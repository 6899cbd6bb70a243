"""Identifies the instruction at which a traced thread faulted, and emulates CPUID."""

from __future__ import annotations

import os

from omcore.host.linux import procfs, ptrace
from omcore.host.processor import cpuid
from omcore.host.processor.features import BITS, OF_GLIBC, WORDS
from omcore.shim.processor import loader

SIGILL, SIGSEGV = 4, 11
CPUID = b"\x0f\xa2"
_X86 = ptrace.MACHINES["x86_64"]
_SI_KERNEL = 0x80
_PREFIXES = bytes((0x26, 0x2E, 0x36, 0x3E, *range(0x40, 0x50), 0x64, 0x65, 0x66, 0x67, 0xF2, 0xF3))
_ON_PURPOSE = (b"\x0f\x0b", b"\x0f\xb9", b"\x0f\xff")  # ud2, ud1, ud0
_XGETBV, _XSAVE_GROUP, _XRSTOR = b"\x0f\x01\xd0", b"\x0f\xae", 5
_WITH_SUBLEAVES = (7, 0xD)
_PER_CORE = (1, 0xB, 0x1A, 0x1F, 0x8000001E, 0x80000026)
_MOST_CACHED = 1024


def is_refusal(info: bytes) -> bool:
    """Return whether a signal says that the processor has refused an instruction, rather than an access to a page."""
    code = int.from_bytes(info[8:12], "little", signed=True)
    return (info[0] == SIGILL and code > 0) or (info[0], code) == (SIGSEGV, _SI_KERNEL)


def opcode_at(thread: int, address: int) -> tuple[bytes, int]:
    """Return the first bytes of an instruction after its prefixes, and their address."""
    code = ptrace.word(thread, address & ~7)[address & 7 :]
    while len(opcode := code.lstrip(_PREFIXES)) < 3 and len(code) < 16:
        if not (more := ptrace.word(thread, address + len(code))):
            break
        code += more
    return opcode, address + len(code) - len(opcode)


def may_run_elsewhere(number: int, opcode: bytes) -> bool:
    """Return whether another processor could accept a refused instruction."""
    if number == SIGILL:
        return not opcode.startswith(_ON_PURPOSE)
    operand = int.from_bytes(opcode[2:3], "little")
    return opcode.startswith(_XGETBV) or (opcode.startswith(_XSAVE_GROUP) and operand >> 3 & 7 == _XRSTOR)


class CpuidAnswers:
    """Emulates CPUID for a job, with the feature bits in `hidden` cleared."""

    def __init__(self, hidden: int) -> None:
        self._hidden = hidden
        self._known: dict[tuple[int, int, int], dict[str, int]] = {}

    def spare_loader(self, pid: int) -> bool:
        """Return whether a new program's ld.so may run CPUID natively, as GLIBC_TUNABLES hides the same features.

        Emulating its sixty or so queries would take ten times as long as the start of a small program.  Raises OSError.
        """
        hwcaps = procfs.environment(pid).get("GLIBC_TUNABLES", "").rpartition("glibc.cpu.hwcaps=")[2]
        told = hwcaps.partition(":")[0].split(",")
        return loader.is_dynamic(pid) and all(f"-{name}" in told for name in OF_GLIBC if BITS[name] & self._hidden)

    def give(self, thread: int, registers: bytes, address: int) -> None:
        """Emulate CPUID for a thread that is stopped at it, and advance the thread past the instruction."""
        leaf, subleaf = _X86.get(registers, "result") & 0xFFFFFFFF, _X86.get(registers, "rcx") & 0xFFFFFFFF
        cores = os.sched_getaffinity(thread) if leaf in _PER_CORE else ()  # OpenMP and hwloc ask core by core
        question = leaf, subleaf, min(cores) if len(cores) == 1 else -1
        if question not in self._known:
            if len(self._known) == _MOST_CACHED:
                self._known.clear()
            self._known[question] = dict(zip(("result", "rbx", "rcx", "third"), self._ask(*question), strict=True))
        ptrace.set_registers(thread, _X86.put(registers, pc=address + len(CPUID), **self._known[question]))

    def _ask(self, leaf: int, subleaf: int, core: int) -> list[int]:
        own = os.sched_getaffinity(0)
        try:
            os.sched_setaffinity(0, own if core < 0 else {core})
            answer = cpuid.ask(leaf, subleaf)
            os.sched_setaffinity(0, own)
        except OSError:  # our cgroup has not that core
            answer = cpuid.ask(leaf, subleaf)
        for index, (its_leaf, its_subleaf, register, _) in enumerate(WORDS):
            if leaf == its_leaf and (subleaf == its_subleaf or leaf not in _WITH_SUBLEAVES):
                answer[register] &= ~(self._hidden >> 32 * index)
        return answer
