"""Finds the memory that a process tree shares with its job.  Used by preflight and the shim."""

from __future__ import annotations

import os
import stat
from collections.abc import Collection, Iterable, Iterator

from omcore.capture import elf, pod_processes
from omcore.capture.temp_files.home_search import PAGED
from omcore.forwarding.holdings import is_semaphore
from omcore.host.linux import io_uring, procfs

Region = tuple[str, int]  # path and inode

MOST = 200
"""The maximum number of regions in a job, because their descriptors are passed in one message."""
_PAGED = PAGED.encode()
_KINDS = ("/dev/shm/", "/memfd:", "/dev/zero", "[anon_shmem:", PAGED + "/")
_PLAIN = {"rd", "wr", "sh", "mr", "mw", "me", "ms", "sd", "nr", "ac", "dc", "dd", "sr", "rr", "hg", "nh"}  # VmFlags
_OF_ONE_KERNEL = {b"pthread_mutexattr_setrobust": "robust", b"pthread_mutexattr_setprotocol": "priority-inheriting"}


def region(path: str, inode: int) -> Region:
    """Return the key that identifies a shared memory file in both mappings and descriptors."""
    return path.removesuffix(procfs.DELETED), inode


def is_paged(path: str) -> bool:
    """Return whether a path is one of the FUSE files that replace memory shared across nodes."""
    return path.startswith(PAGED + "/")


def is_mounted(mountinfo: bytes) -> bool:
    """Return whether a /proc/PID/mountinfo lists the FUSE file system for memory shared across nodes."""
    return f" {PAGED} ".encode() in mountinfo


def path_of(number: int) -> str:
    """Return the path of the FUSE file that replaces a shared memory file; it is the same in every pod."""
    return f"{PAGED}/{number}"


def mappings(pids: Iterable[int], flags: bool = False) -> Iterator[tuple[Region, int, procfs.Mapping]]:
    """Yield (region, PID, mapping) for each mapping that could be shared memory."""
    for pid in pids:
        try:
            found = procfs.smaps(pid) if flags else procfs.maps(pid)
        except FileNotFoundError, ProcessLookupError:
            continue
        except PermissionError:
            if pod_processes.is_fork_of_shim(pid):
                continue
            raise
        for one in found:
            if one.path.startswith(_KINDS) and not is_semaphore(one):
                yield region(one.path, one.inode), pid, one


def paged_mappings(pid: int) -> list[procfs.Mapping]:
    """Return a process's mappings of FUSE-served shared memory; much faster than parsing all.  Raises OSError."""
    lines = procfs.read(pid, "maps").split(b"\n")
    return [one for line in lines if _PAGED in line and is_paged((one := procfs.Mapping(line)).path)]


def descriptors(pids: Iterable[int]) -> Iterator[tuple[Region, int, int]]:
    """Yield (region, PID, descriptor) for each open file that could be shared memory."""
    for pid, fd, link in procfs.descriptors(pids):
        try:
            if link.startswith(_KINDS) and stat.S_ISREG((about := os.stat(f"/proc/{pid}/fd/{fd}")).st_mode):
                yield region(link, about.st_ino), pid, fd
        except FileNotFoundError, ProcessLookupError:
            continue


def users(pids: Collection[int]) -> dict[Region, set[int]]:
    """Return, for each shared memory region, the processes that map it or have it open."""
    found: dict[Region, set[int]] = {}
    for which, pid, _ in (*mappings(pids), *descriptors(pids)):
        found.setdefault(which, set()).add(pid)
    return found


def paged(pids: Collection[int]) -> dict[Region, int]:
    """Return the shared memory files that these processes use through FUSE, each with its region number."""
    return {which: int(os.path.basename(which[0])) for which in users(pids) if is_paged(which[0])}


def unpaged(tree: Collection[int], job: Collection[int]) -> set[Region]:
    """Return the shared memory files that FUSE must take over before the processes `tree` leave their `job`.

    Of the files that the tree uses, those are the named ones that any process maps for writing, and the nameless ones
    that the rest of the job uses too.
    """
    used, found = users(job), set()
    for which, _, one in mappings(job):
        pids = used.get(which, set())
        if one.shared and not is_paged(one.path) and not pids.isdisjoint(tree):
            named = one.path.startswith("/") and not one.deleted
            if "w" in one.permissions if named else not pids.issubset(tree):
                found.add(which)
    return found


def obstacles(regions: Collection[Region], job: Collection[int]) -> Iterator[tuple[int, str]]:
    """Yield (PID, sentence fragment) for each reason why FUSE cannot serve this shared memory; raises OSError."""
    pids = sorted({pid for which, its in users(job).items() if which in regions for pid in its})
    for which, pid, one in mappings(pids, flags=True):
        if which in regions and (not one.shared or one.key or not _PLAIN.issuperset(one.flags.split())):
            yield pid, f"has mapped {which[0]} privately, as code, locked or with other special settings"
    for which, pid, fd in descriptors(pids):
        info = procfs.fdinfo(pid, fd) if which in regions else {}
        if info and (fd < 3 or "lock" in info or int(info["flags"], 8) & os.O_PATH):
            yield pid, f"has {which[0]} open with a lock, with O_PATH or as a standard stream"
    for pid, fd, link in procfs.descriptors(pids):  # the kernel would write to pages that have left
        if link == io_uring.LINK or (not is_paged(link) and int(procfs.fdinfo(pid, fd)["flags"], 8) & os.O_DIRECT):
            yield pid, f"could read into shared memory by io_uring or O_DIRECT: {link}"
    seen: set[str] = set()
    for pid in pids:
        code = {one.path for one in procfs.maps(pid) if "x" in one.permissions and one.inode and not one.deleted}
        if not any("/libc.so.6" in path for path in code):
            yield pid, "uses shared memory without the installed shared library of glibc"
        for path in sorted(code - seen):
            if kind := _special_mutex(f"/proc/{pid}/root{path}"):
                yield pid, f"may keep a {kind} mutex in shared memory, by {os.path.basename(path)}"
        seen |= code


def _special_mutex(path: str) -> str:
    """Return the kind of shared mutex with a kernel-tracked owner that an ELF file may use, or ""."""
    with open(path, "rb") as file:
        try:
            names = elf.names(lambda offset, size: os.pread(file.fileno(), size, offset))
        except ValueError:
            return ""
    shares = b"pthread_mutexattr_setpshared" in names and "/libc.so.6" not in path
    return next((kind for name, kind in _OF_ONE_KERNEL.items() if shares and name in names), "")
