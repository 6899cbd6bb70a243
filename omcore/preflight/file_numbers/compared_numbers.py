"""Finds the files that a process probably knows by their device and inode numbers.  Blocking.

Linux has no call that gives these numbers to a file.  So they change in a copy of /tmp, and each NFS client has its own
device number.  Most programs never notice.  These do:

    tree walkers  check each directory when they come back up, and recognise hard links and mount points
    Fortran       finds the unit of a file by them, in OPEN and INQUIRE
    HDF5          takes a file with the numbers of an open one for that one
"""

from __future__ import annotations

import contextlib
import os
import stat as st
from collections.abc import Iterable, Iterator
from enum import Enum, auto
from typing import NamedTuple

from omcore.capture import elf
from omcore.capture.open_files import Duplicate
from omcore.common.text import clean
from omcore.host.linux import procfs
from omcore.preflight.job_facts import ComparedFile

_ARCHIVERS = frozenset(("tar", "gtar", "bsdtar", "cpio", "pax"))
_COPIERS = frozenset(("cp", "mv", "rsync", *_ARCHIVERS))
"""These have walks of their own, and may hold no directory open."""
_WALKERS = frozenset(("find", "bfs", "du", "rm", "busybox", "coreutils"))
_WALKS = frozenset((b"fts_read", b"fts64_read", b"nftw", b"nftw64", b"ftw", b"ftw64"))
_GNULIB_WALK = frozenset((b"fchdir", b"fdopendir", b"fstatfs"))  # what its fts imports, as in chmod and grep
_FORTRAN_OPENS = frozenset((b"_gfortran_st_open", b"for_open", b"_FortranAioBeginOpenUnit"))
_FORTRAN_RUNTIMES = ("libgfortran", "libifcore", "libflang_rt")
_GFORTRAN_IMPORTS, _GFORTRAN_TEXT = frozenset((b"secure_getenv", b"uselocale")), b"GFORTRAN_STDIN_UNIT\0"
_HDF5, _HDF5_OFFSETS = b"\x89HDF\r\n\x1a\n", (0, 512, 1024, 2048, 4096)  # a block of the user's may come first
_CHUNK, _MOST_SEARCHED = 1 << 20, 64 << 20
_MOST_CACHED = 4096


class _Code(Enum):
    """What a program or library does with files."""

    WALKER = auto()
    FORTRAN = auto()
    OTHER = auto()


class _Open(NamedTuple):
    """An open file or directory that has a name."""

    fd: int
    path: str
    info: os.stat_result


_cache: dict[tuple[int, int, int], _Code] = {}


def compared_paths(pids: Iterable[int]) -> set[str]:
    """Return the paths, as the job sees them, whose numbers these processes probably remember and compare."""
    return {file.path for file in compared_files(pids)}


def compared_files(pids: Iterable[int]) -> list[ComparedFile]:
    """Return each of the `compared_paths` with its process and its present numbers.  Never raises."""
    found = []
    for pid in pids:
        with contextlib.suppress(OSError):  # it has ended, or may not be read
            if files := _compared(pid):
                name = procfs.stat(pid).name
                owner = f"{clean(name, 40)} {pid}"
                walks = name in _COPIERS and any(st.S_ISDIR(one.info.st_mode) for one in files)  # its files change too
                found += [
                    ComparedFile(owner, path, info.st_dev, info.st_ino, passing=walks or st.S_ISDIR(info.st_mode))
                    for _, path, info in files
                ]
    return found


def _compared(pid: int) -> list[_Open]:
    program, cwd = f"/proc/{pid}/exe", f"/proc/{pid}/cwd"
    name = os.path.basename(os.readlink(program).removesuffix(procfs.DELETED))
    held = list(held_files(pid))
    directories = [one for one in held if st.S_ISDIR(one.info.st_mode)]
    files = [one for one in held if st.S_ISREG(one.info.st_mode)]
    if name in _ARCHIVERS and not directories:  # it unpacks here, and checks its directories and links at the end
        return [*files, _Open(-1, os.readlink(cwd), os.stat(cwd))]
    if name in _COPIERS:
        return directories + files
    if directories and name not in _WALKERS and _code(program) is not _Code.WALKER:
        directories = _nested(directories)
    if files and _code(program) is not _Code.FORTRAN:
        files = _of_libraries(pid, files)
    return directories + files


def held_files(pid: int) -> Iterator[_Open]:
    """Yield a process's open files and directories that have names, apart from its standard streams."""
    for _, fd, path in procfs.descriptors([pid]):
        if fd > 2 and path.startswith("/") and not f"{path}/".startswith(("/proc/", "/sys/")):
            with contextlib.suppress(OSError):  # closed meanwhile
                if not path.endswith(procfs.DELETED):
                    yield _Open(fd, path, os.stat(f"/proc/{pid}/fd/{fd}"))


def _nested(directories: list[_Open]) -> list[_Open]:
    """Return the directories that are open with the two above them, which shows a walk in any language."""
    paths = {one.path for one in directories} - {"/"}
    return [one for one in directories if {up := os.path.dirname(one.path), os.path.dirname(up)} <= paths]


def _of_libraries(pid: int, files: list[_Open]) -> list[_Open]:
    """Return the files that HDF5, or Fortran code in a library, has probably opened.

    A mapped library alone says little: numpy maps libgfortran.  Fortran opens a file for reading and writing unless it
    is told otherwise, which sets its files apart from the logs and inputs of the program around it.
    """
    maps = procfs.read(pid, "maps")
    has_hdf5, found, both_ways = b"hdf5" in maps, [], []
    for one in files:
        with contextlib.suppress(OSError):  # closed meanwhile
            info = procfs.read(pid, f"fdinfo/{one.fd}")
            if (has_hdf5 or b" FLOCK " in info) and _is_hdf5(pid, one.fd):  # linked statically, it shows by its lock
                found.append(one)
            elif procfs.parse_flags(info) & (os.O_ACCMODE | os.O_APPEND) == os.O_RDWR:
                both_ways.append(one)
    return found + both_ways if both_ways and _opens_fortran_units(pid, maps) else found


def _is_hdf5(pid: int, fd: int) -> bool:
    with Duplicate(pid, fd) as copy:  # another opening would break a lease
        return copy >= 0 and any(os.pread(copy, len(_HDF5), offset) == _HDF5 for offset in _HDF5_OFFSETS)


def _opens_fortran_units(pid: int, maps: bytes) -> bool:
    if not any(name.encode() in maps for name in _FORTRAN_RUNTIMES):
        return False
    code = {one.path for one in procfs.parse_maps(maps) if one.inode and "x" in one.permissions}
    callers = (path for path in code if not os.path.basename(path).startswith(_FORTRAN_RUNTIMES))
    return any(_code(f"/proc/{pid}/root{path}") is _Code.FORTRAN for path in callers)


def _code(path: str) -> _Code:
    """Classify a program or library.  The result is cached, so the check of the frozen job reads none again."""
    try:
        info = os.stat(path)
        if (code := _cache.get(key := (info.st_dev, info.st_ino, info.st_ctime_ns))) is None:
            if len(_cache) >= _MOST_CACHED:
                _cache.clear()
            with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY), "rb", buffering=0) as file:
                code = _cache[key] = _classify(file.fileno(), info.st_size)
    except OSError, ValueError:
        return _Code.OTHER
    return code


def _classify(fd: int, size: int) -> _Code:
    text = elf.names(lambda offset, length: os.pread(fd, length, offset))

    def has(name: bytes) -> bool:
        return name + b"\0" in text  # the linker may store a name as the end of a longer one

    if any(b"\0%s\0" % name in text for name in _FORTRAN_OPENS):
        return _Code.FORTRAN
    if not text.strip(b"\0") or all(map(has, _GFORTRAN_IMPORTS)):  # the runtime may be linked in
        pieces = (os.pread(fd, _CHUNK + len(_GFORTRAN_TEXT), at) for at in range(0, min(size, _MOST_SEARCHED), _CHUNK))
        if any(_GFORTRAN_TEXT in piece for piece in pieces):
            return _Code.FORTRAN
    return _Code.WALKER if any(map(has, _WALKS)) or all(map(has, _GNULIB_WALK)) else _Code.OTHER
