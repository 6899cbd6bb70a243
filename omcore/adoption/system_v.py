"""Finds the System V objects of this machine that a program outside any pod may use.  In a pod it would have none.

No descriptor stands for such an object, and the kernel notes only who used it last, and when.  An empty queue
through which no other process has passed anything goes along as a copy: pv looks into one for remote commands.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import time
from collections.abc import Collection, Iterator
from typing import NamedTuple

from omcore.capture.kinds.memory import queues
from omcore.common.libc import libc
from omcore.host.linux import procfs
from omcore.host.linux.call_numbers import NATIVE
from omcore.host.linux.proc import TICKS_PER_S
from omcore.preflight.job_facts import Findings

_GETPID = 11  # of semctl()
_MOST_SEMAPHORES = 256  # of a set, that are asked for their last user
_WAITS = {"msgrcv": "message queue", "msgsnd": "message queue", "semop": "semaphore set", "semtimedop": "semaphore set"}


class _Object(NamedTuple):
    name: str
    owners: set[int]
    users: set[int]  # the PIDs that used it last
    touched: int  # when it was made, changed or used last; 0 for memory, whose users have it mapped


def add_objects(found: Findings, pids: Collection[int], uid: int, start: int) -> None:
    """Record the objects that these processes use, or may use.  `start`: of the first, in clock ticks since boot."""
    if not (objects := list(_objects())):
        return
    began, idle = _began(start), {_queue_name(row) for row in idle_queues(pids, uid, start)}
    owner, awaited = f"{found.name} {found.root_pid}", set(_awaited(pids))
    for one in objects:
        if one.name in idle:
            found.hold("sysv_idle", owner, one.name)
        elif one.name in awaited or not one.users.isdisjoint(pids):
            found.hold("sysv_used", owner, one.name)
        elif uid in one.owners and one.touched >= began:
            found.hold("sysv_perhaps", owner, one.name)


def idle_queues(pids: Collection[int], uid: int, start: int) -> list[dict[str, int]]:
    """Return the empty queues that these processes may use, that none awaits, and that no other process has used."""
    found = [
        row
        for row in queues.table()
        if not row["qnum"] and uid in _owners(row) and {row["lspid"], row["lrpid"]} <= {0, *pids}
        if max(row["stime"], row["rtime"], row["ctime"]) >= _began(start)
    ]
    awaited = set(_awaited(procfs.pids())) if found else set()
    return [row for row in found if _queue_name(row) not in awaited]


def _began(start: int) -> int:
    return int(time.time() - time.clock_gettime(time.CLOCK_BOOTTIME) + start / TICKS_PER_S)


def _queue_name(row: dict[str, int]) -> str:
    return f"message queue {row['msqid']}"


def _objects() -> Iterator[_Object]:
    for row in _table("msg"):
        times = row["stime"], row["rtime"], row["ctime"]
        yield _Object(_queue_name(row), _owners(row), {row["lspid"], row["lrpid"]}, max(times))
    for row in _table("sem"):
        users = {libc.semctl(row["semid"], one, _GETPID) for one in range(min(row["nsems"], _MOST_SEMAPHORES))}
        yield _Object(f"semaphore set {row['semid']}", _owners(row), users, max(row["otime"], row["ctime"]))
    for row in _table("shm"):
        yield _Object(f"memory segment {row['shmid']}", _owners(row), {row["cpid"], row["lpid"]}, 0)


def _owners(row: dict[str, int]) -> set[int]:
    return {row["uid"], row["cuid"]}


def _table(kind: str) -> list[dict[str, int]]:
    if not os.path.exists(f"/proc/sysvipc/{kind}"):  # a kernel without System V IPC
        return []
    names, *rows = map(str.split, procfs.read("sysvipc", kind).decode().splitlines())
    return [dict(zip(names, map(int, row), strict=True)) for row in rows]


def _awaited(pids: Collection[int]) -> Iterator[str]:
    """Yield the objects for which a thread waits.  Until its call returns, it is not their last user."""
    kinds = {b"%d" % NATIVE[call]: kind for call, kind in _WAITS.items() if call in NATIVE}
    for thread in itertools.chain.from_iterable(map(procfs.threads, pids)):
        with contextlib.suppress(OSError):  # it has ended
            call, *arguments = procfs.read(thread, "syscall").split() or [b""]
            if call in kinds:
                yield f"{kinds[call]} {int(arguments[0], 16) & 0xFFFFFFFF}"
