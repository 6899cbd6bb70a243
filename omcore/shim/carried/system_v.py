"""System V memory in the pod of an ordinary user, whose CRIU may not save it.

Before a dump the processes get memory files in its place (`anonymous_memory.py`), which CRIU saves.  Who lets a copy go
on first makes the segments, with their numbers and keys, where they are not there, and has the processes attach them
where they had them.  So nothing is changed, here and there.
"""

from __future__ import annotations

import ctypes
import os

from omcore.shim.carried.agent import Agent
from omcore.shim.carried.holding import Still

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable

    from omcore.shim.carried.interrupted_calls import Waits

    Segment = tuple[int, int, int, int]  # key, number, size, mode
    Place = tuple[int, int, int, int, int]  # process, start, size, number, whether it may write

MARK = "/memfd:omview-system-v-"
_CREATE, _EXCLUSIVE, _REMOVE = 0o1000, 0o2000, 0
_DESTROYED = 0o1000  # of the mode: it goes with the last process that has it
_READ_ONLY, _IN_PLACE_OF = 0o10000, 0o40000
_PAGE = 4096
_libc = ctypes.CDLL(None, use_errno=True)
_libc.shmat.restype = ctypes.c_void_p


def segments() -> list[Segment]:
    """All segments of the pod."""
    with open("/proc/sysvipc/shm", encoding="ascii") as file:
        rows = [line.split() for line in file.readlines()[1:]]
    return [(int(row[0]), int(row[1]), int(row[3]), int(row[2], 8)) for row in rows]


def apart(pids: Iterable[int]) -> bool:
    """Whether there is a segment that no process has attached: its bytes would stay behind."""
    numbers = {inode.split()[1] for pid in pids for _, _, _, inode, path in _shared(pid) if path.startswith("/SYSV")}
    return any(str(number) not in numbers for _, number, _, _ in segments())


def places(pids: Iterable[int]) -> list[Place]:
    """Where processes have a memory file in the place of a segment."""
    return [
        (pid, start, size, int(path.removeprefix(MARK).split()[0]), writes)
        for pid in pids
        for start, size, writes, _, path in _shared(pid)
        if path.startswith(MARK)
    ]


def _shared(pid: int) -> list[tuple[int, int, int, str, str]]:
    """Start, size, whether it may be written, inode and name of memory that a process shares."""
    try:
        with open(f"/proc/{pid}/maps", encoding="utf-8", errors="surrogateescape") as file:
            lines = [line.split(None, 5) for line in file if "s " in line[:60]]
    except (FileNotFoundError, ProcessLookupError):
        return []
    found = []
    for span, permissions, _, device, inode, *path in lines:
        start, end = (int(word, 16) for word in span.split("-"))
        found.append((start, end - start, int(permissions[1] == "w"), f"{device} {inode}", "".join(path)))
    return found


def give_back(all_of_them: list[Segment], known: list[Place], waits: Waits) -> None:
    """Recreate missing segments from the memory of the running processes, and have those attach them.

    Raises SeizeError or OSError; then they go on with the memory files.
    """
    there = {number for _, number, _, _ in segments()}
    for key, number, size, mode in all_of_them:
        if number not in there:
            _make(key, number, size, mode)
    still = Still()
    try:
        still.take()
        its = {(pid, start): inode for pid in {place[0] for place in known} for start, _, _, inode, _ in _shared(pid)}
        numbers = {its[pid, start]: number for pid, start, _, number, _ in known if (pid, start) in its}
        agents = {pid: tid for tid, pid in still.threads.items()}
        used = [
            (pid, start, size, numbers[inode], writes)
            for pid in agents  # also those that were born meanwhile
            for start, size, writes, inode, _ in _shared(pid)
            if inode in numbers
        ]
        pages = {number: -(-size // _PAGE) * _PAGE for _, number, size, _ in all_of_them}
        parts = {number for _, _, size, number, _ in used if size != pages.get(number)}  # nobody can attach a part
        used = [place for place in used if place[3] not in parts]
        for _, number, size, _ in all_of_them:
            _fill(number, size, next((place for place in used if place[3] == number), None))
        for pid in {place[0] for place in used}:
            agent = Agent(pid, agents[pid])
            try:
                for _, start, _, number, writes in (place for place in used if place[0] == pid):
                    agent.call("shmat", number, start, _IN_PLACE_OF | (0 if writes else _READ_ONLY))
            finally:
                agent.leave()
    finally:
        still.leave(waits)
    for _, number, _, mode in all_of_them:
        if mode & _DESTROYED:
            _libc.shmctl(number, _REMOVE, None)


def _make(key: int, number: int, size: int, mode: int) -> None:
    with open("/proc/sys/kernel/shm_next_id", "w", encoding="ascii") as file:
        file.write(str(number))
    got = _libc.shmget(key, ctypes.c_size_t(size), _CREATE | _EXCLUSIVE | mode & 0o777)
    if got != number:
        raise OSError(ctypes.get_errno(), f"System V memory {number} cannot be made again")


def _fill(number: int, size: int, place: Place | None) -> None:
    if place is None:
        return
    ours = _libc.shmat(number, None, 0)
    if ours in (None, 2**64 - 1):
        raise OSError(ctypes.get_errno(), f"System V memory {number} cannot be filled")
    memory = os.open(f"/proc/{place[0]}/mem", os.O_RDONLY | os.O_CLOEXEC)
    try:
        data = memoryview((ctypes.c_char * size).from_address(ours)).cast("B")
        done = 0
        while done < size:
            done += os.preadv(memory, [data[done : done + (1 << 24)]], place[1] + done)
        data.release()
    finally:
        os.close(memory)
        _libc.shmdt(ctypes.c_void_p(ours))
