"""The facts that `findings.py` gathers about a job before a move.  Strings come unsanitized from the kernel."""

from __future__ import annotations

import os

import msgspec

from omcore.forwarding.memory.regions import is_paged, region
from omcore.host.linux.net.sockets import Sock
from omcore.preflight.priorities import Asked, NeededLimit


class Task(msgspec.Struct, frozen=True):
    """One process of a job."""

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
    target: str = ""  # of a symbolic link that was opened itself

    @property
    def writable(self) -> bool:
        """Whether the file is open for writing, in which case the destination does not compare its size."""
        return self.flags & os.O_ACCMODE != os.O_RDONLY


class ComparedFile(msgspec.Struct, frozen=True):
    """A file or directory that a process probably knows by its device and inode numbers."""

    owner: str  # "find 4711"
    path: str
    device: int
    inode: int
    passing: bool = False  # it will probably be done with them in a moment
    faint: bool = False  # the sign is weak, and counts only where a view of home's files changes them


class Holding(msgspec.Struct, frozen=True):
    """A process that holds a resource, and a detail for the message about it."""

    owner: str  # "blender 31290"
    thing: str = ""  # a path, a kind of namespace, the name of another process


class Findings(msgspec.Struct):
    """A snapshot of what a job's process tree holds.  Strings come unsanitized from the kernel."""

    root_pid: int
    name: str = ""
    alive: bool = False
    in_pod: bool = False  # its parent is a PID 1: the shim
    rootless: bool = False  # in a user namespace: what needs real root cannot be dumped
    weak_root: bool = False  # the engine is root without CAP_SYS_RESOURCE: it cannot save processes of others
    arch: str = ""
    rss_bytes: int = 0
    mappings: int = 0  # of all its processes
    descriptors: int = 0
    tasks: list[Task] = []
    mapped: list[MappedFile] = []
    files: list[OpenFile] = []
    directories: list[str] = []  # working directories
    filter_inherited: bool = False  # omview itself runs below a seccomp filter
    watched: list[str] = []  # paths with an inotify watch; "" for one whose name was not found
    sockets: list[Sock] = []
    holds: dict[str, dict[Holding, None]] = {}  # by key of the table: who holds that, in the order seen
    sharers: list[Holding] = []  # outside processes that share memory with the job
    shared_temporary: list[Holding] = []  # outside processes that write to its files in /tmp or /var/tmp
    attached: set[str] = set()  # System V segments that its processes have attached
    own_sysv: tuple[int, int, int] = (0, 0, 0)  # a pod's segments, queues, semaphore sets; only its PID 1 can count
    locks: list[Holding] = []  # files of which it holds locks
    record_locks: set[str] = set()  # the paths of those with a lock of fcntl()
    written_mappings: list[Holding] = []  # of files with a name, shared
    leases: list[str] = []  # the paths of those with a lease
    databases: list[str] = []  # of SQLite, open for writing
    highest_pid: int = 0  # in the job's PID namespace
    asked: list[Asked] = []  # scheduling settings that the destination should provide
    own_in_run: tuple[str, ...] = ()  # of /run/lock and /run/user, those that are a part of the pod's own /run
    private: list[Holding] = []  # files in the pod's own /run, which stays behind
    worker: bool = False  # its calls on what it shares are forwarded, or would be: see `forwarding`
    trapped: bool = False  # it would be a worker whose calls are trapped: see `shim/trapped`
    regions: tuple[tuple[str, int], ...] = ()  # of shared memory that would be paged: see `forwarding/memory`
    paging: bool = False  # its pod has a pager
    limits: dict[int, NeededLimit] = {}  # by resource
    nameless: dict[int, int] = {}  # memory files and deleted files, by inode: the number of images that each takes
    compared: list[ComparedFile] = []

    def pages(self, path: str, inode: int) -> bool:
        """Return whether a worker's mapped file is shared memory that stays with its job and is paged from there."""
        return is_paged(path) or region(path, inode) in self.regions

    def hold(self, key: str, owner: str, thing: str = "") -> None:
        """Record that a process holds the resource `key`, which may be missing from the preflight table."""
        self.holds.setdefault(key, {})[Holding(owner, thing)] = None

    @property
    def threads(self) -> int:
        """The total number of threads in the job."""
        return sum(task.threads for task in self.tasks)
