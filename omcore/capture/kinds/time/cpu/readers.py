"""Finds the programs that read CPU clocks which `patch.py` cannot reach.  Runs in the engine, for preflight.

A linker keeps only the functions that a program calls, so their names in its file are evidence.  Not so in an
interpreter, which has them for whichever script may want them.
"""

from __future__ import annotations

import os
from functools import lru_cache

from omcore.capture import elf
from omcore.host.linux import procfs

_IS_X86 = os.uname().machine == "x86_64"
_PATCHED = (b"libc.so.6", b"/libc-2.31.so", b"/libc-2.32.so", b"/libc-2.33.so")
_OF_C = (b"clock", b"times", b"getrusage", b"_gfortran_cpu_time_4", b"_gfortran_cpu_time_8")
_OF_INTERPRETERS = {b"Py_BytesMain", b"Py_Main", b"perl_run", b"shell_builtins", b"napi_get_version", b"luaL_openlibs"}
_OF_GO = (b"syscall.Getrusage", b"syscall.Times", b"unix.Getrusage", b"unix.Times")
_GO_NOTE = b"\4\0\0\0Go\0\0"  # the type and the name of the note with its build ID
_HEAD_BYTES, _CHUNK, _OVERLAP, _MOST_BYTES = 8192, 1 << 20, 32, 256 << 20


def lost_call(pid: int) -> str:
    """Return the function by which a process's program reads a clock that would start again, or ""; raises OSError."""
    program = f"/proc/{pid}/exe"
    info = os.stat(program)
    name, is_of_go = _function_in(program, (info.st_dev, info.st_ino, info.st_mtime_ns))
    is_patched = name and not is_of_go and _IS_X86 and any(one in procfs.read(pid, "maps") for one in _PATCHED)
    return "" if is_patched else name


@lru_cache(maxsize=256)
def _function_in(program: str, _version: tuple[int, int, int]) -> tuple[str, bool]:
    """Return a function of a program that reads CPU times, and whether it is Go's, which calls the kernel itself."""
    with open(program, "rb", buffering=0) as file:

        def read(at: int, size: int) -> bytes:
            return os.pread(file.fileno(), size, at)

        if _GO_NOTE in read(0, _HEAD_BYTES):
            return _of_go(read), True
        try:
            names = set(elf.symbols(read))
        except ValueError:
            return "", False
    found = [name.decode() for name in _OF_C if name in names and names.isdisjoint(_OF_INTERPRETERS)]
    return (found[0] if found else ""), False


def _of_go(read: elf.Read) -> str:
    for at in range(0, _MOST_BYTES, _CHUNK):
        if not (data := read(at, _CHUNK + _OVERLAP)):
            break
        for name in _OF_GO:
            if name + b"\0" in data:
                return name.decode()
    return ""
