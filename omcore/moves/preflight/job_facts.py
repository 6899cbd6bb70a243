"""What is seen of a job that concerns a move, as `findings.py` gathers it.  Strings are as the kernel gave them."""

from __future__ import annotations

import os

import msgspec

from omcore.host.linux.sockets import Sock
from omcore.moves.preflight.priorities import Asked
from omcore.pods.shim.forwarding.memory.regions import is_paged, region


class Task(msgspec.Struct, frozen=True):
    """One process of the tree."""

    pid: int
    name: str
    threads: int
    session: int
    uids: tuple[int, ...]  # real, effective, saved, file system
    gid: int
    tracer: str = ""  # "strace 4711" while another process traces it
    seccomp: bool = False
    parent: int = 0
    group: int = 0


class MappedFile(msgspec.Struct, frozen=True):
    """A file of which the job has memory mappings."""

    path: str
    size: int  # -1: could not be read
    mode: int
    dev_inode: str  # "fd:01 4711" as in /proc/PID/maps
    build_id: str = ""  # hexadecimal, ELF files only
    mtime_ns: int = 0


class OpenFile(msgspec.Struct, frozen=True):
    """An open file, directory or FIFO with a name."""

    owner: str  # "tail 4711"
    path: str
    flags: int  # as of open(2)
    size: int
    mode: int  # type and permission bits
    deleted: bool = False
    foreign_mount: bool = False  # opened in another mount namespace: CRIU cannot look it up
    inode: int = 0
    mtime_ns: int = 0

    @property
    def writable(self) -> bool:
        """Opened for writing: its size is not compared at the destination."""
        return self.flags & os.O_ACCMODE != os.O_RDONLY


class Held(msgspec.Struct, frozen=True):
    """A process that holds something, and a detail for the sentence about it."""

    owner: str  # "blender 31290"
    thing: str = ""  # a path, a kind of namespace, the name of another process


class Findings(msgspec.Struct):
    """All that was seen of one job's tree at one moment. Strings are as the kernel gave them: not clean."""

    root_pid: int
    name: str = ""
    alive: bool = False
    in_pod: bool = False  # its parent is a PID 1: the shim
    rootless: bool = False  # in a user namespace: what needs real root cannot be dumped
    weak_root: bool = False  # the engine is root without CAP_SYS_RESOURCE: it cannot save processes of others
    arch: str = ""
    rss_bytes: int = 0
    cpu_s: float = 0.0  # the most that one of its processes has used on this node
    tasks: list[Task] = []
    mapped: list[MappedFile] = []
    files: list[OpenFile] = []
    directories: list[str] = []  # working directories
    sockets: list[Sock] = []
    holds: dict[str, dict[Held, None]] = {}  # by key of the table: who holds that, in the order seen
    sharers: list[Held] = []  # outside, with memory of the job
    attached: set[str] = set()  # System V segments that its processes have attached
    own_sysv: tuple[int, int, int] = (0, 0, 0)  # a pod's segments, queues, semaphore sets; only its PID 1 can count
    locks: list[Held] = []  # files of which it holds locks
    databases: list[str] = []  # of SQLite, open for writing
    highest_pid: int = 0  # of its processes, as they know it
    asked: list[Asked] = []  # of its machine
    private: list[Held] = []  # files in the pod's own /run, which stays behind
    worker: bool = False  # its calls on what it shares are forwarded, or would be: see `shim/forwarding`
    regions: tuple[tuple[str, int], ...] = ()  # of shared memory that would be paged: see `shim/forwarding/memory`
    paging: bool = False  # its pod has a pager

    def pages(self, path: str, inode: int) -> bool:
        """Whether this file is shared memory that stays with the job."""
        return is_paged(path) or region(path, inode) in self.regions

    def hold(self, key: str, owner: str, thing: str = "") -> None:
        """Note that a process holds what the table knows by `key`, or does not know."""
        self.holds.setdefault(key, {})[Held(owner, thing)] = None

    @property
    def threads(self) -> int:
        """Threads of all processes."""
        return sum(task.threads for task in self.tasks)
