"""Lists a job's descriptors as keys of the preflight table, and collects its open files."""

from __future__ import annotations

import contextlib
import os
import re
import stat as st
from collections.abc import Container

from omcore.capture.compare import databases
from omcore.capture.kinds.descriptors import listings
from omcore.capture.pod_processes import borrow
from omcore.capture.temp_files.home_search import place_of
from omcore.capture.temp_files.run_places import OF_HOME
from omcore.host.linux import io_uring, kcmp, procfs, ptrace
from omcore.host.linux.kernel import eventfd
from omcore.host.linux.procfs import DELETED
from omcore.preflight import losses, priorities
from omcore.preflight.job_facts import Findings, Holding, OpenFile

HELPED = os.uname().machine in ptrace.MACHINES
"""Whether a pod can inject system calls on this architecture, to remove state that CRIU cannot save."""
SECRET = "/secretmem (deleted)"
READS_KEYS = "reads"
"""The detail of "fd tty" for a process that can read from the job's own terminal that way."""

_PLAIN_DEVICES = {(1, 3), (1, 5), (1, 7), (1, 8), (1, 9)}  # CRIU opens these numbers again, whatever their names
_TERMINAL_DEVICES = {(5, 0), (5, 1), (5, 2)}
PSEUDOTERMINALS = range(136, 144)
_TERMINALS = ("/dev/pts/", "/dev/tty", "/dev/console", "/dev/ptmx")
_NAMESPACE = re.compile(r"(mnt|pid|user|net|ipc|uts|cgroup|time):\[\d+\]")
_PIDFD_THREAD = os.O_EXCL
_OPEN_FLAGS = 0o37777703
"""The bits of open(2), from the access mode to O_TMPFILE; architectures differ only in their order."""
_KERNELS_FLAGS = 0o40 | 0o100000000  # opened for execution; opened by fanotify


def object_kind(link: str) -> str:
    """Return the kind of a kernel object by the text of its link, such as "eventfd" or "pipe"; "" for a file."""
    if link.startswith("/"):
        return "dmabuf" if link.startswith("/dmabuf:") else ""
    if _NAMESPACE.fullmatch(link):
        return "namespace"
    return link.removeprefix("anon_inode:").partition(":")[0].strip("[]").replace(" ", "_")


def device_name(path: str) -> str:
    """Return the path of a device, and what it is for if that is known."""
    if path.startswith(("/dev/dri/", "/dev/nvidia", "/dev/kfd")):
        return f"{path} (GPU)"
    return path + {"/dev/kvm": " (virtual machines)", "/dev/fuse": " (file system)"}.get(path, "")


class Descriptors:
    """Records each process's descriptors in `found`; `members` are the job's processes.

    A `glance` reads nothing from the job's files.
    """

    def __init__(self, found: Findings, members: Container[int], glance: bool) -> None:
        self._glance = glance
        self._found = found
        self._members = members
        self._seen_files: set[tuple[str, int]] = set()
        self._first_rings: dict[int, tuple[int, int]] = {}  # by inode: PID and descriptor
        self.leased: set[str] = set()  # files that cannot be opened without breaking a lease, by /proc/locks name
        self.deleted: dict[tuple[int, int], bool] = {}  # by device and inode: whether one is open for writing
        self.pipes: set[tuple[tuple[int, int], str]] = set()  # named ones: device and inode, and link
        self.scratch: set[tuple[tuple[int, int], str]] = set()  # the same for files in /tmp, /dev/shm and so on
        self.locked: dict[str, str] = {}  # paths, by what /proc/locks calls them
        self._epolls: set[bytes] = set()  # inherited ones count where they were first seen, as CRIU has it
        self.session = 0  # of the job's root
        self.mount_ids: set[str] = set()  # that the job sees
        self.shared_outputs: set[str] = set()  # see `OUTPUTS_NOTE`
        self.sockets: dict[int, tuple[int, int, str]] = {}  # by inode: PID, descriptor, owner
        self.rings: set[tuple[int, int]] = set()  # of io_uring: PID and inode

    def add(self, pid: int, who: str) -> None:
        """Note the descriptors of a process; raises OSError."""
        numbers = list(map(int, os.listdir(f"/proc/{pid}/fd")))
        priorities.add_descriptor(self._found.limits, max(numbers, default=0), who)
        self._found.descriptors += len(numbers)
        for fd in numbers:
            try:
                link = os.readlink(f"/proc/{pid}/fd/{fd}")
                kind = object_kind(link)
                if kind == "socket":
                    self.sockets.setdefault(int(link[8:-1]), (pid, fd, who))
                elif link == io_uring.LINK:
                    self._ring(pid, who, fd)
                elif link == SECRET:
                    self._found.hold("secret_memory", who)
                elif kind:
                    self._object(pid, who, fd, kind)
                else:
                    self._file(pid, who, fd, link)
            except FileNotFoundError:
                continue  # closed while we looked

    def _ring(self, pid: int, who: str, fd: int) -> None:
        inode = os.stat(f"/proc/{pid}/fd/{fd}").st_ino
        self.rings.add((pid, inode))
        thing = "io_uring"
        if io_uring.HAS_OWN_INODE and self._first_rings.setdefault(inode, (pid, fd)) != (pid, fd):
            thing = "io_uring together with its parent"
        elif self._found.in_pod and HELPED and (copy := borrow(pid, fd)) >= 0:
            with contextlib.suppress(OSError, ValueError):
                why = io_uring.obstacle(pid, fd, copy)
                thing = why and f"io_uring {why}"
            os.close(copy)
        self._found.hold("io_uring" if thing else "fd io_uring", who, thing)

    def _object(self, pid: int, who: str, fd: int, kind: str) -> None:
        """Record a kernel object, and any state of it that has its own row in the preflight table."""
        found = self._found
        found.hold("watch_nameless" if kind == "fanotify" and found.rootless else f"fd {kind}", who, kind)
        if kind == "inotify" and losses.unread_events(pid, fd):
            found.hold("inotify_unread", who)
        elif kind == "eventpoll":
            entries = procfs.read(pid, f"fdinfo/{fd}")
            if entries not in self._epolls and _watches_closed_file(pid, fd, entries):
                found.hold("epoll_lost", who)
            self._epolls.add(entries)
        elif kind in ("pipe", "timerfd", "eventfd", "pidfd"):
            key, thing = self._state(kind, procfs.fdinfo(pid, fd))
            if key:
                found.hold(key, who, thing)

    def _state(self, kind: str, info: dict[str, str]) -> tuple[str, str]:
        flags = int(info.get("flags", "0"), 8)
        if kind == "pipe":
            return ("packet_pipe" if flags & os.O_DIRECT else ""), ""
        if kind == "timerfd":
            return (f"clock {info['clockid']}" if "clockid" in info else ""), ""
        if kind == "eventfd":
            return {None: "event_kind_hidden", "1": "event_semaphore"}.get(info.get(eventfd.FIELD), ""), ""
        if flags & _PIDFD_THREAD:
            return "thread_descriptor", ""
        watched = int(info.get("Pid", "-1"))
        if watched < 0 or watched in self._members:  # -1: it has ended
            return "", ""
        return "other_process", f"process {watched}" if watched else "of another pod"

    def _file(self, pid: int, who: str, fd: int, path: str) -> None:
        found, entry = self._found, f"/proc/{pid}/fd/{fd}"
        s = os.stat(entry)
        if found.pages(path, s.st_ino):
            return
        if st.S_ISREG(s.st_mode) and self._becomes_a_pipe(pid, fd, s.st_ino):
            return
        key = self._key(path, s)
        if path == "/dev/tty" and key == "fd terminal":
            reads = int(procfs.fdinfo(pid, fd).get("flags", "0"), 8) & os.O_ACCMODE != os.O_WRONLY
            found.hold("fd tty", who, READS_KEYS if reads and procfs.stat(pid).sid == self.session else "")
        found.hold(key, who, device_name(path) if key == "device" else "" if key.startswith("fd ") else path)
        if not key.startswith("fd ") or (key == "fd terminal" and path.startswith(_TERMINALS)):
            return  # the shim hands terminals over, wherever they were opened
        if st.S_ISDIR(s.st_mode) and losses.signals_changes(pid, fd):
            found.hold("dnotify", who, path)
        if st.S_ISDIR(s.st_mode) and place_of(path) and listings.under_way(pid, fd):
            found.hold("listing", who, path)
        rows = procfs.fdinfo_rows(pid, fd)
        if not rows or os.readlink(entry) != path:
            return  # closed while we looked
        info = dict(rows)
        flags = int(info.get("flags", "0"), 8)
        if flags & os.O_PATH:
            found.hold("fd path", who)
        elif key == "fd file" and place_of(path) not in ("", *OF_HOME):
            self.scratch.add(((s.st_dev, s.st_ino), path))
        elif key == "fd fifo":
            self.pipes.add(((s.st_dev, s.st_ino), path))
        if strange := flags & ~(_OPEN_FLAGS | _KERNELS_FLAGS):
            found.hold(f"open {strange:#o}", who, path)
        for lock in (value.split() for name, value in rows if name == "lock"):
            found.hold(f"lock {lock[1]}", who, path)
            self.locked[lock[5]] = path.removesuffix(DELETED)
            if (lock[1], lock[3]) == ("POSIX", "WRITE") and databases.is_its_lock(path, lock[6]):
                found.hold("transaction", who, path.removesuffix("-shm"))
            if lock[1] in ("POSIX", "OFDLCK"):
                found.record_locks.add(path)
            if lock[1] == "LEASE" and key != "fd memfd":
                found.leases.append(path)
            if lock[1] == "LEASE" and lock[2:4] != ["ACTIVE", "READ"]:
                self.leased.add(lock[5])
                if not s.st_nlink:
                    found.hold("deleted_lease", who, path.removesuffix(DELETED))
        locks = " ".join(value for name, value in rows if name == "lock")
        if key == "fd file" and not self._glance and databases.journal(pid, fd, path, s.st_size, locks):
            found.databases.append(path)
        if key in ("fd memfd", "fd deleted") and not self.deleted.get((s.st_dev, s.st_ino)):
            self.deleted[s.st_dev, s.st_ino] = bool(flags & os.O_ACCMODE)
        if key in ("fd memfd", "fd deleted"):
            found.nameless[s.st_ino] = 2 if key == "fd memfd" else 1
        if key == "fd memfd":
            return
        if "lock" in info and (held := Holding(who, path.removesuffix(DELETED))) not in found.locks:
            found.locks.append(held)
        foreign = bool(self.mount_ids) and info.get("mnt_id") not in self.mount_ids
        if (st.S_ISCHR(s.st_mode) and not foreign) or (path, flags) in self._seen_files:
            return
        self._seen_files.add((path, flags))
        if foreign and st.S_ISREG(s.st_mode) and "lock" not in info and _is_queue(entry):
            found.hold("posix_queue", who, path)
            return
        deleted = path.endswith(DELETED) and s.st_nlink == 0
        name = path.removesuffix(DELETED) if deleted else path
        target = _target(entry) if st.S_ISLNK(s.st_mode) else ""
        found.files.append(
            OpenFile(
                owner=who,
                path=name,
                flags=flags,
                size=s.st_size,
                mode=s.st_mode,
                deleted=deleted,
                foreign_mount=foreign,
                inode=s.st_ino,
                mtime_ns=s.st_mtime_ns,
                target=target,
            )
        )

    def _becomes_a_pipe(self, pid: int, fd: int, inode: int) -> bool:
        if not self.shared_outputs:
            return False
        info = procfs.fdinfo(pid, fd)
        writes = int(info.get("flags", "0"), 8) & os.O_ACCMODE
        return bool(writes) and f"{info.get('mnt_id')}-{inode}" in self.shared_outputs

    def _key(self, path: str, s: os.stat_result) -> str:
        """Return the preflight table's key for a descriptor that has a path."""
        if st.S_ISCHR(s.st_mode):
            number = os.major(s.st_rdev), os.minor(s.st_rdev)
            if number in _TERMINAL_DEVICES or number[0] in PSEUDOTERMINALS:
                return "fd terminal"
            return "fd device" if number in _PLAIN_DEVICES else "device"
        if st.S_ISREG(s.st_mode):
            if path.startswith("/memfd:"):
                return "fd memfd"
            return "fd kernel" if path.startswith(("/proc/", "/sys/")) else "fd file" if s.st_nlink else "fd deleted"
        return {
            st.S_IFDIR: "fd directory",
            st.S_IFIFO: "fd fifo",
            st.S_IFLNK: "fd path",
            st.S_IFBLK: "device",
            st.S_IFSOCK: "socket_name",
        }.get(st.S_IFMT(s.st_mode), f"fd {path}")


def _watches_closed_file(pid: int, epoll: int, entries: bytes) -> bool:
    """Return whether a process's epoll descriptor watches a file that the process no longer has open."""
    for line in entries.splitlines():
        words = line.replace(b":", b" ").split()
        fields = dict(zip(words[::2], words[1::2], strict=False))
        if b"tfd" not in fields or b"ino" not in fields:
            continue
        number, inode = int(fields[b"tfd"]), int(fields[b"ino"], 16)
        if _inode(pid, number) == inode:
            continue
        same = (fd for fd in map(int, os.listdir(f"/proc/{pid}/fd")) if _inode(pid, fd) == inode)
        if not any(kcmp.is_watched(pid, fd, epoll, number) for fd in same):
            return True
    return False


def _inode(pid: int, fd: int) -> int:
    try:
        return os.stat(f"/proc/{pid}/fd/{fd}").st_ino
    except OSError:
        return 0


def _target(entry: str) -> str:
    """Return the text of the symbolic link that a descriptor refers to; raises FileNotFoundError if it is no link."""
    link = os.open(entry, os.O_PATH | os.O_CLOEXEC)
    try:
        return os.readlink("", dir_fd=link)
    finally:
        os.close(link)


def _is_queue(path: str) -> bool:
    """Return whether a path is a POSIX message queue, which is on a hidden mount and shows its state when read."""
    try:
        with open(path, "rb") as file:
            return file.read(6) == b"QSIZE:"
    except OSError:
        return False
