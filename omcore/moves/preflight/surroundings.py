"""Finds the surroundings of a process that was not started as a job: parent, session, terminal and pipes.

`findings.py` lists what a process holds.  This module lists its relations to others, which a deputy must preserve.  It
blocks, changes nothing, and only gathers facts; `omcore.adoption.rules` evaluates them.
"""

from __future__ import annotations

import contextlib
import os
import re
import resource
import select
import stat as st
import termios
from collections.abc import Iterable, Iterator, Mapping
from functools import cache

import msgspec

from omcore.host.linux import cgroups, procfs
from omcore.host.linux.proc import Stat, children, io_counters, read_bytes, stat, tree
from omcore.moves.preflight import process_state, script_logs, shared_files
from omcore.moves.preflight.file_positions import Position, SharedPosition, is_carried, is_shared, position
from omcore.pods.shim.carried.memory import first_code
from omcore.pods.shim.open_files import events

KERNEL_THREAD = 0x00200000  # PF_KTHREAD
NAMESPACES = ("mnt", "pid", "user", "net", "ipc", "uts", "cgroup")
_TTY_ALIAS = os.makedev(5, 0)  # /dev/tty
_ELF_32 = 1
_SENDERS = ("omview-part", "omview-pod")  # a fork of the pod's PID 1 has its name for a moment
_CHILD_FAULTS = 11  # the field of /proc/PID/stat that every child adds to when it is waited for
_LIMITS = (("RLIMIT_AS", resource.RLIMIT_AS), ("RLIMIT_DATA", resource.RLIMIT_DATA))


class End(msgspec.Struct, frozen=True):
    """The target of the root process's stdin, stdout or stderr."""

    kind: str  # "tty", "pipe", "output" (a file that others write, too), "file", "null", "closed", "other"
    path: str = ""
    inode: int = 0
    key: str = ""  # as CRIU names it: of a terminal hexadecimal rdev:dev, of a file that takes output its path


class Holder(msgspec.Struct, frozen=True):
    """A process outside the tree that holds an end of a pipe of the tree."""

    pid: int
    name: str
    reads: bool


class Surroundings(msgspec.Struct):
    """A snapshot of a process's surroundings; `alive` is False if it did not exist.  Strings are not sanitized."""

    pid: int
    alive: bool = False
    name: str = ""
    command: tuple[str, ...] = ()
    cwd: str = "/"
    start: int = 0
    state: str = ""
    ppid: int = 0
    parent: str = ""
    session: int = 0
    group: int = 0
    tty: int = 0  # device of the controlling terminal; 0: none
    tty_group: int = 0  # in the foreground there
    kernel: bool = False
    bits32: bool = False
    split_session: bool = False  # it has begun a session, and an older child is still in the one before
    low_code: bool = False  # a file is mapped as code below the program: see `first_code.py`
    uids: tuple[int, ...] = ()
    gid: int = 0
    groups: tuple[int, ...] = ()
    seccomp: bool = False
    exe: str = ""
    pids: tuple[int, ...] = ()  # the tree, root first
    users: tuple[int, ...] = ()  # all uids in the tree
    ends: tuple[End, End, End] = (End("closed"), End("closed"), End("closed"))
    makes_terminal: bool = False
    terminals: tuple[str, ...] = ()  # other terminals than its own that the tree has open
    fifos: tuple[tuple[str, str], ...] = ()  # named pipes that a process outside has open, too: path, "cat 4711"
    outside: dict[int, list[Holder]] = {}  # by inode: who else holds that pipe
    places: dict[int, str] = {}  # by inode: which descriptor of whom that pipe is, "Descriptor 3 of cat 4711"
    both: tuple[int, ...] = ()  # pipes of 0, 1, 2 of which the tree itself holds the other end
    turns: tuple[SharedPosition, ...] = ()  # files in which a process outside has the same position
    foreign: tuple[str, ...] = ()  # kinds of namespaces that are neither the machine's nor the engine's own
    apart: tuple[str, ...] = ()  # kinds that are the machine's, and the engine has others
    group_path: str = ""  # of its control group
    limits: tuple[tuple[str, int], ...] = ()  # soft limits of memory, where there are any
    unreadable: bool = False
    takes_keys: bool = False  # it is in the foreground of its input, a terminal that is not in line mode
    jobserver: int = 0  # inode of the pipe, named or not, with make's tokens, if others hold it too
    scratch_shared: tuple[
        SharedPosition, ...
    ] = ()  # files in /tmp and its like that a process outside has open; one writes
    network_shared: tuple[SharedPosition, ...] = ()  # the same on a network file system
    network_log: str = ""  # a file there that a script of the tree appends to and closes again
    traffic_bytes: int = 0  # read and written so far, in the directions in which it has streams to be carried
    nice: int = 0
    sockets: bool = False  # the tree has one open
    stays: bool = False  # OMVIEW_STAY is set in its environment
    named_pipe: str = ""  # one that the tree has open, and that others could still open
    has_children: bool = False  # or has had some
    worker: bool = False  # its calls on pipes, semaphores and files in /tmp are to be forwarded
    for_files: bool = False  # it is a worker only to see /tmp live, and its deputy carries its standard streams
    relayed: tuple[int, ...] = ()  # the inodes of a worker's sockets to its job
    may_share_memory: bool = False  # its user has allowed that
    regions: tuple[tuple[str, int], ...] = ()  # the shared memory that would be paged from its job's node
    io: tuple[int, int] = (0, 0)  # the reads and writes of its first process so far, and their bytes
    like_parent: bool = False  # it runs the same program
    unrest: float = 0.0  # the fraction of samples in which one of a worker's semaphores had changed

    @property
    def outputs(self) -> set[str]:
        """The paths of the output files that stay with the deputy, which writes them."""
        return {end.path for end in self.ends if end.kind == "output"}

    @property
    def tty_fds(self) -> tuple[int, ...]:
        """The standard descriptors that refer to the process's terminal."""
        return tuple(fd for fd, end in enumerate(self.ends) if end.kind == "tty")

    @property
    def pipe_fds(self) -> tuple[int, ...]:
        """The standard descriptors that are pipes or output files to be relayed; of duplicates, only the first."""
        found: list[int] = []
        for fd, end in enumerate(self.ends):
            if end.kind in ("pipe", "output") and all(self.ends[other].path != end.path for other in found):
                found.append(fd)
        return tuple(found)


def machine_spaces() -> dict[str, str]:
    """Return the namespaces of process 1 by kind, where readable; an ordinary user cannot read them."""
    found = {}
    for kind in NAMESPACES:
        with contextlib.suppress(OSError):
            found[kind] = os.readlink(f"/proc/1/ns/{kind}")
    return found


def look_at(pid: int, machine: Mapping[str, str] | None = None, part: bool = False) -> Surroundings:
    """Return a process's surroundings.  Blocks for a few ms, and does not raise if the process exits meanwhile.

    `machine` is `machine_spaces()` from a privileged caller, since a service may have namespaces of its own.  With
    `part`, the process would leave its job, so only that job's processes count as outsiders.
    """
    found = Surroundings(pid)
    now = stat(pid)
    if now is None:
        return found
    try:
        _read_identity(found, now)
        if not found.kernel:
            _read_context(found, machine or {})
            _pipes(found, part)
            _read_behaviour(found)
    except (FileNotFoundError, ProcessLookupError):
        found.alive = False
    except PermissionError:
        found.unreadable = True
    return found


def _read_identity(found: Surroundings, now: Stat) -> None:
    pid = found.pid
    found.alive = now.state not in "ZX"
    found.name, found.start, found.state = now.comm, now.start, now.state
    found.ppid, found.session, found.nice = now.ppid, now.session, now.nice
    found.kernel = bool(now.flags & KERNEL_THREAD)
    found.group, found.tty_group = now.group, now.front
    found.tty = _device(now.tty_nr)
    parent = stat(now.ppid) if now.ppid else None
    found.parent = parent.comm if parent else ""
    words = (read_bytes(f"/proc/{pid}/cmdline", 65536) or b"").split(b"\0")
    found.command = tuple(word.decode("utf-8", "replace") for word in words[:-1]) or (now.comm,)
    found.pids = tuple(tree(pid))
    found.has_children = len(found.pids) > 1 or any(one.field(_CHILD_FAULTS) for one in procfs.stats([pid]))
    if parent and now.session == pid:
        found.split_session = any(one.sid == parent.session for one in procfs.stats(found.pids))
    found.users = tuple(sorted({uid for one in found.pids for uid in _uids(one)}))
    status = procfs.status_or_empty(pid)
    found.uids = _uids(pid)
    found.gid = int(status["Gid"].split()[0]) if "Gid" in status else 0
    found.groups = tuple(map(int, status.get("Groups", "").split()))


def _read_context(found: Surroundings, machine: Mapping[str, str]) -> None:
    pid = found.pid
    status = procfs.status_or_empty(pid)
    found.seccomp = status.get("Seccomp", "0").strip() != "0"
    found.cwd = _link(f"/proc/{pid}/cwd")
    found.exe = _link(f"/proc/{pid}/exe")
    with contextlib.suppress(OSError):
        found.like_parent = found.exe == _link(f"/proc/{found.ppid}/exe")
    with open(f"/proc/{pid}/exe", "rb") as file:
        found.bits32 = file.read(5)[4:] == bytes((_ELF_32,))
    found.low_code = first_code.any_in(list(found.pids))
    spaces = {kind: os.readlink(f"/proc/{pid}/ns/{kind}") for kind in NAMESPACES}
    others = [kind for kind in NAMESPACES if spaces[kind] != os.readlink(f"/proc/self/ns/{kind}")]
    found.foreign = tuple(kind for kind in others if spaces[kind] != machine.get(kind))
    found.apart = tuple(kind for kind in others if kind not in found.foreign)
    found.group_path = group_path(pid)
    soft = [(name, resource.prlimit(pid, number)[0]) for name, number in _LIMITS]
    found.limits = tuple((name, value) for name, value in soft if value != resource.RLIM_INFINITY)
    ends = [_end(pid, fd, found.tty) for fd in (0, 1, 2)]
    found.ends = (ends[0], ends[1], ends[2])


def _end(pid: int, fd: int, tty: int) -> End:
    try:
        path = _link(f"/proc/{pid}/fd/{fd}")
        s = os.stat(f"/proc/{pid}/fd/{fd}")
    except FileNotFoundError:
        return End("closed")
    if path.startswith("pipe:["):
        return End("pipe", path, s.st_ino)
    if path == "/dev/null":
        return End("null", path)
    if st.S_ISCHR(s.st_mode) and path.startswith(("/dev/pts/", "/dev/tty")):
        return End("tty" if s.st_rdev == tty else "other", path, s.st_ino, f"{s.st_rdev:x}:{s.st_dev:x}")
    if st.S_ISREG(s.st_mode):
        return End("file", path, s.st_ino)
    return End("other", path)


def stdin_at_eof(pid: int) -> bool:
    """Return whether a process's standard input is an empty pipe whose writers have all closed it."""
    try:
        if not st.S_ISFIFO(os.stat(f"/proc/{pid}/fd/0").st_mode):
            return False  # to open a file again would break its lease
        fd = os.open(f"/proc/{pid}/fd/0", os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        return st.S_ISFIFO(os.fstat(fd).st_mode) and events(fd, select.POLLIN) == select.POLLHUP
    finally:
        os.close(fd)


def _read_behaviour(found: Surroundings) -> None:
    """Collect the facts that decide whether a process may be moved automatically, and find make's jobserver."""
    pid = found.pid
    environment = (read_bytes(f"/proc/{pid}/environ", 1 << 20) or b"").split(b"\0")
    found.stays = b"OMVIEW_STAY=1" in environment
    flags = next((word for word in environment if word.startswith(b"MAKEFLAGS=")), b"")
    if named := re.findall(rb"--jobserver-(?:auth|fds)=(?:(\d+),(\d+)|fifo:(\S+))", flags):
        first, second, fifo = map(os.fsdecode, named[-1])
        with contextlib.suppress(OSError):  # make closes them for recipes that are no make
            if fifo in dict(found.fifos):
                found.jobserver = os.stat(f"/proc/{pid}/root{fifo}").st_ino
            elif not fifo and os.path.samefile(path := f"/proc/{pid}/fd/{first}", f"/proc/{pid}/fd/{second}"):
                found.jobserver = inode if (inode := os.stat(path).st_ino) in found.outside else 0
    if (counters := io_counters(pid)) is not None:
        found.io = counters.totals
        carried = {*found.pipe_fds, *found.tty_fds}
        fed = found.ends[0].kind == "pipe" and not any(one.reads for one in found.outside.get(found.ends[0].inode, ()))
        found.traffic_bytes = (counters.read_bytes if fed else 0) + (counters.written_bytes if 1 in carried else 0)
    if 0 in found.tty_fds and found.tty_group == found.group:
        with contextlib.suppress(OSError, termios.error):
            fd = os.open(f"/proc/{pid}/fd/0", os.O_RDONLY | os.O_NOCTTY | os.O_NONBLOCK)
            with open(fd, "rb", buffering=0) as terminal:
                found.takes_keys = not termios.tcgetattr(terminal)[3] & termios.ICANON


def _pipes(found: Surroundings, part: bool) -> None:
    """Find what connects a process tree to the outside: pipes, FIFOs, other terminals and shared file offsets."""
    own: dict[int, set[bool]] = {}
    ends: dict[int, str] = {}
    terminals: list[str] = []
    fifos: list[str] = []
    files: list[Position] = []
    for pid, fd, path in ((owner, *one) for owner in found.pids for one in _descriptors(owner)):
        with _unless_gone(pid):
            if path.startswith("pipe:["):
                inode, reads = int(path[6:-1]), _reads(pid, fd)
                if os.readlink(f"/proc/{pid}/fd/{fd}") != path:
                    continue  # it was closed meanwhile, so that says nothing of this pipe
                own.setdefault(inode, set()).add(reads)
                ends[inode] = f"/proc/{pid}/fd/{fd}"
                found.places.setdefault(inode, f"Descriptor {fd} of {_name(pid)} {pid}")
            elif path.startswith("socket:["):
                found.sockets = True
            elif path == "/dev/ptmx":
                found.makes_terminal = True
            elif path.startswith(("/dev/pts/", "/dev/tty")):
                device = os.stat(f"/proc/{pid}/fd/{fd}").st_rdev
                if device not in (found.tty, _TTY_ALIAS) and path not in terminals:
                    terminals.append(path)
            elif path.startswith("/") and st.S_ISFIFO(os.stat(f"/proc/{pid}/fd/{fd}").st_mode):
                fifos.append(path)
                if os.stat(f"/proc/{pid}/fd/{fd}").st_nlink:
                    found.named_pipe = path
            elif path.startswith("/") and (file := position(pid, int(fd), path)) is not None:
                files.append(file)
    found.terminals = tuple(terminals)
    stdio = {end.inode for end in found.ends if end.kind == "pipe"}
    found.both = tuple(inode for inode in stdio if len(own.get(inode, ())) > 1)
    common = [file for file in files if not file.reads or (file.fd == 0 and not file.at_end)]
    # A child that the tree has got since it was listed is no outsider.
    others = neighbours(found.pid, part, skip=(found.pid,))
    if own or fifos or common:
        found.outside, found.fifos, turns = _holders(own, fifos, common, found.pids, others)
        _outputs(found, files, turns, part)
    if part:
        for inode in own.keys() - found.outside.keys() - stdio:
            if len(own[inode]) == 1 and _has_other_end(ends[inode], reads=True in own[inode]):
                # The descriptors of a user's shim cannot be listed; it relays such a pipe to the job's caller.
                found.outside[inode] = [Holder(1, "omview-pod", False in own[inode])]
        found.network_log = script_logs.find(found.pids)
        for path, pid, on_network in shared_files.find(found.pids, set(others) - set(found.pids), found.outputs):
            shared = (SharedPosition(path, f"{_name(pid)} {pid}", False),)
            if on_network:
                found.network_shared += shared
            else:
                found.scratch_shared += shared


def _has_other_end(path: str, reads: bool) -> bool:
    """Return whether anybody has the other end of this pipe open."""
    try:
        fd = os.open(path, (os.O_RDONLY if reads else os.O_WRONLY) | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        return not events(fd)
    finally:
        os.close(fd)


def neighbours(pid: int, part: bool, skip: tuple[int, ...] = ()) -> list[int]:
    """Return the processes that `pid` may share resources with: its job's for a `part`, otherwise all but ours.

    Of a job, the trees of `skip` are left out.
    """
    return _in_pod(pid, skip) if part else [one for one in procfs.pids() if one != os.getpid()]


def _in_pod(pid: int, skip: tuple[int, ...] = ()) -> list[int]:
    """Return the processes in the pod of `pid`, without the trees of `skip` and of omview's that send parts away."""
    while (now := stat(pid)) is not None and now.ppid and procfs.inner_pid(pid) > 1:
        pid = now.ppid
    firsts = [one for one in children(pid) if one not in skip and _name(one) not in _SENDERS]
    return [pid, *(one for first in firsts for one in tree(first, skip))]


def _outputs(found: Surroundings, files: list[Position], turns: tuple[SharedPosition, ...], part: bool) -> None:
    """Separate the outputs that a deputy can write from files in which two copies would overwrite each other."""
    shared = {one.path for one in turns} | {file.path for file in files if part and (file.appends or file.unlinked)}
    mine = (file for file in files if file.pid == found.pid and file.fd in (1, 2) and file.path in shared)
    carried = {file.fd: file for file in mine if is_carried(file, files)}
    ends = [
        End("output", end.path, end.inode, carried[fd].key) if fd in carried else end
        for fd, end in enumerate(found.ends)
    ]
    found.ends = (ends[0], ends[1], ends[2])
    paths = {file.path for file in carried.values()}
    found.turns = tuple(one for one in turns if not one.appends and one.path not in paths)


def _holders(
    inodes: Iterable[int], fifos: list[str], files: list[Position], own: tuple[int, ...], others: Iterable[int]
) -> tuple[dict[int, list[Holder]], tuple[tuple[str, str], ...], tuple[SharedPosition, ...]]:
    """Return the outside processes that also hold these pipes, FIFOs and open files."""
    wanted, mine, name = set(inodes), {*own, os.getpid()}, cache(_name)
    found: dict[int, list[Holder]] = {}
    named: dict[str, str] = {}
    turns: dict[tuple[str, bool], SharedPosition] = {}
    for pid in others:
        if pid in mine:
            continue
        try:
            for fd, path in _descriptors(pid):
                if path.startswith("pipe:[") and (inode := int(path[6:-1])) in wanted:
                    # With O_PATH, by which a pod's shim finds a pipe again, neither end is open.
                    if not (flags := _flags(pid, fd)) & os.O_PATH:
                        found.setdefault(inode, []).append(Holder(pid, name(pid), not flags & os.O_ACCMODE))
                elif path in fifos:
                    named[path] = f"{_name(pid)} {pid}"
                for file in files:
                    if file.path == path and (path, file.appends) not in turns and is_shared(file, pid, int(fd)):
                        turns[path, file.appends] = SharedPosition(
                            path, f"{_name(pid)} {pid}", file.reads, file.appends
                        )
        except (OSError, ValueError):
            continue
    return found, tuple(named.items()), tuple(turns.values())


def identify(pid: int) -> Surroundings:
    """Return only a process's name, uids and executable, without switching to its user; raises OSError."""
    return Surroundings(pid, name=_name(pid), uids=_uids(pid), exe=_link(f"/proc/{pid}/exe"))


def _name(pid: int) -> str:
    return (read_bytes(f"/proc/{pid}/comm", 64) or b"?").decode("utf-8", "replace").strip()


def _descriptors(pid: int) -> list[tuple[str, str]]:
    found = []
    with _unless_gone(pid):
        for fd in os.listdir(f"/proc/{pid}/fd"):
            try:
                found.append((fd, _link(f"/proc/{pid}/fd/{fd}")))
            except FileNotFoundError:
                continue
    return found


@contextlib.contextmanager
def _unless_gone(pid: int) -> Iterator[None]:
    """Ignore errors from a closed descriptor or an exiting process, whose /proc entries belong to root."""
    try:
        yield
    except (FileNotFoundError, ProcessLookupError):
        return
    except PermissionError:
        if not process_state.ends(pid):
            raise


def _link(path: str) -> str:
    """Return the target of a symbolic link as valid UTF-8."""
    return os.readlink(path.encode()).decode("utf-8", "replace")


def _reads(pid: int, fd: str) -> bool:
    return _flags(pid, fd) & os.O_ACCMODE == os.O_RDONLY


def _flags(pid: int, fd: str) -> int:
    return procfs.parse_flags(read_bytes(f"/proc/{pid}/fdinfo/{fd}", 1024) or b"")


def _uids(pid: int) -> tuple[int, ...]:
    return tuple(map(int, procfs.status_or_empty(pid).get("Uid", "").split()))


def _device(number: int) -> int:
    """Convert `tty_nr` of /proc/PID/stat to a device number; 0 means no terminal."""
    return os.makedev((number >> 8) & 0xFFF, (number & 0xFF) | ((number >> 12) & 0xFFF00))


def group_path(pid: int) -> str:
    """Return the longest path among a process's control groups."""
    text = (read_bytes(f"/proc/{pid}/cgroup", 65536) or b"").decode("utf-8", "replace")
    return max(cgroups.parse_memberships(text).values(), key=len, default="")
