"""Queries this machine's processor with CPUID."""

from __future__ import annotations

import ctypes
import os

from omcore.common.libc import libc
from omcore.host.linux.call_numbers import X86_64
from omcore.host.processor.features import ALL, BITS, EAX, EBX, WORDS
from omcore.host.processor.kind import ProcessorKind

ARCH_SET_CPUID = 0x1012
_XSAVE_LEAF = 0xD
_CPUID = bytes.fromhex("53 4989d0 89f8 89f1 0fa2 418900 41895804 41894808 4189500c 5b c3")
"""void (leaf, subleaf, out): push rbx; r8 = out; eax = leaf; ecx = subleaf; cpuid; store four registers; pop rbx."""
_XGETBV = bytes.fromhex("4989d0 31c9 0f01d0 418900 c3")
"""Machine code with the signature of `_CPUID` that stores the xsave components enabled by the kernel."""
_PAGE, _READ_WRITE, _READ_EXECUTE, _PRIVATE_ANONYMOUS = 4096, 3, 5, 0x22

_pages: list[int] = []


def _run(offset: int, leaf: int, subleaf: int) -> list[int]:
    if not _pages:
        page = libc.mmap(0, _PAGE, _READ_WRITE, _PRIVATE_ANONYMOUS, -1, 0)
        if page != -1:
            ctypes.memmove(page, _CPUID + _XGETBV, len(_CPUID + _XGETBV))
        if page == -1 or libc.mprotect(ctypes.c_void_p(page), ctypes.c_size_t(_PAGE), _READ_EXECUTE):
            raise OSError(ctypes.get_errno(), "no code can be mapped")
        _pages.append(page)
    out = (ctypes.c_uint * 4)()
    ctypes.CFUNCTYPE(None, ctypes.c_uint, ctypes.c_uint, ctypes.c_void_p)(_pages[0] + offset)(leaf, subleaf, out)
    return list(out)


def ask(leaf: int, subleaf: int = 0) -> list[int]:
    """Execute CPUID and return EAX, EBX, ECX and EDX; raises OSError."""
    return _run(0, leaf, subleaf)


def this_kind() -> ProcessorKind | None:
    """Describe this machine's processor; return None if it is not x86-64 or a security policy forbids mapping code."""
    if os.uname().machine != "x86_64":
        return None
    try:
        highest = ask(0)[EAX], ask(1 << 31)[EAX]
    except OSError:
        return None
    words = (ask(leaf, sub)[register] if leaf <= highest[leaf >> 31] else 0 for leaf, sub, register, _ in WORDS)
    features = sum(word << 32 * index for index, word in enumerate(words)) & ALL
    enabled = _run(len(_CPUID), 0, 0)[EAX] if features & BITS["XSAVE"] else 0
    for component, names in ((2, ("AVX", "FMA", "F16C")), (7, ("AVX512", "AVX10")), (18, ("AMX",)), (19, ("APX",))):
        if not enabled >> component & 1:  # these fault while the kernel does not save their registers
            features &= ~sum(bit for name, bit in BITS.items() if name.startswith(names))
    places = {component: ask(_XSAVE_LEAF, component) for component in range(2, 32) if enabled >> component & 1}
    return ProcessorKind(features, {component: (place[EBX], place[EAX]) for component, place in places.items()})


def can_fault() -> bool:
    """Return whether the kernel can make CPUID fault in a thread; x86-64 only."""
    return bool(libc.syscall(X86_64["arch_prctl"], ARCH_SET_CPUID, ctypes.c_long(1)) == 0)
