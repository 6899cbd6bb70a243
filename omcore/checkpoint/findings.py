"""What a job's tree holds, as /proc tells: everything that "can it move?" depends on. Touches nothing."""

from __future__ import annotations

import contextlib
import os
import re
import stat as st
from collections.abc import Iterable

from omcore.checkpoint import losses, priorities, refused, unopened_paths
from omcore.checkpoint.elf import build_id
from omcore.checkpoint.job_facts import Findings, Held, MappedFile, OpenFile, Task
from omcore.checkpoint.refused import Refused
from omcore.checkpoint.shared_memory import Key, find_sharers, memory_key
from omcore.linux import io_uring, ptrace
from omcore.linux.proc import PAGE_BYTES, Stat, cpu_ns, parse_stat, read_bytes, task_ids, tree
from omcore.linux.proc import stat as read_stat
from omcore.linux.sockets import Sock, SocketReader
from omcore.shim.carried import listings
from omcore.shim.processes import MOUNTS_NOTE, borrow, descriptors
from omcore.shim.scratch_files import place_of
from omcore.types import replace

_FIRST_USER_NAMESPACE = "user:[4026531837]"  # PROC_USER_INIT_INO
_NAMESPACES = ("mnt", "pid", "user", "net", "ipc", "uts", "cgroup")
_HARMLESS_DEVICES = re.compile(r"/dev/(null|zero|full|random|urandom|tty|console|ptmx|pts/.*|shm/.*)$", re.DOTALL)
_SAVED_DEVICES = {(1, 3), (1, 5), (1, 7), (1, 8), (1, 9), (5, 0), (5, 1), (5, 2)}
_PSEUDOTERMINALS = range(136, 144)
_AT_A_PROMPT = 1 << 19 | 1 << 21
_TERMINALS = ("/dev/pts/", "/dev/tty", "/dev/console", "/dev/ptmx")
_KNOWN_ANON = {"eventfd", "eventpoll", "timerfd", "signalfd", "inotify", "fanotify", "pidfd"}
_DELETED = " (deleted)"
_REHOUSED = os.uname().machine in ptrace.MACHINES  # a pod frees the job of them: `shim/carried/anonymous_memory.py`
_CAP_SYS_RESOURCE = 24
_EXITING = 0x4 | 0x400  # PF_EXITING and PF_SIGNALED of include/linux/sched.h
_SIGKILL = 1 << 8
_OURS = ("/run/criu.kdat", MOUNTS_NOTE)


def examine(root_pid: int) -> Findings:
    """Look at the tree of `root_pid`: blocking, about 4 ms for a small program and 2 ms per further process.

    Never raises for a process that ends meanwhile: then `alive` is False, or it is just not in the list. Who may
    not read a process (ptrace rule) finds it in `unreadable`.
    """
    found = _Examination(root_pid).run()
    # A program that changes its descriptors between two readings can seem to have a rare obstacle.
    return _Examination(root_pid).run() if found.refused else found


def read_sockets(root_pid: int) -> tuple[list[Sock], bool]:
    """Read only a tree's sockets, and whether it is in a user namespace; blocks about 1 ms, never raises."""
    look = _Examination(root_pid)
    look.sockets_only()
    return look.found.sockets, look.found.rootless


class _Examination:
    """State of one look at a tree."""

    def __init__(self, root_pid: int) -> None:
        self.found = Findings(root_pid, arch=os.uname().machine)
        self._pids: set[int] = set()
        self._mount_ids: set[str] = set()
        self._space: dict[str, str] = {}
        self._root_dir = "/"
        self._session = 0
        self._shim = 0  # 0: ourselves, who would start it
        self._cgroup: bytes | None = None
        self._mapped: dict[str, tuple[int, str, bool]] = {}
        self._shared: dict[Key, str] = {}
        self._inodes: dict[int, tuple[int, int, str]] = {}
        self._seen_files: set[tuple[str, int]] = set()
        self._rings: dict[int, tuple[int, int]] = {}  # by inode: PID and descriptor
        self._closed_rings: dict[tuple[int, int], str] = {}  # mapped, and no descriptor seen: by PID and inode
        self._epolls: set[bytes] = set()  # inherited ones count where they were first seen, as CRIU has it

    def run(self) -> Findings:
        found, root = self.found, self.found.root_pid
        pids = tree(root)
        self._pids = set(pids)
        try:
            self._look_around(root)
        except (FileNotFoundError, ProcessLookupError):
            self._without_main_thread(root)
            return found
        except PermissionError:
            pass  # each process of it says so below
        for pid in pids:
            try:
                self._process(pid)
            except (FileNotFoundError, ProcessLookupError):
                continue  # ended while we looked
        found.alive = any(task.pid == root for task in found.tasks)
        found.io_uring += [Held(who, "io_uring") for who in self._closed_rings.values()]
        self._mapped_files()
        found.sockets = SocketReader(self._inodes, self._pids).read()
        if any(sock.external for sock in found.sockets):
            # A server may have accepted the connection, or forked for it, after we had listed its descriptors.
            still = {sock.peer for sock in read_sockets(root)[0] if sock.external}
            found.sockets = [replace(sock, external=sock.external and sock.peer in still) for sock in found.sockets]
        if any(sock.kind == "udp" for sock in found.sockets):
            for pid, fd, who in self._inodes.values():
                found.losses += [Refused("multicast", who, group) for group in losses.multicast_groups(pid, fd)]
        found.asked = priorities.of_tree(((task.pid, task.name) for task in found.tasks), root if found.in_pod else 0)
        unopened_paths.add_watched(found, pids)
        unopened_paths.add_places_of_sockets(found)
        if self._shared:
            sharers = list(find_sharers(self._shared, self._pids))
            born = set(tree(root)) if sharers else set()  # a server's next child is no stranger
            found.sharers += [Held(_name(pid), name.removesuffix(_DELETED)) for pid, name in sharers if pid not in born]
        return found

    def _without_main_thread(self, pid: int) -> None:
        """Note a process whose main thread has ended while others run; /proc shows little else of it."""
        stat = read_stat(pid)
        if stat is not None and stat.threads > 1 and not all(map(_killed, task_ids(pid))):
            self.found.alive = self.found.alive or pid == self.found.root_pid
            self.found.refused.append(Refused("main_thread", f"{stat.comm} {pid}"))

    def sockets_only(self) -> None:
        """Fill in `sockets` and `rootless`, nothing else."""
        pids = tree(self.found.root_pid)
        self._pids = set(pids)
        for pid, fd, target in descriptors(pids):
            if target.startswith("socket:["):
                self._inodes.setdefault(int(target[8:-1]), (pid, fd, ""))
        with contextlib.suppress(OSError):
            self.found.rootless = _in_user_namespace(self.found.root_pid)
        self.found.sockets = SocketReader(self._inodes, self._pids).read()

    def _look_around(self, root: int) -> None:
        """The pod of the root: its namespaces, its mounts, and processes in it that are not below the root."""
        found = self.found
        stat = _stat(root)
        found.name = stat.comm
        self._session = stat.session
        found.weak_root = os.geteuid() == 0 and not _capable(_CAP_SYS_RESOURCE)
        parent = _status(stat.ppid) if stat.ppid else {}
        numbers = parent.get("NSpid", "").split()
        found.in_pod = len(numbers) > 1 and numbers[-1] == "1"
        self._shim = stat.ppid if found.in_pod else 0
        found.rootless = _in_user_namespace(root)
        # IPC and network may be the job's alone, made by the pod for the root.
        self._space, self._root_dir = _namespaces(root), os.readlink(f"/proc/{root}/root")
        if found.in_pod:
            # Of a pod without root the shim shows nothing, and in there nobody can leave them.
            with contextlib.suppress(PermissionError):
                self._space |= _namespaces(stat.ppid, ("mnt", "pid", "user", "uts", "cgroup"))
                self._root_dir = os.readlink(f"/proc/{stat.ppid}/root")
        with open(f"/proc/{root}/mountinfo", "rb") as file:  # one read() gives a page of many mounts, not all
            mounts = file.read()
        self._mount_ids = {line.split(b" ", 1)[0].decode() for line in mounts.splitlines() if line}
        self._cgroup = read_bytes(f"/proc/{root}/cgroup", 1 << 16)
        if found.in_pod:
            found.private = private_files(root, _name(root), mounts)
            if not found.rootless and b" omview-run " in mounts:
                found.losses += [Refused("mount", _name(root), path) for path in losses.own_mounts(root, mounts)]
            ours: set[int] = set()  # what sends a part of the job off just now, and the CRIU below it
            for pid in tree(stat.ppid, skip=self._pids)[1:]:
                data = read_bytes(f"/proc/{pid}/stat", 1024)
                stray = parse_stat(data) if data else None
                if stray is not None and (stray.comm == "omview-part" or stray.ppid in ours):
                    ours.add(pid)
                elif stray is not None and stray.state not in "ZX":
                    found.strays.append(Held(f"{stray.comm} {pid}", "outside the job's tree"))

    def _process(self, pid: int) -> None:
        found = self.found
        stat = _stat(pid)
        status = _status(pid)
        who = f"{stat.comm} {pid}"
        tracer = int(status.get("TracerPid", "0"))
        found.tasks.append(
            Task(
                pid=pid,
                name=stat.comm,
                threads=stat.threads,
                session=stat.session,
                uids=tuple(map(int, status.get("Uid", "").split())),
                gid=int((status.get("Gid", "").split() or ["0"])[0]),
                tracer=_name(tracer) if tracer else "",
                seccomp=status.get("Seccomp", "0").strip() != "0" or (found.rootless and refused.thread_filters(pid)),
                parent=stat.ppid,
            )
        )
        found.highest_pid = max(found.highest_pid, int((status.get("NSpid", "").split() or [str(pid)])[-1]))
        found.rss_bytes += stat.rss_pages * PAGE_BYTES
        found.cpu_s = max(found.cpu_s, cpu_ns(pid) / 1e9)
        if stat.state in "ZX":
            self._without_main_thread(pid)
            return  # a zombie has nothing but its exit status, which CRIU keeps
        if stat.tty_nr and stat.session not in (pid, self._session) and _controls_jobs(status):
            found.shells.append(Held(who, ""))
        try:
            self._surroundings(pid, who)
            self._maps(pid, who)
            self._descriptors(pid, who)
            if losses.locks_all_memory(pid, status):
                found.losses.append(Refused("memory_lock", who))
            parent = stat.ppid if stat.ppid in self._pids else 0
            found.refused += [Refused(code, who, thing) for code, thing in refused.by_process(pid, parent, status)]
        except PermissionError:
            if not _ends(pid):
                found.unreadable.append(Held(who, f"uid {status.get('Uid', '?').split()[0]}"))

    def _surroundings(self, pid: int, who: str) -> None:
        spaces = _namespaces(pid)
        for kind, name in spaces.items():
            if name != self._space.get(kind, name):
                self.found.namespaces.append(Held(who, kind))
        if os.readlink(f"/proc/{pid}/root") != self._root_dir:
            self.found.chroots.append(Held(who, os.readlink(f"/proc/{pid}/root")))
        group = read_bytes(f"/proc/{pid}/cgroup", 1 << 16)
        if self._cgroup and group and group != self._cgroup and not _ends(pid):
            path, roots = _group_path(group), _group_path(read_bytes(f"/proc/{self.found.root_pid}/cgroup", 1 << 16))
            if not f"{roots}/".startswith(f"{path.rstrip('/')}/"):  # else it is about to be put where the root is
                self.found.cgroups.append(Held(who, path))
        cwd = os.readlink(f"/proc/{pid}/cwd")
        if code := refused.by_path(cwd, 0):
            self.found.refused.append(Refused(code, who, cwd))
        if not cwd.endswith(_DELETED) and cwd not in self.found.directories:
            self.found.directories.append(cwd)

    # -- memory -------------------------------------------------------------------------------------------

    def _maps(self, pid: int, who: str) -> None:
        with open(f"/proc/{pid}/maps", "rb") as file:
            data = file.read()
        for line in data.splitlines():
            fields = line.split(None, 5)
            if len(fields) < 6 or not fields[5].startswith((b"/", b"anon_inode:", b"socket:")):
                continue  # anonymous, stack, vdso; by its name, for the first System V segment is inode 0
            perms, device, inode = fields[1], fields[3].decode(), fields[4].decode()
            path = os.fsdecode(fields[5].replace(b"\\012", b"\n"))
            if "\n" in path and self.found.rootless:
                self.found.refused.append(Refused("newline_mapped", who, path))
            self._mapping(pid, who, perms, f"{device} {inode}", path)

    def _mapping(self, pid: int, who: str, perms: bytes, key: str, path: str) -> None:
        found = self.found
        if path == io_uring.LINK:
            self._closed_rings[pid, int(key.split()[1])] = who
            return
        if path.startswith("/[aio]"):
            _add(found.aio, Held(who, "io_setup"))
            return
        if path.startswith(("anon_inode:", "socket:")):
            return
        deleted = path.endswith(_DELETED)
        if path.startswith("/SYSV"):
            found.attached.add(key)
            if self._space.get("ipc") == os.readlink("/proc/self/ns/ipc"):
                _add(found.sysv, Held(who, path.removesuffix(_DELETED)))
        elif not deleted and path.startswith("/dev/") and not _HARMLESS_DEVICES.match(path):
            _add(found.devices, Held(who, path))
            return
        if deleted and not _REHOUSED and not path.startswith(("/memfd:", "/SYSV", "/dev/zero")):
            _add(found.deleted_maps, Held(who, path.removesuffix(_DELETED)))
        if perms[3:4] == b"s" and (deleted or b"w" in perms or path.startswith(("/dev/shm/", "/memfd:"))):
            self._shared.setdefault(memory_key(pid, key, path), path)
        if not deleted and not path.startswith(("/dev/", "/memfd:")):
            code = b"x" in perms
            old = self._mapped.get(key)
            self._mapped[key] = (pid, path, code or (old is not None and old[2]))

    def _mapped_files(self) -> None:
        for key, (pid, path, code) in self._mapped.items():
            inside = f"/proc/{pid}/root{path}"
            try:
                s = os.stat(inside)
            except OSError:
                self.found.mapped.append(MappedFile(path, -1, 0, key))
                continue
            identity = build_id(inside, s) if code else ""
            self.found.mapped.append(MappedFile(path, s.st_size, s.st_mode, key, identity, s.st_mtime_ns))

    # -- descriptors --------------------------------------------------------------------------------------

    def _descriptors(self, pid: int, who: str) -> None:
        base = f"/proc/{pid}/fd"
        for name in os.listdir(base):
            try:
                target = os.readlink(f"{base}/{name}")
                if target.startswith("socket:["):
                    self._inodes.setdefault(int(target[8:-1]), (pid, int(name), who))
                    continue
                if target == io_uring.LINK:
                    self._ring(pid, who, int(name))
                elif target.startswith("anon_inode:"):
                    self._anonymous(who, target.removeprefix("anon_inode:").strip("[]"))
                elif target.startswith("/") and not target.startswith("/memfd:"):
                    self._file(pid, who, name, target)
                self._rare(pid, who, name, target)
            except FileNotFoundError:
                continue  # closed while we looked

    def _ring(self, pid: int, who: str, number: int) -> None:
        inode = os.stat(f"/proc/{pid}/fd/{number}").st_ino
        self._closed_rings.pop((pid, inode), None)
        thing = "io_uring"
        if self._rings.setdefault(inode, (pid, number)) != (pid, number):
            thing = "io_uring together with its parent"
        elif self.found.in_pod and _REHOUSED and (copy := borrow(pid, number)) >= 0:
            with contextlib.suppress(OSError, ValueError):
                why = io_uring.obstacle(pid, number, copy)
                thing = why and f"io_uring {why}"
            os.close(copy)
        if thing:
            _add(self.found.io_uring, Held(who, thing))
        else:
            self.found.rings = True

    def _anonymous(self, who: str, kind: str) -> None:
        found = self.found
        if kind in ("inotify", "fanotify"):
            _add(found.notify, Held(who, kind))
        elif kind not in _KNOWN_ANON:
            _add(found.strange, Held(who, kind))

    def _rare(self, pid: int, who: str, name: str, target: str) -> None:
        if target == "anon_inode:inotify" and losses.unread_events(pid, int(name)):
            self.found.losses.append(Refused("inotify_unread", who))
        if not target.startswith(refused.TOLD_BY_FDINFO):
            return
        info = read_bytes(f"/proc/{pid}/fdinfo/{name}", 1 << 20) or b""
        code, thing = refused.by_descriptor(pid, name, target, info, self._pids)
        if code and not (target.endswith("[eventpoll]") and info in self._epolls):
            self.found.refused.append(Refused(code, who, thing))
        self._epolls.add(info)

    def _file(self, pid: int, who: str, fd: str, target: str) -> None:
        s = os.stat(f"/proc/{pid}/fd/{fd}")
        device = st.S_ISCHR(s.st_mode) or st.S_ISBLK(s.st_mode)
        if device and not _is_harmless(s.st_rdev):
            _add(self.found.devices, Held(who, target))
            return
        if target == "/dev/tty" and _stat(pid).session != self._session:
            _add(self.found.terminals, Held(who, target))
            return
        if device and target.startswith(_TERMINALS):
            return  # handed over by the shim, wherever it was opened
        if code := refused.by_path(target, s.st_mode):
            self.found.refused.append(Refused(code, who, target))
            return
        if st.S_ISDIR(s.st_mode) and losses.signals_changes(pid, int(fd)):
            self.found.losses.append(Refused("dnotify", who, target))
        if st.S_ISDIR(s.st_mode) and place_of(target) and listings.under_way(pid, int(fd)):
            self.found.refused.append(Refused("listing", who, target))
        info = _fields(read_bytes(f"/proc/{pid}/fdinfo/{fd}", 1024))
        if not info or os.readlink(f"/proc/{pid}/fd/{fd}") != target:
            return  # closed while we looked
        flags = int(info.get("flags", "0"), 8)
        if "lock" in info:
            _add(self.found.locks, Held(who, target.removesuffix(_DELETED)))
        key = target, flags
        foreign = bool(self._mount_ids) and info.get("mnt_id", "").strip() not in self._mount_ids
        if (device and not foreign) or key in self._seen_files:
            return
        self._seen_files.add(key)
        if foreign and st.S_ISREG(s.st_mode) and refused.is_queue(f"/proc/{pid}/fd/{fd}"):
            _add(self.found.queues, Held(who, target))
            return
        deleted = target.endswith(_DELETED) and s.st_nlink == 0
        path = target.removesuffix(_DELETED) if deleted else target
        self.found.files.append(
            OpenFile(who, path, flags, s.st_size, s.st_mode, deleted, foreign, s.st_ino, s.st_mtime_ns)
        )


def _group_path(data: bytes | None) -> str:
    lines = (data or b"").decode(errors="surrogateescape").splitlines()
    return lines[-1].split(":", 2)[-1] if lines else ""


def _is_harmless(device: int) -> bool:
    """Whether CRIU opens a device with this number again, whatever its name: null, zero, random, terminals."""
    major, minor = os.major(device), os.minor(device)
    return (major, minor) in _SAVED_DEVICES or major in _PSEUDOTERMINALS


def _in_user_namespace(pid: int) -> bool:
    return os.readlink(f"/proc/{pid}/ns/user") != _FIRST_USER_NAMESPACE


def private_files(pid: int, who: str, mounts: bytes, most: int = 64) -> list[Held]:
    """Files below /run of a pod whose /run is its own: what a program keeps there does not move with it."""
    if b" /run " not in mounts or b" omview-run " not in mounts:
        return []
    top = f"/proc/{pid}/root/run"
    found: list[Held] = []
    try:
        device = os.stat(top).st_dev
        for place, folders, names in os.walk(top):
            folders[:] = [name for name in folders if os.lstat(f"{place}/{name}").st_dev == device]
            where = place.removeprefix(f"/proc/{pid}/root")
            found += [Held(who, f"{where}/{name}") for name in sorted(names) if f"{where}/{name}" not in _OURS]
            if len(found) >= most:
                break
    except OSError:
        return found  # not ours to read, or just gone: CRIU will meet what is open there
    return found[:most]


def _capable(number: int) -> bool:
    """Whether this process has a capability."""
    return bool(int(_status(os.getpid()).get("CapEff", "0"), 16) >> number & 1)


def _add(held: list[Held], item: Held) -> None:
    if item not in held:
        held.append(item)


def _namespaces(pid: int, kinds: Iterable[str] = _NAMESPACES) -> dict[str, str]:
    spaces = {kind: os.readlink(f"/proc/{pid}/ns/{kind}") for kind in kinds}
    if "pid" in spaces:
        # unshare without a fork: the namespace of its children differs from its own.
        later = os.readlink(f"/proc/{pid}/ns/pid_for_children")
        spaces["pid"] = later or spaces["pid"]
    return spaces


def _stat(pid: int) -> Stat:
    with open(f"/proc/{pid}/stat", "rb") as file:
        return parse_stat(file.read())


def _ends(pid: int) -> bool:
    """Whether a process is ending or gone: it has left its control group then, and what /proc has of it is root's."""
    found = read_stat(pid)
    return found is None or found.state in "ZX" or bool(found.flags & _EXITING)


def _killed(thread: int) -> bool:
    """Whether a thread is ending or has been told to: when a process exits, its main thread may be gone first."""
    return bool(int(_status(thread).get("SigPnd", "0"), 16) & _SIGKILL) or _ends(thread)


def _status(pid: int) -> dict[str, str]:
    return _fields(read_bytes(f"/proc/{pid}/status", 8192))


def _controls_jobs(status: dict[str, str]) -> bool:
    """Whether a process ignores SIGTSTP and SIGTTOU, as all shells do at their prompt."""
    return int(status.get("SigIgn", "0"), 16) & _AT_A_PROMPT == _AT_A_PROMPT


def _fields(data: bytes | None) -> dict[str, str]:
    lines = (data or b"").decode(errors="surrogateescape").splitlines()
    return {name: value for name, _, value in (line.partition(":") for line in lines)}


def _name(pid: int) -> str:
    """ "name pid" of any process, for people."""
    comm = read_bytes(f"/proc/{pid}/comm", 64)
    return f"{comm.decode(errors='surrogateescape').rstrip()} {pid}" if comm else f"process {pid}"
