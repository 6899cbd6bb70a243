"""Reads from /proc everything that determines whether a job can move.  Changes nothing."""

from __future__ import annotations

import contextlib
import fcntl
import os
import re
from collections.abc import Iterable
from functools import cache

from omcore.capture.kinds.process import landlock
from omcore.capture.kinds.time.cpu import readers
from omcore.capture.pod_processes import MOUNTS_NOTE, seccomp_mode, shared_outputs
from omcore.capture.temp_files import run_places
from omcore.capture.temp_files.home_search import place_of
from omcore.forwarding.holdings import SERVER, is_worker
from omcore.forwarding.memory.regions import is_mounted
from omcore.host.linux import file_calls, inherited_filter, proc, procfs
from omcore.host.linux.net.sockets import Sock, SocketReader
from omcore.host.linux.proc import PAGE_BYTES, control_groups, cpu_ns, read_bytes, task_ids, tree
from omcore.host.linux.proc import stat as read_stat
from omcore.host.linux.procfs import DELETED, Stat, parse_stat
from omcore.preflight import (
    losses,
    mapped_locks,
    memory_files,
    outsiders,
    priorities,
    process_state,
    relayed_sockets,
    unopened_paths,
)
from omcore.preflight.descriptors import Descriptors
from omcore.preflight.file_numbers.compared_numbers import compared_files
from omcore.preflight.file_numbers.moments import momentary_files
from omcore.preflight.job_facts import Findings, Holding, Task
from omcore.preflight.mappings import Mappings
from omcore.preflight.outsiders import Members
from omcore.preflight.process_state import ends
from omcore.preflight.shared_memory import find_sharers
from omcore.preflight.table import Fate, row_of
from omcore.types import replace

_NOTED_CPU_NS = 10**9
_FIRST_USER_NAMESPACE = "user:[4026531837]"  # PROC_USER_INIT_INO
_NAMESPACES = tuple(sorted(kind for kind in os.listdir("/proc/self/ns") if not kind.endswith("_for_children")))
_CAP_SYS_RESOURCE = 24
_NS_GET_USERNS = 0xB701
_OF_A_PROCESS = re.compile(r"/proc/(\d+)")
_SIGKILL = 1 << 8
_OURS = ("/run/criu.kdat", MOUNTS_NOTE)
_GLANCE_BYTES = 256 << 20
_SOCKET_LOOKS = 3
Regions = tuple[tuple[str, int], ...]


def examine(
    root_pid: int,
    glance: bool = False,
    worker: bool = False,
    relayed: tuple[int, ...] = (),
    regions: Regions = (),
    rootless: bool = False,
) -> Findings:
    """List what the tree of `root_pid` holds: blocking, about 4 ms for a small program and 2 ms per further process.

    The kernel walks all page tables to show mapping flags, which takes a few ms per GiB.  A `glance` skips this for
    large processes, and must not decide a move.  A process that exits meanwhile is omitted, or makes `alive` False.
    `worker` means that the tree would leave its job as a worker, with the `relayed` sockets relayed and the shared
    memory `regions` paged.  `rootless` applies the limits of an ordinary user's pod to a tree outside of one.
    """
    found = None
    with contextlib.suppress(OSError):  # a process may end between two readings; the next look omits it
        found = _Examination(root_pid, glance, worker, regions).run(rootless)
    # A program that changes its descriptors between two readings can seem to have an obstacle.
    if found is None or any(row_of(key).fate in (Fate.REFUSED, Fate.UNKNOWN) for key in found.holds):
        found = _Examination(root_pid, glance, worker, regions).run(rootless)
    if found.worker:
        found.sockets = relayed_sockets.marked(found.sockets, relayed)
    return found


def read_sockets(root_pid: int) -> tuple[list[Sock], bool]:
    """Read only a tree's sockets, and whether it is in a user namespace; blocks about 1 ms, never raises."""
    look = _Examination(root_pid)
    look.sockets_only()
    return look.found.sockets, look.found.rootless


class _Examination:
    """The state of one examination of a process tree."""

    def __init__(self, root_pid: int, glance: bool = False, worker: bool = False, regions: Regions = ()) -> None:
        self.found = Findings(root_pid, arch=os.uname().machine, worker=worker, regions=regions)
        self._glance = glance
        self._pids = dict.fromkeys(tree(root_pid))  # parents first
        self._members = Members(root_pid, self._pids)
        self._numbers: set[int] = set()  # the same PIDs, in their own namespace
        self._in_proc: list[Holding] = []  # working directories
        self._space: dict[str, str] = {}
        self._root_dir = "/"
        self._confined: set[int] = set()  # by the pod's numbers
        self._session = 0
        self._cgroup: bytes | None = None
        self._usual: dict[str, str] = {}  # the status of the root's parent, from which the job has its settings
        self._mappings = Mappings(self.found)
        self._descriptors = Descriptors(self.found, self._members, glance)

    def run(self, rootless: bool = False) -> Findings:
        found, root = self.found, self.found.root_pid
        pids, found.rootless = list(self._pids), rootless
        try:
            self._examine_pod(root)
        except FileNotFoundError, ProcessLookupError:
            self._without_main_thread(root)
            return found
        except PermissionError:
            pass  # reported for each process below
        for pid in pids:
            try:
                self._process(pid)
            except FileNotFoundError, ProcessLookupError:
                continue  # ended while we looked
        found.alive = any(task.pid == root for task in found.tasks)
        for ring, who in self._mappings.rings.items():
            if ring not in self._descriptors.rings:
                found.hold("io_uring", who, "io_uring")
        found.highest_pid = max(self._numbers, default=0)
        self._outside_proc_directories()
        self._mapped_files()
        memory_files.note_excess(found, pids)
        found.compared = compared_files(pids) + momentary_files(pids, found.databases, found.worker)
        found.sockets = SocketReader(self._descriptors.sockets, self._members).read()
        for _ in range(_SOCKET_LOOKS):
            # A server may have accepted a connection, or forked for it, after we had listed its descriptors.
            if any(sock.external or _is_unpaired(sock) for sock in found.sockets):
                found.sockets = _confirmed(found.sockets, read_sockets(root)[0])
        if any(sock.kind == "udp" for sock in found.sockets):
            for pid, fd, who in self._descriptors.sockets.values():
                for group in losses.multicast_groups(pid, fd):
                    found.hold("multicast", who, group)
        found.asked = priorities.of_tree(((task.pid, task.name) for task in found.tasks), root if found.in_pod else 0)
        unopened_paths.add_watched(found, pids)
        unopened_paths.add_places_of_sockets(found)
        if found.in_pod and not self._glance:
            self._outsiders(root)
        if self._mappings.shared:
            for pid, name in find_sharers(self._mappings.shared, self._pids):
                if pid not in self._members:
                    found.sharers.append(Holding(_name(pid), name.removesuffix(DELETED)))
        return found

    def _outsiders(self, root: int) -> None:
        held = self._descriptors
        # Rivals and the file server have a lock file open too.  `lock_copied` names the loss, if a copy is made.
        lock_files = set(held.locked.values())
        scratch = {(file, path) for file, path in held.scratch if path not in lock_files}
        for key, sharers in (
            ("deleted_shared", outsiders.of_deleted(held.deleted, root)),
            ("scratch_shared", outsiders.of_scratch(scratch, root)),
            ("lock_awaited", outsiders.of_locks(held.locked, root)),
        ):
            for pid, path in sharers:
                if key == "scratch_shared" and place_of(path) != "/dev/shm":  # a loss only if a copy is made
                    self.found.shared_temporary.append(Holding(_name(pid), path))
                else:
                    self.found.hold(key, _name(pid), path)
        for key, pid, path in outsiders.of_pipes(held.pipes, root):
            self.found.hold(key, _name(pid), path)

    def _mapped_files(self) -> None:
        """Record mapped files and their locks.  A lease may be held by a mapping alone, or by a parent that stays."""
        found, own = self.found, self._descriptors.leased
        all_leases = cache(procfs.leased)  # only if needed: the kernel takes milliseconds to list the locks
        found.mapped = self._mappings.files(lambda file: file in own or file in all_leases())
        closed = [] if self._glance else mapped_locks.find(self._mappings.lockable, found.root_pid)
        for file, held in self._mappings.lockable.items():
            if held in closed:
                found.hold("mapped_lock", held.owner, held.thing)
            elif file in own or (not self._glance and file in all_leases()):
                found.hold("mapped_lease", held.owner, held.thing)

    def _outside_proc_directories(self) -> None:
        """Record each /proc/PID that the job uses of a live process outside it, except PID 1, which every pod has."""
        found = self.found
        for held in (*self._in_proc, *(Holding(file.owner, file.path) for file in found.files)):
            named = _OF_A_PROCESS.fullmatch(held.thing)
            if not named or int(named[1]) in self._numbers or (found.in_pod and named[1] == "1"):
                continue
            is_new_child = int(named[1]) in map(procfs.inner_pid, tree(found.root_pid))
            if not is_new_child and os.path.exists(f"/proc/{found.root_pid}/root{held.thing}"):
                found.hold("process_directory", held.owner, held.thing)

    def _without_main_thread(self, pid: int) -> None:
        """Note a process whose main thread has ended while others run; /proc shows little else of it."""
        stat = read_stat(pid)
        if stat is not None and stat.threads > 1 and not all(map(_killed, task_ids(pid))):
            self.found.alive = self.found.alive or pid == self.found.root_pid
            self.found.hold("main_thread", f"{stat.name} {pid}")

    def sockets_only(self) -> None:
        """Record only the tree's sockets, and whether it is in a user namespace."""
        opened = list(procfs.descriptors(self._pids))
        if any(target.startswith("socket:[") for _, _, target in opened):  # a new child may have the other end
            opened += procfs.descriptors(set(tree(self.found.root_pid)).difference(self._pids))
        inodes: dict[int, tuple[int, int, str]] = {}
        for pid, fd, target in opened:
            if target.startswith("socket:["):
                inodes.setdefault(int(target[8:-1]), (pid, fd, ""))
        with contextlib.suppress(OSError):
            self.found.rootless = _in_user_namespace(self.found.root_pid)
        self.found.sockets = SocketReader(inodes, self._members).read()

    def _examine_pod(self, root: int) -> None:
        """Examine the root's pod: its namespaces, its mounts, and processes that do not descend from the root."""
        found = self.found
        stat = _stat(root)
        found.name = stat.name
        self._session = self._descriptors.session = stat.sid
        found.weak_root = os.geteuid() == 0 and not procfs.is_capable(_CAP_SYS_RESOURCE)
        parent = self._usual = procfs.status_or_empty(stat.ppid) if stat.ppid else {}
        numbers = parent.get("NSpid", "").split()
        found.in_pod = len(numbers) > 1 and numbers[-1] == "1"
        found.rootless |= _in_user_namespace(root)
        # IPC and network may be the job's alone, made by the pod for the root.
        self._space, self._root_dir = namespaces(root), os.readlink(f"/proc/{root}/root")
        if found.in_pod:
            with contextlib.suppress(PermissionError):  # a rootless pod's shim is unreadable
                self._space |= namespaces(stat.ppid, ("mnt", "pid", "user", "uts", "cgroup"))
                self._root_dir = os.readlink(f"/proc/{stat.ppid}/root")
        if top := _below_shim(root):  # all else that a user's job can make needs a user namespace first
            self._space["user"] = _owner_of_pids(top)
            self._confined = _confined_threads(top)
        mounts = procfs.read(root, "mountinfo")
        found.worker |= is_worker(mounts)
        found.paging = is_mounted(mounts)
        with contextlib.suppress(OSError):  # the parent may be another user's
            is_timed = not (found.in_pod or found.worker) and readers.times_children(stat.ppid)
            if is_timed and not process_state.is_shell(stat.ppid):
                found.hold("parent_clock", _name(root), _name(stat.ppid))
        self._descriptors.mount_ids = {line.split(b" ", 1)[0].decode() for line in mounts.splitlines() if line}
        self._descriptors.shared_outputs = shared_outputs(root)
        self._cgroup = control_groups(root)
        if found.in_pod:
            found.own_in_run = run_places.own(f"/proc/{root}/root")
            found.private = private_files(root, _name(root), mounts)
            if not found.rootless and b" omview-run " in mounts:
                for path in losses.own_mounts(root, mounts):
                    found.hold("mount", _name(root), path)
            ours: set[int] = set()  # processes that are sending a part away, and their CRIU children
            for pid in tree(stat.ppid, skip=self._pids)[1:]:
                stray = proc.stat(pid)
                if stray is not None and (stray.name in ("omview-part", SERVER) or stray.ppid in ours):
                    ours.add(pid)
                elif stray is not None and stray.state not in "ZX":
                    found.hold("stray", f"{stray.name} {pid}")

    def _process(self, pid: int) -> None:
        found = self.found
        stat = _stat(pid)
        status = procfs.status_or_empty(pid)
        who = f"{stat.name} {pid}"
        filtered = seccomp_mode(pid, status) != "0" and stat.state not in "ZX"
        found.filter_inherited |= filtered and inherited_filter.is_present()
        tracer = int(status.get("TracerPid", "0"))
        found.tasks.append(
            Task(
                pid=pid,
                name=stat.name,
                threads=stat.threads,
                session=stat.sid,
                group=stat.pgid,
                uids=tuple(map(int, status.get("Uid", "").split())),
                gid=int((status.get("Gid", "").split() or ["0"])[0]),
                tracer=_name(tracer) if tracer and not _is_shim(tracer) else "",
                seccomp=filtered or (found.rootless and process_state.thread_filters(pid)),
                parent=stat.ppid,
            )
        )
        self._numbers.add(int((status.get("NSpid", "").split() or [str(pid)])[-1]))
        found.rss_bytes += stat.rss_pages * PAGE_BYTES + procfs.bytes_in(status, "VmSwap")
        if stat.state in "ZX":
            found.hold("zombie", who)
            self._without_main_thread(pid)
            if how := process_state.inexact_end(pid):
                found.hold("exit_status", who, how)
            return  # a zombie has nothing but its exit status
        if stat.tty and stat.sid not in (pid, self._session) and process_state.controls_jobs(status):
            found.hold("inner_shell", who)
        try:
            priorities.add_limits(found.limits, pid, who, status)
            self._surroundings(pid, who)
            flags = not self._glance or stat.rss_pages * PAGE_BYTES < _GLANCE_BYTES
            self._mappings.add(pid, who, flags)
            self._descriptors.add(pid, who)
            parent = stat.ppid if stat.ppid in self._pids else 0
            for key, thing in process_state.holds(pid, parent, status, self._usual):
                found.hold(key, who, thing)
            if self._confined and self._confined.intersection(map(procfs.inner_pid, procfs.threads(pid))):
                found.hold("landlock", who)
            if cpu_ns(pid) >= _NOTED_CPU_NS and (call := readers.lost_call(pid)):
                found.hold("cpu_clock", who, call)
        except PermissionError:
            if not ends(pid):
                uid = status.get("Uid", "?").split()[0]
                found.hold("hidden" if uid == str(os.geteuid()) else "unreadable", who, f"uid {uid}")

    def _surroundings(self, pid: int, who: str) -> None:
        spaces = namespaces(pid)
        for kind, name in spaces.items():
            if name != self._space.get(kind, name):
                self.found.hold(f"ns {kind}", who, kind)
        if os.readlink(f"/proc/{pid}/root") != self._root_dir:
            self.found.hold("chroot", who, os.readlink(f"/proc/{pid}/root"))
        group = control_groups(pid)
        if self._cgroup and group and group != self._cgroup and not ends(pid):
            path, roots = _group_path(group), _group_path(control_groups(self.found.root_pid))
            if not f"{roots}/".startswith(f"{path.rstrip('/')}/"):  # else it is about to be put where the root is
                self.found.hold("cgroup", who, path)
        cwd = os.readlink(f"/proc/{pid}/cwd")
        if _OF_A_PROCESS.match(cwd):  # no destination has that before the job is there
            self._in_proc.append(Holding(who, cwd))
        elif not cwd.endswith(DELETED) and cwd not in self.found.directories:
            self.found.directories.append(cwd)


def _is_unpaired(sock: Sock) -> bool:
    """Return whether a socket is a TCP connection on loopback whose other end was not found in the tree."""
    return sock.renewable and not sock.inside


def _confirmed(sockets: list[Sock], later: list[Sock]) -> list[Sock]:
    """Return the sockets, without the connections to the outside that a `later` reading does not show."""
    outer_peers = {sock.peer for sock in later if sock.external}
    paired = {(sock.local, sock.peer) for sock in later if sock.inside}
    if not any(map(_is_unpaired, later)):  # one that is neither paired nor unpaired there has been closed
        still_open = {sock.inode for sock in later}
        sockets = [sock for sock in sockets if sock.inode in still_open or not _is_unpaired(sock)]
    return [
        replace(
            sock,
            external=sock.external and sock.peer in outer_peers,
            inside=sock.inside or (sock.local, sock.peer) in paired,
        )
        for sock in sockets
    ]


def _group_path(data: bytes | None) -> str:
    lines = (data or b"").decode(errors="surrogateescape").splitlines()
    return lines[-1].split(":", 2)[-1] if lines else ""


def _below_shim(pid: int) -> int:
    """Return the process at or above this one that is a child of a pod's shim; 0 outside of pods."""
    while (found := read_stat(pid)) and found.ppid:
        if (parent := read_stat(found.ppid)) and parent.name == "omview-pod" and _is_shim(found.ppid):
            return pid
        pid = found.ppid
    return 0


def _owner_of_pids(pid: int) -> str:
    """Return the user namespace that owns a process's PID namespace.  A process can leave only the former."""
    with open(f"/proc/{pid}/ns/pid", "rb", buffering=0) as space:
        owner = fcntl.ioctl(space, _NS_GET_USERNS)
    try:
        return os.readlink(f"/proc/self/fd/{owner}")
    finally:
        os.close(owner)


def _confined_threads(pid: int) -> set[int]:
    """Return the threads of a process's pod that an earlier move has found confined by Landlock."""
    try:
        return {int(name) for name in os.listdir(f"/proc/{pid}/root{landlock.NOTES}") if name.isdecimal()}
    except OSError:
        return set()


def _in_user_namespace(pid: int) -> bool:
    return os.readlink(f"/proc/{pid}/ns/user") != _FIRST_USER_NAMESPACE


def private_files(pid: int, who: str, mounts: bytes, most: int = 64) -> list[Holding]:
    """Return the files in a pod's private /run, which does not move with the program."""
    if b" /run " not in mounts or b" omview-run " not in mounts:
        return []
    top = f"/proc/{pid}/root/run"
    found: list[Holding] = []
    try:
        device = file_calls.status(-1, os.fsencode(top)).identity[0]
        for place, folders, names in os.walk(top):
            for listed in (folders, names):  # what is mounted there is the node's
                listed[:] = [name for name in listed if _is_on(device, f"{place}/{name}")]
            where = place.removeprefix(f"/proc/{pid}/root")
            found += [Holding(who, f"{where}/{name}") for name in sorted(names) if f"{where}/{name}" not in _OURS]
            if len(found) >= most:
                break
    except OSError:
        return found  # not ours to read, or just gone: CRIU will meet what is open there
    return found[:most]


def _is_on(device: int, path: str) -> bool:
    try:
        return file_calls.status(-1, os.fsencode(path), cached=True).identity[0] == device  # home may be away
    except FileNotFoundError, PermissionError:
        return False


def namespaces(pid: int, kinds: Iterable[str] = _NAMESPACES) -> dict[str, str]:
    """Return the namespaces of a process by kind; raises OSError."""
    spaces = {kind: os.readlink(f"/proc/{pid}/ns/{kind}") for kind in kinds}
    if "pid" in spaces:
        # unshare without a fork: the namespace of its children differs from its own.
        try:
            later = os.readlink(f"/proc/{pid}/ns/pid_for_children")
        except FileNotFoundError:  # some kernels show it only after its first process
            os.readlink(f"/proc/{pid}/ns/mnt")  # raises if the process is exiting instead
            later = "new"
        spaces["pid"] = later or spaces["pid"]
    return spaces


def _stat(pid: int) -> Stat:
    return parse_stat(procfs.read(pid, "stat"))


def _killed(thread: int) -> bool:
    """Return whether a thread is exiting or was killed; an exiting process may lose its main thread first."""
    return bool(int(procfs.status_or_empty(thread).get("SigPnd", "0"), 16) & _SIGKILL) or ends(thread)


def _is_shim(pid: int) -> bool:
    """Return whether this is the PID 1 of a pod, which hands the job over to CRIU, or the server of a worker."""
    status = procfs.status_or_empty(pid)
    if status.get("Name") == SERVER:
        return _is_shim(int(status["PPid"]))
    return status.get("Name") == "omview-pod" and status.get("NSpid", "").split()[1:][-1:] == ["1"]


def _name(pid: int) -> str:
    """Return "name pid" of a process, for use in messages."""
    comm = read_bytes(f"/proc/{pid}/comm", 64)
    return f"{comm.decode(errors='surrogateescape').rstrip()} {pid}" if comm else f"process {pid}"
