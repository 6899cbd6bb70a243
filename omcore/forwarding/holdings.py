"""Decides which resources of a process tree can be forwarded to its job.  Used by preflight and the shim."""

from __future__ import annotations

import _socket
import os
import resource
import stat
from collections.abc import Container, Iterable, Iterator

from omcore.capture import pod_processes
from omcore.capture.kinds.descriptors import inotify
from omcore.capture.nfs.network_mounts import NetworkMounts
from omcore.capture.temp_files.home_search import LIVE, PAGED, SEMAPHORES, SERVED
from omcore.host.linux import procfs, syscalls

FIRST_KEPT, MOST_KEPT = 16, 256
"""The first number and maximum count of a deputy's initial descriptors; must match `host/injected/calls.c`."""
SERVER, MACHINE = "omview-server", "x86_64"
_PAGE = 4096
_IN_LIVE = tuple(f"{place}/" for place in LIVE)
_LEAST_FILES = FIRST_KEPT + 2 * MOST_KEPT  # RLIMIT_NOFILE that a deputy needs to renumber its descriptors


def is_semaphore(mapping: procfs.Mapping) -> bool:
    """Return whether a mapping is one that sem_open() has made, also after a move."""
    if mapping.permissions != "rw-s":
        return False
    name = mapping.path.removeprefix("/memfd:").rpartition("/")[2]
    place = mapping.path.startswith(("/dev/shm/", "/memfd:"))
    return place and name.startswith("sem.") and mapping.size == _PAGE


def is_in_view(path: str) -> bool:
    """Return whether a path is in one of the directories that a worker's server serves."""
    return f"{path}/".startswith(_IN_LIVE) or path.startswith(SERVED + "/")


def is_forwarded(path: str) -> bool:
    """Return whether a worker's calls on an open or mapped file go to its deputy; `path` is as /proc shows it."""
    return is_in_view(path) and path != SEMAPHORES and not path.endswith(procfs.DELETED)


def is_worker(mountinfo: bytes) -> bool:
    """Return whether these are the mounts of a worker's pod."""
    return f" {SERVED} ".encode() in mountinfo


def obstacles(pids: list[int], away: bool, paged: Container[str] = ()) -> Iterator[tuple[int, str]]:
    """Yield (PID, sentence fragment) for each resource that a worker's server cannot forward; raises OSError.

    `away`: the tree is a worker already.  Its deleted files are then held by the deputy; otherwise they are copied.
    `paged`: the paths of the shared memory that `memory/` will serve across nodes.
    """
    pids = [task.pid for task in procfs.stats(pids) if not task.ended]
    if away:
        yield from of_borrowed_places(pids)
    for pid in pids:
        try:
            yield from ((pid, text) for text in (*_of_mappings(pid, away, paged), *_of_descriptors(pid, away)))
        except FileNotFoundError, ProcessLookupError:
            continue  # it has ended
    for pid, cwd in working_directories(pids).items():
        if cwd.endswith(procfs.DELETED):
            yield pid, f"works in {cwd}"


def working_directories(pids: Iterable[int]) -> dict[int, str]:
    """Return, by PID, the working directories that are inside the job's temporary directories."""
    found = {}
    for pid in pids:
        try:
            if is_in_view(path := os.readlink(f"/proc/{pid}/cwd")):
                found[pid] = path
        except FileNotFoundError, ProcessLookupError, PermissionError:  # the last: an undumpable one that has ended
            continue
    return found


def of_borrowed_places(pids: list[int]) -> Iterator[tuple[int, str]]:
    """Yield (PID, sentence fragment) for each file or port that a worker uses on its job's own kernel."""
    for pid in pids:
        try:
            yield from ((pid, f"uses {path} together with its job") for path in _borrowed(pid))
        except FileNotFoundError, ProcessLookupError:
            continue  # it has ended, or still runs and has closed that


def _borrowed(pid: int) -> Iterator[str]:
    served = os.stat(f"/proc/{pid}/root{SERVED}").st_dev
    device = f"{os.major(served):02x}:{os.minor(served):02x}"
    yield from (one.path for one in procfs.maps(pid) if is_in_view(one.path) and one.device != device)
    for _, fd, link in procfs.descriptors([pid]):
        if is_in_view(link) and os.stat(f"/proc/{pid}/fd/{fd}").st_dev != served:
            yield link
    for _, _, sock in pod_processes.borrow_sockets(procfs.sockets([pid])):
        path = syscalls.unix_path(sock.fileno()) if sock.family == _socket.AF_UNIX else ""
        if path and (is_in_view(path) or not os.path.isabs(path)):
            yield path
    yield from _borrowed_watches(pid)
    if os.stat(f"/proc/{pid}/root/tmp").st_dev != served and os.path.exists(
        f"/proc/{pid}/root{pod_processes.TRAP_NOTE}"
    ):
        yield from _of_trapped_calls(pid)


def _of_trapped_calls(pid: int) -> Iterator[str]:
    """Yield what a worker that has returned to its job holds of the things for which `trapped/distant.py` returns."""
    for _, _, sock in pod_processes.borrow_sockets(procfs.sockets([pid])):
        if name := reachable_at(sock):
            yield name
    if network := NetworkMounts(procfs.mounts(pid)):
        yield from (one.path for one in procfs.shared_for_writing(pid) if network.kind_at(one.path))
        for _, fd, link in procfs.descriptors([pid]):
            if network.kind_at(link):
                appends = int(procfs.fdinfo(pid, fd)["flags"], 8) & os.O_APPEND
                if appends or stat.S_ISFIFO(os.stat(f"/proc/{pid}/fd/{fd}").st_mode):
                    yield link
        watched = inotify.names(inotify.watched([pid]), [pid], f"/proc/{pid}/root")
        yield from filter(network.kind_at, watched.values())


def reachable_at(sock: _socket.socket) -> str:
    """Return the port or name at which a socket listens or gets datagrams; "" if it does not."""
    listens = sock.getsockopt(_socket.SOL_SOCKET, _socket.SO_ACCEPTCONN)
    if sock.family not in (_socket.AF_UNIX, _socket.AF_INET, _socket.AF_INET6):
        return ""
    if not (listens or sock.type == _socket.SOCK_DGRAM):
        return ""
    if isinstance(name := sock.getsockname(), tuple):
        return f"port {name[1]}" if name[1] else ""
    return os.fsdecode(name).replace("\0", "@")


def _borrowed_watches(pid: int) -> Iterator[str]:
    """Yield what a worker watches in its job's real temporary directories; these may share a device with others."""
    if watched := inotify.watched([pid]):
        top = f"/proc/{pid}/root"
        served, *places = (key and key[0] for key in (inotify.key_of(top + path) for path in (SERVED, *LIVE)))
        wanted = [key for key in watched if key[0] in places and key[0] != served]
        names = inotify.names(wanted, [pid], top)
        yield from filter(is_in_view, (names.get(key, "/tmp") for key in wanted))


def _of_mappings(pid: int, away: bool, paged: Container[str]) -> Iterator[str]:
    mappings = [one for one in procfs.maps(pid) if one.path not in paged or not is_in_view(one.path)]
    if not away and any(map(is_semaphore, mappings)) and not any("/libc.so.6" in one.path for one in mappings):
        yield "uses semaphores without glibc's shared library"
    if not away and any(one.path.endswith("/libshm.so") for one in mappings):
        yield "has loaded PyTorch, whose tensors travel in shared memory"
    detailed = procfs.smaps(pid) if any(one.path.startswith(PAGED) for one in mappings) else ()
    if any(one.path.startswith(PAGED) and "lo" in one.flags.split() for one in detailed):  # a restore would fetch it
        yield "has locked shared memory"
    for one in mappings:
        if one.path.startswith(PAGED) and (not one.shared or "x" in one.permissions):  # CRIU would read it
            yield "has mapped shared memory privately or as code"
        if not is_in_view(one.path) or one.path == SEMAPHORES or (not away and (one.deleted or is_semaphore(one))):
            continue
        if one.deleted:
            yield f"has mapped {one.path}"
        elif not one.shared or "x" in one.permissions:
            yield f"has loaded {one.path}"
        elif "w" in one.permissions:
            yield f"has mapped {one.path} for writing"


def _of_descriptors(pid: int, away: bool) -> Iterator[str]:
    if not away and resource.prlimit(pid, resource.RLIMIT_NOFILE)[0] < _LEAST_FILES:
        yield f"has a limit of less than {_LEAST_FILES} open files"
    for _, fd, link in procfs.descriptors([pid]):
        if not away and link.startswith("socket:") and _has_sent_descriptors(pid, fd):
            yield "has an unread descriptor in a socket, which may be the other end of a pipe"
        if not (link.startswith("pipe:[") or is_in_view(link)):
            continue
        try:
            flags = int(procfs.fdinfo(pid, fd)["flags"], 8)
            about = os.stat(f"/proc/{pid}/fd/{fd}")
        except FileNotFoundError:
            continue  # closed meanwhile
        # A deleted file is copied, unless it has another name, under which the job still sees what is written.
        out_of_reach = link.endswith(procfs.DELETED) and (away or about.st_nlink > 0)
        if flags & (os.O_PATH | os.O_ASYNC):
            yield f"has opened {link} with O_PATH or O_ASYNC"
        elif is_in_view(link) and (not stat.S_ISREG(about.st_mode) or out_of_reach):
            yield f"has {link} open"


def _has_sent_descriptors(pid: int, fd: int) -> bool:
    try:
        return procfs.fdinfo(pid, fd).get("scm_fds", "0") != "0"
    except FileNotFoundError:
        return False  # closed meanwhile
