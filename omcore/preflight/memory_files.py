"""Finds out whether an ordinary user's job has more memory files than CRIU can restore.

During a restore CRIU keeps each of them as a message in one socket, and only root may exceed net.core.wmem_max.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import socket
import struct
import termios

from omcore.capture.kinds.memory import nameless
from omcore.host.linux import procfs
from omcore.preflight.inventory import named
from omcore.preflight.job_facts import Findings

_FOR_CRIU_ITSELF = 16
"""Messages that are left for the job's standard streams, terminals and namespaces."""


def most() -> int:
    """Return how many memory files an ordinary user can restore on this machine."""
    sender, receiver = socket.socketpair(type=socket.SOCK_DGRAM)
    with sender, receiver:
        sender.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 2**30 - 1)
        sender.send(b"x")
        each: int = struct.unpack("i", fcntl.ioctl(sender, termios.TIOCOUTQ, bytes(4)))[0]
        return sender.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) // each - _FOR_CRIU_ITSELF


def note_excess(found: Findings, pids: list[int]) -> None:
    """Add a finding if the job has too many."""
    if found.rootless and found.nameless and len(found.nameless) > (limit := most()) and (has := _count(pids)) > limit:
        found.hold("memory_files", named(found), f"{has} memory files or shared mappings; only {limit} can be restored")


def _count(pids: list[int]) -> int:
    """Count the memfds, and the mapped files that become one because they have neither a name nor a descriptor."""
    mappings, inodes = {}, set[int]()
    for pid in pids:
        with contextlib.suppress(OSError):  # it has ended, or closed a descriptor
            mappings[pid] = procfs.maps(pid)
            links = (f"/proc/{pid}/fd/{fd}" for fd in os.listdir(f"/proc/{pid}/fd"))
            inodes.update(os.stat(link).st_ino for link in links if os.readlink(link).startswith(nameless.MEMFD))
    files = nameless.find(mappings).values()
    return len(inodes) + sum(not (one.name or one.handle) for one in files)
