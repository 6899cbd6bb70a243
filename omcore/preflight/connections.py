"""Finds the pipes, terminals and open files that a process tree shares with other processes.  Blocking."""

from __future__ import annotations

import contextlib
import itertools
import os
import select
import stat as st
from collections.abc import Iterable, Iterator
from functools import cache, partial

from omcore.capture import pod_processes
from omcore.capture.kinds.descriptors.fish_notifier import is_notifier
from omcore.capture.pod_terminal import MASTERS
from omcore.host.linux import procfs
from omcore.host.linux.polling import events
from omcore.host.linux.proc import children, read_bytes, stat, tree
from omcore.preflight import process_state, shared_files
from omcore.preflight.file_positions import Position, SharedPosition, is_carried, is_shared, position
from omcore.preflight.outsiders import other_end_is_outside
from omcore.preflight.surroundings import FurtherPipe, PipePeer, StreamTarget, Surroundings
from omcore.protocol.pieces import MOST_DESCRIPTORS

_TTY_ALIAS = os.makedev(5, 0)  # /dev/tty
_MEMORY_DEVICES = 1  # the major number of /dev/null
_SENDERS = ("omview-part", "omview-pod")  # a fork of the pod's PID 1 has its name for a moment


def read_connections(found: Surroundings, part: bool) -> None:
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
                found.places.setdefault(inode, f"Descriptor {fd} of {name_of(pid)} {pid}")
            elif path.startswith("socket:["):
                found.sockets = True
            elif path in MASTERS:
                found.makes_terminal = True
            elif path.startswith(("/dev/pts/", "/dev/tty")):
                about = os.stat(f"/proc/{pid}/fd/{fd}")
                key = f"{about.st_rdev:x}:{about.st_dev:x}"
                if about.st_rdev == _TTY_ALIAS or not _is_terminal(about):  # the latter: it was replaced meanwhile
                    continue
                if about.st_rdev == found.tty or key in (found.ends[one].key for one in found.tty_fds):
                    found.tty_key = key
                elif path.endswith(procfs.DELETED) and not part:
                    found.dead_terminals = tuple(sorted({*found.dead_terminals, key}))
                elif path not in terminals:
                    terminals.append(path)
            elif is_notifier(path) and not part:
                continue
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
    if not part:
        _keep_inner_pipes(found)
        found.further_pipes = _further_pipes(found, own, stdio)
    else:
        for_files = pod_processes.redirected(found.pid)
        found.redirected = tuple(True in own[inode] for inode in sorted(own) if f"pipe:[{inode}]" in for_files)
        for inode in own.keys() - found.outside.keys() - stdio:
            reads = True in own[inode]
            is_open = partial(_has_other_end, ends[inode], inode, reads)
            if len(own[inode]) == 1 and other_end_is_outside(found.pid, f"pipe:[{inode}]", reads, is_open):
                # The descriptors of a user's shim cannot be listed; it relays such a pipe to the job's caller.
                found.outside[inode] = [PipePeer(1, "omview-pod", False in own[inode])]
        for path, pid, on_network in shared_files.find(found.pids, set(others) - set(found.pids), found.outputs):
            shared = (SharedPosition(path, f"{name_of(pid)} {pid}", False),)
            if on_network:
                found.network_shared += shared
            else:
                found.scratch_shared += shared


def _keep_inner_pipes(found: Surroundings) -> None:
    """Leave to CRIU the standard streams that lead to the tree's own processes, as after `exec > >(tee log)`."""
    inner = set(found.both) - found.outside.keys()
    first, second, third = (
        StreamTarget("inner", end.path, end.inode) if end.kind == "pipe" and end.inode in inner else end
        for end in found.ends
    )
    found.ends, found.both = (first, second, third), tuple(inode for inode in found.both if inode not in inner)


def _further_pipes(found: Surroundings, own: dict[int, set[bool]], stdio: set[int]) -> tuple[FurtherPipe, ...]:
    """Return the other pipes to the outside of which the tree has one end only."""
    wanted = {f"pipe:[{inode}]": inode for inode in found.outside.keys() - stdio if len(own[inode]) == 1}
    if not wanted:
        return ()
    taken = {int(fd) for fd, _ in _descriptors(found.pid)}
    free = (fd for fd in itertools.count(3) if fd not in taken)
    pipes = []
    for pid in found.pids:
        for fd, path in _descriptors(pid):
            if inode := wanted.pop(path, 0):
                kept_at = int(fd) if pid == found.pid else next(free)
                pipes.append(FurtherPipe(kept_at, inode, reads=True in own[inode], holder=(pid, int(fd))))
    return tuple(pipes[:MOST_DESCRIPTORS])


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


def _has_other_end(path: str, inode: int, reads: bool) -> bool:
    """Return whether a descriptor is still this pipe, and anybody has its other end open."""
    try:
        if os.readlink(path) != f"pipe:[{inode}]":
            return False
        fd = os.open(path, (os.O_RDONLY if reads else os.O_WRONLY) | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        return not events(fd)
    finally:
        os.close(fd)


def neighbours(pid: int, part: bool, skip: tuple[int, ...] = ()) -> list[int]:
    """Return the processes that `pid` may share resources with: its job's for a `part`, otherwise all but ours.

    The trees of `skip` are left out.
    """
    if part:
        return _in_pod(pid, skip)
    everybody = procfs.pids()  # first, so that none of these is younger than the list of the trees
    left_out = {os.getpid(), *(one for root in skip for one in tree(root))}
    return [one for one in everybody if one not in left_out]


def _in_pod(pid: int, skip: tuple[int, ...] = ()) -> list[int]:
    """Return the processes in the pod of `pid`, without the trees of `skip` and of omview's that send parts away."""
    while (now := stat(pid)) is not None and now.ppid and procfs.inner_pid(pid) > 1:
        pid = now.ppid
    firsts = [one for one in children(pid) if one not in skip and name_of(one) not in _SENDERS]
    return [pid, *(one for first in firsts for one in tree(first, skip))]


def _outputs(found: Surroundings, files: list[Position], turns: tuple[SharedPosition, ...], part: bool) -> None:
    """Separate the outputs that a deputy can write from files in which two copies would overwrite each other."""
    shared = {one.path for one in turns} | {file.path for file in files if part and (file.appends or file.unlinked)}
    mine = (file for file in files if file.pid == found.pid and file.fd in (1, 2) and file.path in shared)
    carried = {file.fd: file for file in mine if is_carried(file, files)}
    ends = [
        StreamTarget("output", end.path, end.inode, carried[fd].key) if fd in carried else end
        for fd, end in enumerate(found.ends)
    ]
    found.ends = (ends[0], ends[1], ends[2])
    found.seekable = tuple(fd for fd in found.pipe_fds if fd in carried and not carried[fd].appends)
    paths = {file.path for file in carried.values()}
    found.turns = tuple(one for one in turns if not one.appends and one.path not in paths)


def _holders(
    inodes: Iterable[int], fifos: list[str], files: list[Position], own: tuple[int, ...], others: Iterable[int]
) -> tuple[dict[int, list[PipePeer]], tuple[tuple[str, str], ...], tuple[SharedPosition, ...]]:
    """Return the outside processes that also hold these pipes, FIFOs and open files."""
    wanted, mine, name = set(inodes), {*own, os.getpid()}, cache(name_of)
    found: dict[int, list[PipePeer]] = {}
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
                        found.setdefault(inode, []).append(PipePeer(pid, name(pid), not flags & os.O_ACCMODE))
                elif path in fifos:
                    named[path] = f"{name_of(pid)} {pid}"
                for file in files:
                    if file.path == path and (path, file.appends) not in turns and is_shared(file, pid, int(fd)):
                        turns[path, file.appends] = SharedPosition(
                            path, f"{name_of(pid)} {pid}", file.reads, file.appends
                        )
        except OSError, ValueError:
            continue
    return found, tuple(named.items()), tuple(turns.values())


def slaves_of_masters(opened: Iterable[tuple[int, int, str]]) -> Iterator[str]:
    """Yield the path of the slave for each terminal master among these rows of `procfs.descriptors`."""
    for pid, fd, link in opened:
        if link in MASTERS:
            with contextlib.suppress(OSError, KeyError):  # it was closed
                yield f"/dev/pts/{procfs.fdinfo(pid, fd)['tty-index']}"


def _is_terminal(about: os.stat_result) -> bool:
    """Return whether a file that was just seen as /dev/tty* or /dev/pts/* can still be that."""
    return st.S_ISCHR(about.st_mode) and os.major(about.st_rdev) != _MEMORY_DEVICES


def name_of(pid: int) -> str:
    """Return the name of a process, or "?" if it has ended."""
    return (read_bytes(f"/proc/{pid}/comm", 64) or b"?").decode("utf-8", "replace").strip()


def _descriptors(pid: int) -> list[tuple[str, str]]:
    found = []
    with _unless_gone(pid):
        for fd in os.listdir(f"/proc/{pid}/fd"):
            try:
                found.append((fd, link_target(f"/proc/{pid}/fd/{fd}")))
            except FileNotFoundError:
                continue
    return found


@contextlib.contextmanager
def _unless_gone(pid: int) -> Iterator[None]:
    """Ignore errors from a closed descriptor or an exiting process, whose /proc entries belong to root."""
    try:
        yield
    except FileNotFoundError, ProcessLookupError:
        return
    except PermissionError:
        if not process_state.ends(pid):
            raise


def link_target(path: str) -> str:
    """Return the target of a symbolic link as valid UTF-8."""
    return os.readlink(path.encode()).decode("utf-8", "replace")


def _reads(pid: int, fd: str) -> bool:
    return _flags(pid, fd) & os.O_ACCMODE == os.O_RDONLY


def _flags(pid: int, fd: str) -> int:
    return procfs.parse_flags(read_bytes(f"/proc/{pid}/fdinfo/{fd}", 1024) or b"")
