"""Keeps a pod for the daemons of a job that has ended, such as ssh-agent.  They would die with its first process.

The engine treats the job as over.  It does not kill such a pod, but disconnects and deletes the pod's lock file.
"""

from __future__ import annotations

import contextlib
import os

from omcore.capture import pod_processes
from omcore.host.linux import procfs
from omcore.protocol.frames import MAX_DATA
from omcore.shim.inherited.channels import Output

TYPE_CHECKING = False
if TYPE_CHECKING:
    from omcore.shim.stdio import Relay

_MOST_BYTES = 1 << 30
_MOST_IN_A_PIPE = 1 << 20


class Daemons:
    """Those of one pod.  `lock` is the descriptor of its lock file, or -1."""

    def __init__(self, lock: int = -1) -> None:
        self._lock = lock
        self.outputs: set[int] = set()  # what they still write to; closing these would kill them

    def take_outputs(self, relay: Relay) -> None:
        """End the job's output with what it has written so far."""
        for stream in relay.streams.values():
            if stream.fd >= 0:
                self.outputs.add(os.dup(stream.fd))
                until = stream.made + stream.unread()
                while stream.read(_MOST_BYTES) and stream.made < until:
                    pass
                stream.close()
        for channel in relay.channels.all():
            if isinstance(channel, Output) and channel.fd >= 0:
                self.outputs.add(os.dup(channel.fd))
                until = len(channel.kept) + _MOST_IN_A_PIPE
                while channel.serve() and len(channel.kept) < until:
                    pass
                channel.close()

    def discard(self, fd: int) -> None:
        """Read and drop what a daemon has written to one of `outputs`."""
        try:
            if os.read(fd, MAX_DATA):
                return
        except BlockingIOError:
            return
        except OSError:  # EIO: the last slave end of the pty is closed
            pass
        self.outputs.remove(fd)
        os.close(fd)

    def are_over(self) -> bool:
        """Return whether the engine has let go of the pod, and its last process has ended."""
        return not os.fstat(self._lock).st_nlink and not pod_processes.pids()


def writes_at_home(pid: int) -> bool:
    """Return whether a guest's process has a file of its home open for writing.  That ends with the job."""
    if not (served := {str(mount.id) for mount in procfs.mounts() if mount.kind == "fuse"}):
        return False
    for _, fd, link in procfs.descriptors([pid]):
        with contextlib.suppress(OSError):  # by fdinfo, because stat() would wait for a home that is away
            about = procfs.fdinfo(pid, fd) if link.startswith("/") else {}
            if about.get("mnt_id", "").strip() in served and int(about["flags"], 8) & os.O_ACCMODE:
                return True
    return False


def writes_a_file(pid: int) -> bool:
    """Return whether a worker's process has a file open for writing.  All that its deputy keeps counts as one."""
    for _, fd, link in procfs.descriptors([pid]):
        with contextlib.suppress(OSError):
            is_file = link.startswith("/") and (link.startswith("/dev/shm/") or not link.startswith("/dev/"))
            if is_file and int(procfs.fdinfo(pid, fd)["flags"], 8) & os.O_ACCMODE:
                return True
    return False
