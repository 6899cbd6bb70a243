"""Checks whether a process can be a worker: a part whose calls on pipes, semaphores and /tmp are forwarded.

A worker receives its tasks later, and they may need resources that cannot be forwarded.  So a process is also refused
if the rest of its job holds such resources.  Blocking.
"""

from __future__ import annotations

import contextlib
import os
import socket
import time
from collections.abc import Iterable, Iterator
from itertools import islice

from omcore.capture.pod_processes import borrow_sockets
from omcore.common.text import clean
from omcore.errors import IN_A_MOMENT
from omcore.forwarding import holdings
from omcore.host.linux import procfs
from omcore.host.linux.proc import cpu_ns, read_bytes
from omcore.preflight.connections import neighbours
from omcore.preflight.job_facts import Findings
from omcore.preflight.shared_memory import Key, SharedObject, find_sharers
from omcore.preflight.surroundings import Surroundings
from omcore.types import Check

OBSTACLES = ("worker_holds", "shared_memory", "job_listens")
LOSSES = ("relayed_socket", "forwarded_file")
_WHOLE = "Move all of the job."
SHARE_OR_STAY = "Move all of the job, or start it with: omview run --share-memory"
_OURS = (holdings.SERVER, "omview-part")
_LOOKS, _LOOKS_IN_DOUBT, _MOST_LOOKS, _BETWEEN_S = 30, 120, 500, 0.001


def shares_semaphores(tree: tuple[int, ...]) -> bool:
    """Return whether a tree maps a POSIX semaphore that another process of its job maps too."""
    own = _semaphores(tree).keys()
    return bool(own) and any(own & _semaphores([pid]).keys() for pid in neighbours(tree[0], True, skip=tree))


def has_own_pool(tree: tuple[int, ...]) -> bool:
    """Return whether a process of a tree other than its first maps a POSIX semaphore."""
    return bool(_semaphores(tree[1:]))


def _semaphores(pids: Iterable[int]) -> dict[Key, SharedObject]:
    found = (one for pid in pids for one in _maps(pid) if holdings.is_semaphore(one))
    return {("", f"{one.device} {one.inode}"): SharedObject(one.path, read_only=False) for one in found}


def unrest(pid: int) -> float:
    """Sample a process's semaphores, and return the fraction of samples in which one had changed.

    A call that does not block leaves no other trace.  A pool's semaphores rarely appear to change, because each is
    released within microseconds.  A sample counts only if the job has run since the last, as the node may be crowded.
    """
    places = [one.start for one in _maps(pid) if holdings.is_semaphore(one)]
    if not places:
        return 0.0
    job, changes, before, used_ns = {pid, *neighbours(pid, True)}, list[bool](), list[bytes](), 0
    with contextlib.suppress(OSError), open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
        for _ in range(_MOST_LOOKS):
            now, now_ns = [os.pread(memory.fileno(), 4, place) for place in places], sum(map(cpu_ns, job))
            if before and (now != before or now_ns != used_ns):
                changes.append(now != before)
            if len(changes) >= (_LOOKS_IN_DOUBT if any(changes) else _LOOKS):
                break
            before, used_ns = now, now_ns
            time.sleep(_BETWEEN_S)
    return sum(changes) / max(len(changes), _LOOKS)


def obstacles(findings: Findings, away: bool) -> Iterator[Check]:
    """Yield a refusal if the tree holds something that a worker cannot.  `away` means that it is a worker already."""
    pids = [task.pid for task in findings.tasks]
    watches = [] if away else [path for path in findings.watched if holdings.is_in_view(path)]
    held = [(findings.root_pid, f"watches {path} (inotify)") for path in watches]
    with contextlib.suppress(OSError):  # the findings say what cannot be read
        for pid, text in held or holdings.obstacles(pids, away, dict(findings.regions)):
            yield _no(
                "worker_holds",
                f"{_who(pid)} {text}; a worker on another node cannot have that",
                IN_A_MOMENT if away else _WHOLE,
                transient=away,
            )
            return


def of_pod(findings: Findings) -> Iterator[Check]:
    """Yield the checks that prevent a worker, or the job that it has left, from moving."""
    if findings.worker:
        yield from obstacles(findings, away=True)
    elif findings.paging:
        yield _no("memory_paged", "it shares memory with workers that have left it", "Try again when those have ended.")
    elif names := [held.thing for held in findings.sharers if _is_worker(held.owner)]:
        text = f"it shares memory with a worker that has returned to it: {names[0]}"
        yield _no("memory_joined", text, "Try again when that worker has ended.")


def _is_worker(who: str) -> bool:
    return holdings.is_worker(read_bytes(f"/proc/{who.rpartition(' ')[2]}/mountinfo", 1 << 20) or b"")


def losses(findings: Findings) -> Iterator[Check]:
    """Yield what a tree loses by leaving as a worker.  The balancer never moves a tree with such losses."""
    if any(sock.state == "relayed" and sock.kind == "unix" for sock in findings.sockets):
        text = "its socket to its job will carry bytes, but no open files or connections"
        yield Check.warning("relayed_socket", text, "If it passes those, move all of the job.", loss=True)
    for file in () if findings.trapped else findings.files:
        if holdings.is_in_view(file.path) and not file.deleted and file.flags & os.O_ACCMODE == os.O_RDWR:
            text = f"it has {clean(file.path, 200)} open, and will not be able to map that file as shared memory"
            yield Check.warning("forwarded_file", text, "If it does that, move all of the job.", loss=True)
            return


def job_of(pid: int) -> list[int]:
    """Return the processes of the job that `pid` belongs to, excluding omview's own."""
    found = procfs.stats(neighbours(pid, True))
    return [one.pid for one in found if one.name not in _OURS and procfs.inner_pid(one.pid) != 1]


def in_its_job(findings: Findings, surroundings: Surroundings) -> Iterator[Check]:
    """Yield checks for resources that a departing tree shares with its job, or may share later.

    A part that only sees /tmp live gets no tasks, and without that it would not reach the job's resources either.
    """
    own, job = [task.pid for task in findings.tasks], job_of(findings.root_pid)
    nameless = {key: one for key, one in _semaphores(own).items() if one.name.endswith(procfs.DELETED)}
    concerned = own if surroundings.for_files and not surroundings.scratch_shared else job
    memory = _shared_memory([] if surroundings.may_share_memory else concerned)
    listeners = _listeners(concerned, ports=concerned is job)  # its own port moves with it, as with any part
    for found in (outsiders("a semaphore", nameless, own[0], job), memory, listeners):
        yield from islice(found, 1)
    yield Check.passed(
        "worker", "It would leave as a worker: its calls on pipes, semaphores and /tmp are made in its job"
    )


def outsiders(what: str, shared: dict[Key, SharedObject], member: int, job: list[int]) -> Iterator[Check]:
    """Yield a refusal for each process outside the job that maps `shared` memory, which a worker would unshare."""
    for pid, _ in find_sharers(shared, set(job)) if shared else ():
        if procfs.state(pid) not in "ZX" and not _is_in_pod_of(member, pid):
            yield _no("shared_memory", f"{_who(member)} shares {what} with {_who(pid)}, outside its job", _WHOLE)


def _is_in_pod_of(member: int, pid: int) -> bool:
    """Return whether `pid` is in the pod of `member`; the job may have forked since it was listed."""
    try:
        return os.path.samefile(f"/proc/{member}/ns/pid", f"/proc/{pid}/ns/pid")
    except OSError:
        return True  # it has ended


def _shared_memory(job: list[int]) -> Iterator[Check]:
    for pid in job:
        for one in _maps(pid):
            if holdings.is_in_view(one.path) and not holdings.is_semaphore(one):
                path = one.path.removesuffix(procfs.DELETED)
                text = f"{_who(pid)} shares memory with its workers, or may: {path}"
                yield _no("shared_memory", text, SHARE_OR_STAY)


def listening_job(pid: int) -> Iterator[Check]:
    """Yield a loss for any part whose job, or which itself, has a socket that the other could mean to reach."""
    for who, place in islice(_sockets(job_of(pid), ports=True, datagrams=True), 1):
        text = f"{who} listens at {place}, where a process on another node could not reach it"
        yield Check.warning(
            "job_port", clean(text, 300), "If its processes use that socket, move all of the job.", loss=True
        )


def _listeners(job: list[int], ports: bool) -> Iterator[Check]:
    for who, place in _sockets(job, ports, datagrams=False):
        yield _no("job_listens", f"{who} listens at {place}, where a worker on another node could not reach it", _WHOLE)


def _sockets(job: list[int], ports: bool, datagrams: bool) -> Iterator[tuple[str, str]]:
    for pid, _, sock in borrow_sockets(procfs.sockets(job)):
        wanted = (ports or sock.family == socket.AF_UNIX) and (datagrams or sock.type != socket.SOCK_DGRAM)
        if wanted and (place := holdings.reachable_at(sock)) and not _is_fork_server(pid):
            yield _who(pid), place


def _is_fork_server(pid: int) -> bool:
    """Return whether a process is multiprocessing's fork server, which only the job's first process connects to."""
    parents = (one.ppid for one in procfs.stats([pid]))
    own, *above = (
        b"multiprocessing.forkserver" in (read_bytes(f"/proc/{one}/cmdline", 4096) or b"") for one in (pid, *parents)
    )
    return own and not any(above)  # its children have its command line


def _maps(pid: int) -> list[procfs.Mapping]:
    try:
        return procfs.shared_for_writing(pid)
    except OSError:
        return []


def _who(pid: int) -> str:
    return f"{next((one.name for one in procfs.stats([pid])), 'process')} {pid}"


def _no(code: str, text: str, hint: str, transient: bool = False) -> Check:
    return Check.refusal(code, clean(text, 300), hint, transient)
