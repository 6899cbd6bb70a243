"""Finds a descriptor for each semaphore that a worker maps, so that its deputy can have that too.

multiprocessing deletes the names of its semaphores, and an ordinary user cannot open a file through its mapping.  So
such a semaphore is put into a memory file, in all processes of the job at once.  They notice nothing of that, and it
is not undone.
"""

from __future__ import annotations

import os
from collections.abc import Iterable

from omcore.capture import pod_processes
from omcore.capture.kinds.memory import nameless
from omcore.capture.tracing.agent import Agent, DescriptorPasser
from omcore.capture.tracing.holding import HoldOf
from omcore.forwarding.holdings import is_semaphore
from omcore.host.linux import procfs

_BYTES, _PAGE = 32, 4096
_READ_WRITE, _SHARED = 3, 1
_AS_GLIBC = (128).to_bytes(4, "little") + bytes(20)  # what follows the value and the waiters


def mapped(pids: Iterable[int]) -> dict[int, list[procfs.Mapping]]:
    """Return the semaphores of each of these processes that still exists."""
    found = {}
    for pid in pids:
        try:
            found[pid] = list(filter(is_semaphore, procfs.shared_for_writing(pid)))
        except FileNotFoundError, ProcessLookupError:
            continue
        except PermissionError:
            if not pod_processes.is_fork_of_shim(pid):
                raise
    return found


class SemaphoreFiles:
    """The shim's descriptors of the files behind a job's POSIX semaphores, by device and inode."""

    def __init__(self) -> None:
        self.open: dict[nameless.Key, int] = {}

    def find(self, tree: list[int], held: HoldOf) -> None:
        """Open a file for each semaphore of these running processes; raises OSError, ValueError or SeizeError."""
        everybody = mapped(pod_processes.pids())
        used = {nameless.key(one) for mappings in everybody.values() for one in mappings}
        for key in self.open.keys() - used:
            os.close(self.open.pop(key))
        files, lost = nameless.find(everybody), set()
        for pid, one in [(member, its) for member in tree for its in everybody.get(member, ())]:
            if pod_processes.peek(pid, one.start + 8, _BYTES - 8) != _AS_GLIBC:
                raise ValueError(f"{one.path} is not a kind of semaphore that omview supports")
            if (key := nameless.key(one)) in self.open:
                continue
            file = files.get(key)
            path = one.path if file is None else nameless.link_of(*file.handle) if file.handle else file.name
            if path:
                self.open[key] = os.open(path, os.O_RDWR | os.O_CLOEXEC)
            else:
                lost.add(key)
        if lost:
            self._replace(lost, held)

    def close_named(self) -> None:
        """Close the semaphore files that can be reopened by name, or they would seem to be in use outside the job."""
        for key in [key for key, fd in self.open.items() if os.fstat(fd).st_nlink]:
            os.close(self.open.pop(key))

    def _replace(self, lost: set[nameless.Key], held: HoldOf) -> None:
        def users() -> dict[int, list[procfs.Mapping]]:
            found = mapped(pod_processes.pids())
            return {pid: its for pid, all_ in found.items() if (its := [m for m in all_ if nameless.key(m) in lost])}

        with held(users):
            self._move_to_memfds(users())

    def _move_to_memfds(self, users: dict[int, list[procfs.Mapping]]) -> None:
        """Move semaphores into memfds.  Every step that can fail comes before the first mapping is replaced."""
        made: dict[nameless.Key, int] = {}
        agents, moves, sock = [], [], DescriptorPasser()
        try:
            for pid, mappings in users.items():
                for one in (one for one in mappings if nameless.key(one) not in made):
                    fd = made[nameless.key(one)] = os.memfd_create("sem.shared")
                    os.write(fd, pod_processes.peek(pid, one.start, _BYTES))
                agents.append(agent := Agent(pid, pid))
                for one, fd in zip(mappings, agent.take(sock, [made[nameless.key(m)] for m in mappings]), strict=True):
                    moves.append((agent, agent.map(0, _PAGE, _READ_WRITE, _SHARED, fd, 0), one.start))
            for agent, new, place in moves:
                agent.replace_mapping(new, _PAGE, place)
        finally:
            sock.close()
            for fd in made.values():
                about = os.fstat(fd)
                self.open[nameless.device_of(about), about.st_ino, False] = fd
            for agent in agents:
                agent.leave()
