"""Gives a worker that has returned to its job the real files in place of those that it may want to map for writing."""

from __future__ import annotations

import fcntl
import os

from omcore.capture import pod_processes
from omcore.capture.kinds.memory.calls_inside import AgentSession
from omcore.capture.temp_files.home_search import SERVED
from omcore.capture.tracing.agent import DescriptorPasser
from omcore.forwarding import commands, fuse_nodes, holdings
from omcore.forwarding.worker_state import (
    MappableFile,
)
from omcore.host.linux import procfs

_KEPT_FLAGS = os.O_ACCMODE | os.O_APPEND | os.O_NONBLOCK | os.O_SYNC


def in_deputy(pid: int, fd: int) -> int:
    """Return the deputy's descriptor for one that a worker has of its server; raises OSError."""
    with open(pod_processes.borrow(pid, fd), "rb", buffering=0) as file:
        return fcntl.ioctl(file, commands.WHICH_HANDLE)


def give(mappable: list[MappableFile], pids: list[int]) -> None:
    """Replace descriptors of the stopped worker; raises OSError or SeizeError.

    A file that has lost its name is left.
    """
    holders: dict[int, list[tuple[int, int]]] = {}
    for pid, fd, link in procfs.descriptors(pids) if mappable else ():
        writes = int(procfs.fdinfo(pid, fd)["flags"], 8) & os.O_RDWR
        if writes and holdings.is_forwarded(link) and os.stat(f"/proc/{pid}/fd/{fd}").st_dev == os.stat(SERVED).st_dev:
            holders.setdefault(in_deputy(pid, fd), []).append((pid, fd))
    for one in mappable:
        if one.kept in holders and os.access(one.path, os.R_OK | os.W_OK):
            _replace(holders[one.kept], one.path, one.inode)


def _replace(holders: list[tuple[int, int]], path: bytes, inode: int) -> None:
    info = procfs.fdinfo(*holders[0])
    real, passer = os.open(path, int(info["flags"], 8) & _KEPT_FLAGS | os.O_CLOEXEC), DescriptorPasser()
    try:
        if fuse_nodes.inode_of(fuse_nodes.about(os.fstat(real))) != inode:
            return
        os.lseek(real, int(info["pos"]), os.SEEK_SET)
        for pid, fd in holders:
            with AgentSession(pid) as agent:
                agent.replace(agent.take(passer, [real])[0], fd, int(procfs.fdinfo(pid, fd)["flags"], 8))
    finally:
        passer.close()
        os.close(real)
