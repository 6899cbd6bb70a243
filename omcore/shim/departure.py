"""Hands what a worker shares with its job to the deputy that is about to take its place."""

from __future__ import annotations

import fcntl
import os
import stat
from collections.abc import Hashable

from omcore.capture import pod_processes
from omcore.capture.kinds.memory import nameless
from omcore.capture.kinds.memory.calls_inside import AgentSession
from omcore.capture.tracing.agent import DescriptorPasser
from omcore.forwarding import fuse_nodes, holdings, images, kept_files, semaphores, sockets
from omcore.forwarding.memory import regions
from omcore.forwarding.worker_state import (
    FarSemaphore,
    FileUse,
    LeavingSocket,
    OpenFile,
    SharedMemory,
    Trapped,
    WorkerState,
)
from omcore.host.linux import procfs
from omcore.host.linux.polling import events
from omcore.host.linux.ptrace import SeizeError
from omcore.shim.protocol import SavePartCall

IDLE = "it waits for a semaphore, as a worker does that has no task"


class InCall(ValueError):
    """The worker was stopped at a moment at which it cannot leave."""


class SharedWithJob:
    """The pipes, semaphores, files and sockets that a departing worker shares with its job.

    The shim holds a descriptor of each until it passes them to the deputy.  `keeper`: a socket to the process that
    hands out the job's shared memory; -1 if the worker shares none.  The methods raise OSError or ValueError.
    """

    def __init__(self, semaphore_files: dict[nameless.Key, int], keeper: int) -> None:
        self._semaphore_files, self.keeper = semaphore_files, keeper
        self._numbers: dict[Hashable, int] = {}
        self._kept: list[int] = []
        self._files: list[OpenFile] = []
        self._given: list[int] = []  # to the original, until it is replaced

    def descriptors(self) -> list[int]:
        """Return the descriptors of the semaphore files, and the socket for shared memory (-1 if none)."""
        return [*self._semaphore_files.values(), self.keeper]

    def save(self, directory: int, pids: list[int], call: SavePartCall, group: int | None) -> None:
        """Redirect shared files to the FUSE server in a new worker's images, and add that server's initial state.

        `group`: its process group; None if its calls are not to be trapped.
        """
        carried, relayed, trapped = call.names, call.relayed, group is not None
        in_turns, locked = call.in_turns, kept_files.locked(pids) if trapped else set()
        kept: list[FileUse] = []
        redirected = pod_processes.redirected(os.getpid())
        memory = self._memory(pids)
        for _, text in holdings.obstacles(pids, away=False):
            raise ValueError(f"it {text}")
        if any(map(semaphores.is_in_call, pids)):
            raise InCall(IDLE)
        private = _private_pipes(pids) | {f"pipe:[{name}]" for name in carried}

        def of_descriptor(pid: int, fd: int, link: str, file: int) -> int | None:
            pipe = link.startswith("pipe:[") and link not in private
            terminal = trapped and not call.tty and link.startswith(("/dev/pts/", "/dev/tty"))
            stays = pipe or terminal or link in in_turns or link in locked
            if not (stays or holdings.is_forwarded(link)) or link[1:] in carried:
                return None
            if file not in self._numbers:
                self._keep_file(file, pod_processes.borrow(pid, fd))
                kept.append(FileUse(self._numbers[file], os.fsencode(link), link in in_turns, link in locked))
            return self._numbers[file]

        far = {str(pid): rows for pid in pids if (rows := self._semaphores(pid))}
        directories = images.redirect(directory, pids, of_descriptor, self._of_mapping, carried, in_turns)
        if locked:
            kept_files.drop_locks(directory, locked)
        for inode, place in sockets.find(pids, relayed).items():
            self._keep(("socket", inode), pod_processes.borrow(*place))
        ends = [LeavingSocket(inode, self._numbers.get(("socket", inode), -1)) for inode in relayed]
        outputs = [fd for fd, name in enumerate(carried) if isinstance(name, str) or f"pipe:[{name}]" in redirected]
        outputs += [one.kept for one in kept if one.in_turns or os.fsdecode(one.path) in redirected]
        state = WorkerState(
            files=self._files,
            kept=kept,
            directories=directories,
            semaphores=far,
            code=call.wrappers,
            memory=memory,
            sockets=sockets.disconnect(directory, pids, ends),
            trapped=None if group is None else Trapped(group, outputs, bool(locked)),
        )
        images.add_state(directory, state)

    def _memory(self, pids: list[int]) -> SharedMemory | None:
        if self.keeper < 0:
            return None
        if regions.unpaged(pids, [pid for pid in pod_processes.pids() if pid != os.getpid()]):
            raise InCall("it has just begun to share more memory")
        self._keep("keeper", os.dup(self.keeper))
        sizes = [(number, os.stat(path).st_size) for (path, _), number in regions.paged(pids).items()]
        return SharedMemory(self._numbers["keeper"], sizes)

    def _keep(self, key: Hashable, fd: int) -> None:
        if fd < 0 or len(self._kept) >= holdings.MOST_KEPT:
            if fd >= 0:
                os.close(fd)
            raise ValueError(f"it shares more than {holdings.MOST_KEPT} pipes, semaphores and files with its job")
        self._numbers[key] = holdings.FIRST_KEPT + len(self._kept)
        self._kept.append(fd)

    def _keep_file(self, key: Hashable, fd: int) -> None:
        self._keep(key, fd)
        about = fuse_nodes.about(os.fstat(fd))
        if stat.S_ISCHR(about.mode):  # the server treats a terminal as it does a pipe
            about = about._replace(mode=stat.S_IFIFO | 0o600)
        self._files.append(OpenFile(self._numbers[key], fcntl.fcntl(fd, fcntl.F_GETFL), about))

    def _semaphores(self, pid: int) -> list[FarSemaphore]:
        rows = []
        for one in filter(holdings.is_semaphore, procfs.maps(pid)):
            if (key := nameless.key(one)) not in self._semaphore_files:
                raise InCall("it has just opened a semaphore")
            if key not in self._numbers:
                self._keep(key, os.dup(self._semaphore_files[key]))
            rows.append(FarSemaphore(one.start, self._numbers[key]))
        return rows

    def _of_mapping(self, _: int, mapping: procfs.Mapping) -> int:
        if (key := nameless.key(mapping)) not in self._numbers:
            self._keep_file(key, os.open(mapping.path, os.O_RDONLY | os.O_CLOEXEC))
            if os.fstat(self._kept[-1]).st_ino != mapping.inode:
                raise InCall(f"{mapping.path} has just been replaced")
        return self._numbers[key]

    def give(self, root: int) -> str:
        """Pass the shared descriptors to the stopped process `root`, which is about to execve() the deputy.

        Returns their numbers in that process, separated by commas.
        """
        passer = DescriptorPasser()
        try:
            with AgentSession(root) as agent:
                for fd in agent.take(passer, self._kept):
                    self._given.append(agent.call("fcntl", fd, fcntl.F_DUPFD, 3))
        finally:
            passer.close()
        return ",".join(map(str, self._given))

    def take_back(self, root: int) -> None:
        """Close the shared descriptors, both ours and those that `give` passed to the original."""
        self.close()
        given, self._given = self._given, []
        try:
            if given:
                with AgentSession(root) as agent:
                    for fd in given:
                        agent.call("close", fd)
        except SeizeError, OSError:
            return  # it was killed

    def close(self) -> None:
        """Close our shared descriptors, which would keep the job from seeing EOF on a pipe."""
        while self._kept:
            os.close(self._kept.pop())
        self._numbers, self._files = {}, []


def _private_pipes(pids: list[int]) -> set[str]:
    """Return the pipes whose open ends all belong to this process tree alone."""
    ends: dict[str, set[int]] = {}
    for pid, fd, link in procfs.descriptors(pids):
        if link.startswith("pipe:["):
            ends.setdefault(link, set()).add(int(procfs.fdinfo(pid, fd)["flags"], 8) & os.O_ACCMODE)
            if fd > 2 and _is_hung_up(pid, fd):
                ends[link] |= {os.O_RDONLY, os.O_WRONLY}
    others = {link for _, _, link in procfs.descriptors(set(pod_processes.pids()) - {*pids, os.getpid()})}
    return {link for link, modes in ends.items() if len(modes) > 1} - others


def _is_hung_up(pid: int, fd: int) -> bool:
    with open(pod_processes.borrow(pid, fd), "rb", buffering=0) as end:
        return bool(events(end.fileno()))
