"""Finds the programs that read CPU clocks which `patch.py` cannot reach.  Runs in the engine, for preflight.

A linker keeps only the functions that a program or a library calls, so their names in its file are evidence.  Not so in
an interpreter or a runtime, which has them for whichever script may want them.  But a script loads a module on purpose.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from functools import lru_cache

from omcore.capture import elf, pod_processes
from omcore.capture.kinds.time.cpu import sites
from omcore.host.linux import procfs

_IS_X86 = os.uname().machine == "x86_64"
_PATCHED = ("libc.so.6", "/libc-2.31.so", "/libc-2.32.so", "/libc-2.33.so")
_CLOCK = "clock_gettime"
_OF_C = {
    b"clock": _CLOCK,
    b"times": "times",
    b"getrusage": "getrusage",
    b"_gfortran_cpu_time_4": "getrusage",
    b"_gfortran_cpu_time_8": "getrusage",
}
"""With the function of the C library that each needs patched."""
_WITH_CHILDREN = (b"times", b"getrusage")  # they also tell the times that wait4() has collected
_OF_PARENTS = (b"wait3", b"wait4")
_OF_RUNTIMES = frozenset(
    b"Py_BytesMain Py_Main perl_run shell_builtins napi_get_version luaL_openlibs JNI_CreateJavaVM Rf_initEmbeddedR"
    b" ruby_init ijl_init jl_init Tcl_Init uv_getrusage _gfortran_set_args GOMP_parallel_start".split()
)
"""A file that defines one of these is an interpreter or a runtime."""
_OF_GO = (b"syscall.Getrusage", b"syscall.Times", b"unix.Getrusage", b"unix.Times")
_GO_NOTE = b"\4\0\0\0Go\0\0"  # the type and the name of the note with its build ID
_HEAD_BYTES, _CHUNK, _OVERLAP, _MOST_BYTES = 8192, 1 << 20, 32, 256 << 20


class _File:
    """A program or a library.  It is equal to the same version of that file, by whichever path."""

    def __init__(self, path: str) -> None:
        info = os.stat(path)
        self._path, self._version = path, (info.st_dev, info.st_ino, info.st_mtime_ns)

    def __hash__(self) -> int:
        return hash(self._version)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _File) and self._version == other._version

    @contextlib.contextmanager
    def reader(self) -> Iterator[elf.Read]:
        with open(self._path, "rb", buffering=0) as file:
            yield lambda at, size: os.pread(file.fileno(), size, at)


def lost_call(pid: int) -> str:
    """Return the function by which a process reads a clock that would start again, or ""; raises OSError."""
    program = _File(f"/proc/{pid}/exe")
    if name := _of_go(program):  # it calls the kernel itself
        return name
    paths = list(dict.fromkeys(one.path for one in procfs.maps(pid) if one.inode and "x" in one.permissions))
    patched = set[str]()
    if _IS_X86 and not pod_processes.filters_calls(pid):
        patched.update(*(_patched_in(pid, path) for path in paths))
    lost = [name for name, function in _OF_C.items() if function not in patched]
    if "wait4" not in patched and procfs.children(pid):
        lost += _WITH_CHILDREN
    if not lost:
        return ""
    found = set(_imports(program))
    for path in paths:
        with contextlib.suppress(OSError):  # it has been deleted
            found.update(_imports(_File(f"/proc/{pid}/root{path}")))
    return next((name.decode() for name in lost if name in found), "")


def times_children(pid: int) -> bool:
    """Return whether a process's program asks for the CPU time of each child, as time(1) does; raises OSError."""
    return not _imports(_File(f"/proc/{pid}/exe")).isdisjoint(_OF_PARENTS)


def _patched_in(pid: int, path: str) -> frozenset[str]:
    if not path.removesuffix(procfs.DELETED).endswith(_PATCHED):
        return frozenset()
    try:
        return _recognised(_File(f"/proc/{pid}/root{path}"))
    except FileNotFoundError:  # an update has replaced it, and the patch finds its functions without their names
        return frozenset((_CLOCK, *sites.FUNCTIONS))


@lru_cache(maxsize=16)
def _recognised(library: _File) -> frozenset[str]:
    """Return the functions of a C library that can be patched.  Its code has the offsets of its file in memory."""
    with library.reader() as read:
        try:
            found = elf.places(read, map(str.encode, sites.FUNCTIONS))
        except ValueError:
            return frozenset()
        known = [
            name
            for name in sites.FUNCTIONS
            if any(sites.of_function(name, address, read) for _, address in found.get(name.encode(), ()))
        ]
    return frozenset((_CLOCK, *known))  # that one is reached through a pointer, whatever its code


@lru_cache(maxsize=1024)
def _imports(file: _File) -> frozenset[bytes]:
    """Return the functions for CPU times that a file calls, unless it is a runtime."""
    with file.reader() as read:
        try:
            text = elf.names(read)
            wanted = [name for name in (*_OF_C, *_OF_PARENTS) if name + b"\0" in text]
            symbols = elf.symbols(read) if wanted else {}
        except ValueError:
            return frozenset()
    if any(symbols.get(name) for name in _OF_RUNTIMES):
        return frozenset()
    return frozenset(name for name in wanted if symbols.get(name) == 0)


@lru_cache(maxsize=256)
def _of_go(program: _File) -> str:
    with program.reader() as read:
        for at in range(0, _MOST_BYTES, _CHUNK) if _GO_NOTE in read(0, _HEAD_BYTES) else ():
            if not (data := read(at, _CHUNK + _OVERLAP)):
                break
            for name in _OF_GO:
                if name + b"\0" in data:
                    return name.decode()
    return ""
