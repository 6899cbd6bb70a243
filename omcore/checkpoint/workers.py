"""What keeps a process from being a worker: a part whose calls on pipes, semaphores and /tmp are forwarded.

A worker gets its tasks later, and those may need what no server can stand for.  So it also stays if the rest of its job
has such things.  Blocking.
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Iterable, Iterator
from itertools import islice

from omcore.checkpoint.job_facts import Findings
from omcore.checkpoint.shared_memory import Shared, find_sharers
from omcore.errors import IN_A_MOMENT
from omcore.linux import procfs
from omcore.linux.proc import read_bytes
from omcore.shim.forwarding import holdings
from omcore.shim.processes import borrow_sockets
from omcore.text import clean
from omcore.types import Check

_WHOLE = "Move all of the job."


def has_semaphores(pids: Iterable[int]) -> bool:
    """Whether one of these processes maps a POSIX semaphore."""
    return any(holdings.is_semaphore(one) for pid in pids for one in _maps(pid))


def obstacles(findings: Findings, away: bool) -> Iterator[Check]:
    """What the tree itself holds.  `away`: it is a worker already, and may be done with that soon."""
    with contextlib.suppress(OSError):  # the findings say what cannot be read
        for pid, text in holdings.obstacles([task.pid for task in findings.tasks], away):
            yield _no("worker_holds", f"{_who(pid)} {text}, which cannot be forwarded", IN_A_MOMENT if away else _WHOLE)
            return


def in_its_job(findings: Findings, job: list[int]) -> Iterator[Check]:
    """What a tree that is about to leave has in common with its `job`, or may come to have."""
    own, job = [task.pid for task in findings.tasks], [pid for pid in job if procfs.inner_pid(pid) != 1]
    for found in (_semaphores_outside(own, job), _shared_memory(job), _listeners(job)):
        yield from islice(found, 1)


def _semaphores_outside(own: list[int], job: list[int]) -> Iterator[Check]:
    """One without a name is replaced in all processes of the job, and so in no other."""
    semaphores = {
        ("", f"{one.device} {one.inode}"): Shared(one.path, read_only=False)
        for pid in own
        for one in _maps(pid)
        if holdings.is_semaphore(one) and one.deleted
    }
    for pid, _ in find_sharers(semaphores, set(job)) if semaphores else ():
        if procfs.state(pid) not in "ZX" and not _is_in_pod_of(own[0], pid):
            yield _no("shared_memory", f"{_who(own[0])} shares a semaphore with {_who(pid)}, outside its job", _WHOLE)


def _is_in_pod_of(member: int, pid: int) -> bool:
    """The job may have got another child since it was listed."""
    try:
        return os.path.samefile(f"/proc/{member}/ns/pid", f"/proc/{pid}/ns/pid")
    except OSError:
        return True  # it has ended


def _shared_memory(job: list[int]) -> Iterator[Check]:
    for pid in job:
        for one in _maps(pid):
            if holdings.is_in_view(one.path) and one.permissions == "rw-s" and not holdings.is_semaphore(one):
                path = one.path.removesuffix(procfs.DELETED)
                text = f"{_who(pid)} shares memory with its workers, or may: {path}"
                yield _no("shared_memory", text, "Those that share memory stay together: move all of the job.")


def _listeners(job: list[int]) -> Iterator[Check]:
    for pid, _, sock in borrow_sockets(procfs.sockets(job)):
        if sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN) and not _is_fork_server(pid):
            name = sock.getsockname()
            place = f"port {name[1]}" if isinstance(name, tuple) else os.fsdecode(name).replace("\0", "@")
            text = f"{_who(pid)} listens at {place}, where a worker on another node could not reach it"
            yield _no("job_listens", text, _WHOLE)


def _is_fork_server(pid: int) -> bool:
    """Only the job's first process asks multiprocessing's fork server for anything."""
    return b"multiprocessing.forkserver" in (read_bytes(f"/proc/{pid}/cmdline", 4096) or b"")


def _maps(pid: int) -> list[procfs.Mapping]:
    try:
        return procfs.maps(pid)
    except OSError:
        return []


def _who(pid: int) -> str:
    return f"{next((one.name for one in procfs.stats([pid])), 'process')} {pid}"


def _no(code: str, text: str, hint: str) -> Check:
    return Check(False, True, code, clean(text, 300), hint)
