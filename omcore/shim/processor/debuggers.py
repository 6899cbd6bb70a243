"""Recognises programs that the shim must not trace, such as those that use ptrace: a thread has only one tracer."""

from __future__ import annotations

import os

from omcore.capture import elf
from omcore.host.linux import procfs

_SANITIZERS = ("libasan.so", "liblsan.so", "libclang_rt.asan", "__lsan_")  # the search for leaks traces the process
_SANITIZED, _32_BITS = "is built with a sanitizer", "is a 32-bit program"
_MOST_CACHED = 1024

_known: dict[tuple[int, ...], str] = {}


def why_untraceable(pid: int) -> str:
    """Return why a process cannot be traced, as a phrase to follow its name; "" if it can."""
    try:
        if _preloads_sanitizer(pid):
            return _SANITIZED
        file = os.stat(f"/proc/{pid}/exe")
        key = file.st_dev, file.st_ino, file.st_ctime_ns, file.st_size
        if key not in _known:
            if len(_known) == _MOST_CACHED:
                _known.clear()
            _known[key] = _read(pid)
        return _known.get(key, "")
    except PermissionError:
        return "is a program that may not be read"
    except OSError, ValueError:
        return ""  # it has ended, or its table of sections is damaged


def is_32_bit(pid: int) -> bool:
    """Return whether a process runs a program of 32 bits."""
    return why_untraceable(pid) == _32_BITS


def _preloads_sanitizer(pid: int) -> bool:
    try:
        preloaded = procfs.environment(pid).get("LD_PRELOAD", "")
    except PermissionError:  # it forbids debugging, but the shim can trace it, and its CPUID may depend on that
        return False
    return any(name in preloaded for name in _SANITIZERS)


def _read(pid: int) -> str:
    with open(f"/proc/{pid}/exe", "rb", buffering=0) as file:
        if file.read(5) == b"\x7fELF\1":
            return _32_BITS
        names = elf.names(lambda at, size: os.pread(file.fileno(), size, at))
    if any(name.encode() in names for name in _SANITIZERS):
        return _SANITIZED
    return "uses ptrace itself" if b"ptrace\0" in names else ""
