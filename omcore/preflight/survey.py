"""Reads the surroundings of a process from /proc.  It blocks, and changes nothing."""

from __future__ import annotations

import contextlib
import os
import re
import resource
import stat as st
import termios
from collections.abc import Mapping

from omcore.capture.kinds.descriptors.terminal_files import ALIAS
from omcore.capture.pod_processes import seccomp_mode
from omcore.host.linux import cgroups, procfs
from omcore.host.linux.proc import io_counters, read_bytes, stat, tree
from omcore.host.linux.procfs import Stat
from omcore.preflight import process_state
from omcore.preflight.connections import link_target, name_of, read_connections, slaves_of_masters
from omcore.preflight.surroundings import StreamTarget, Surroundings
from omcore.types import replace

KERNEL_THREAD = 0x00200000  # PF_KTHREAD
NAMESPACES = ("mnt", "pid", "user", "net", "ipc", "uts", "cgroup")
_ELF_32 = 1
_CHILD_FAULTS = 11  # the field of /proc/PID/stat that every child adds to when it is waited for
_LIMITS = (("RLIMIT_AS", resource.RLIMIT_AS), ("RLIMIT_DATA", resource.RLIMIT_DATA))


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
            if not part:
                _choose_terminal(found)
            read_connections(found, part)
            _read_behaviour(found)
    except FileNotFoundError, ProcessLookupError:
        found.alive = False
    except PermissionError:
        found.unreadable = True
    return found


def _read_identity(found: Surroundings, now: Stat) -> None:
    pid = found.pid
    found.alive = now.state not in "ZX"
    found.name, found.start, found.state = now.name, now.start, now.state
    found.ppid, found.session, found.nice = now.ppid, now.sid, now.nice
    found.kernel = bool(now.flags & KERNEL_THREAD)
    found.group, found.tty_group = now.pgid, now.front
    found.tty = _device(now.tty)
    parent = stat(now.ppid) if now.ppid else None
    found.parent = parent.name if parent else ""
    found.parent_session = parent.sid if parent else 0
    found.eldest = procfs.children(now.ppid)[:1] == [pid]
    words = (read_bytes(f"/proc/{pid}/cmdline", 65536) or b"").split(b"\0")
    found.command = tuple(word.decode("utf-8", "replace") for word in words[:-1]) or (now.name,)
    found.pids = tuple(tree(pid))
    found.has_children = len(found.pids) > 1 or any(one.field(_CHILD_FAULTS) for one in procfs.stats([pid]))
    if parent and now.sid == pid:
        found.split_session = any(one.sid == parent.sid for one in procfs.stats(found.pids))
    found.users = tuple(sorted({uid for one in found.pids for uid in _uids(one)}))
    status = procfs.status_or_empty(pid)
    found.controls_jobs = process_state.controls_jobs(status)
    found.uids = _uids(pid)
    found.gid = int(status["Gid"].split()[0]) if "Gid" in status else 0
    found.groups = tuple(map(int, status.get("Groups", "").split()))


def _read_context(found: Surroundings, machine: Mapping[str, str]) -> None:
    pid = found.pid
    status = procfs.status_or_empty(pid)
    found.seccomp = seccomp_mode(pid, status) != "0"
    found.cwd = link_target(f"/proc/{pid}/cwd")
    found.exe = link_target(f"/proc/{pid}/exe")
    try:
        found.like_parent = found.exe == link_target(f"/proc/{found.ppid}/exe")
    except OSError:
        found.parent_closed = True
    with open(f"/proc/{pid}/exe", "rb") as file:
        found.bits32 = file.read(5)[4:] == bytes((_ELF_32,))
    spaces = {kind: os.readlink(f"/proc/{pid}/ns/{kind}") for kind in NAMESPACES}
    others = [kind for kind in NAMESPACES if spaces[kind] != os.readlink(f"/proc/self/ns/{kind}")]
    found.foreign = tuple(kind for kind in others if spaces[kind] != machine.get(kind))
    found.apart = tuple(kind for kind in others if kind not in found.foreign)
    found.group_path = group_path(pid)
    soft = [(name, resource.prlimit(pid, number)[0]) for name, number in _LIMITS]
    found.limits = tuple((name, value) for name, value in soft if value != resource.RLIM_INFINITY)
    ends = [_end(pid, fd, found.tty) for fd in (0, 1, 2)]
    found.ends = (ends[0], ends[1], ends[2])


def _end(pid: int, fd: int, tty: int) -> StreamTarget:
    try:
        handle = os.open(f"/proc/{pid}/fd/{fd}", os.O_PATH | os.O_CLOEXEC)  # the process may replace it at any moment
    except FileNotFoundError:
        return StreamTarget("closed")
    try:
        path, s = link_target(f"/proc/self/fd/{handle}"), os.fstat(handle)
    finally:
        os.close(handle)
    if path.startswith("pipe:["):
        return StreamTarget("pipe", path, s.st_ino)
    if path == "/dev/null":
        return StreamTarget("null", path)
    if st.S_ISCHR(s.st_mode) and path.startswith(("/dev/pts/", "/dev/tty")):
        return StreamTarget("tty" if s.st_rdev == tty else "other", path, s.st_ino, f"{s.st_rdev:x}:{s.st_dev:x}")
    if st.S_ISREG(s.st_mode):
        return StreamTarget("file", path, s.st_ino)
    return StreamTarget("other", path)


def _choose_terminal(found: Surroundings) -> None:
    """Count a dead terminal as /dev/null.  Without a controlling terminal, the first live one is forwarded."""
    others = [end for end in found.ends if end.kind == "other" and end.key and end.path.startswith("/dev/pts/")]
    kinds = {end.key: "null" for end in others if end.path.endswith(procfs.DELETED)}
    if found.tty:
        kinds |= {end.key: "tty" for end in found.ends if end.path == ALIAS}
    elif others:
        made = set(slaves_of_masters(procfs.descriptors(found.pids)))
        kinds |= dict.fromkeys([end.key for end in others if end.key not in kinds and end.path not in made][:1], "tty")
    first, second, third = (replace(end, kind=kinds.get(end.key, end.kind)) for end in found.ends)
    found.ends = first, second, third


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
                inputs, _, _, local, *_ = termios.tcgetattr(terminal)
                found.takes_keys = not local & termios.ICANON
                found.edits_line = found.takes_keys and inputs & (termios.ICRNL | termios.INLCR) != termios.ICRNL


def identify(pid: int) -> Surroundings:
    """Return only a process's name, uids and executable, without switching to its user; raises OSError."""
    return Surroundings(pid, name=name_of(pid), uids=_uids(pid), exe=link_target(f"/proc/{pid}/exe"))


def _uids(pid: int) -> tuple[int, ...]:
    return tuple(map(int, procfs.status_or_empty(pid).get("Uid", "").split()))


def _device(number: int) -> int:
    """Convert `tty_nr` of /proc/PID/stat to a device number; 0 means no terminal."""
    return os.makedev((number >> 8) & 0xFFF, (number & 0xFF) | ((number >> 12) & 0xFFF00))


def group_path(pid: int) -> str:
    """Return the longest path among a process's control groups."""
    text = (read_bytes(f"/proc/{pid}/cgroup", 65536) or b"").decode("utf-8", "replace")
    return max(cgroups.parse_memberships(text).values(), key=len, default="")
