"""Tells the daemons of a job, such as ssh-agent, from its workers, and keeps the pod for them when the job has ended.

A session of its own does not make a daemon: `setsid` also detaches workers.  A process belongs to its job while the
job's end would cost it something.  That is so while it has the job's output.  A guest also loses its home's files and
the way home for its /tmp, so there only an idle server is a daemon.

The engine treats the job as over.  It does not kill such a pod, but disconnects and deletes the pod's lock file.
"""

from __future__ import annotations

import _socket
import contextlib
import os
import time

from omcore.capture import pod_processes
from omcore.capture.open_files import Duplicate
from omcore.capture.temp_files.home_search import PLACES, place_of
from omcore.host.linux import procfs, syscalls
from omcore.shim.inherited.channels import OutputChannel
from omcore.shim.stdio import Relay

_MOST_BYTES = 1 << 30
_MOST_IN_A_PIPE = 1 << 20
_IDLE_S = 0.2
_VIEW, _PRIVATE = "omview-home", "omview-scratch"  # the sources of a guest's mounts; /dev/shm is always among them


class Daemons:
    """Those of one pod.  `lock` is the descriptor of its lock file, or -1."""

    def __init__(self, lock: int = -1) -> None:
        self._lock = lock

    def are_over(self) -> bool:
        """Return whether the engine has let go of the pod, and its last process has ended."""
        return not os.fstat(self._lock).st_nlink and not pod_processes.pids()


class Detached:
    """Judges the processes that have a session of their own.  Ask again and again: it takes two looks to see a rest."""

    def __init__(self) -> None:
        self._computed: dict[int, tuple[int, float]] = {}  # by PID: its CPU time, and since when it has had that

    def at_work(self, found: list[pod_processes.Task], relay: Relay | None, is_worker: bool) -> set[int]:
        """Return the PIDs of those that are no daemons.  `is_worker`: the pod is that of a part with a deputy."""
        now, session = time.monotonic(), os.getsid(0)
        detached = [one for one in found if one.sid != session and not one.ended]
        before, self._computed = self._computed, {}
        for one in detached:
            busy, since = before.get(one.pid, (-1, now))
            self._computed[one.pid] = one.busy, since if busy == one.busy else now
        if not detached:
            return set()
        outputs, mounts = _outputs(relay) if relay else set(), procfs.mounts()
        is_away = is_worker or any(mount.source in (_VIEW, _PRIVATE) for mount in mounts)
        served = {str(mount.id) for mount in mounts if mount.source == _VIEW}

        def works(pid: int) -> bool:
            links = {fd: link for _, fd, link in procfs.descriptors([pid])}
            if not outputs.isdisjoint(links.values()):
                return True
            if not is_away:
                return False
            is_idle = now - self._computed[pid][1] >= _IDLE_S
            return not (is_idle and _serves(pid, links)) or _writes(pid, links, None if is_worker else served)

        return {one.pid for one in detached if works(one.pid)}


def end_outputs(relay: Relay) -> None:
    """End the job's output with what it has written so far.  A daemon that has hidden one gets an error for more."""
    for stream in relay.streams.values():
        if stream.fd >= 0:
            until = stream.made + stream.unread()
            while stream.read(_MOST_BYTES) and stream.made < until:
                pass
            stream.close()
    for channel in relay.channels.all():
        if isinstance(channel, OutputChannel) and channel.fd >= 0:
            until = len(channel.kept) + _MOST_IN_A_PIPE
            while channel.serve() and len(channel.kept) < until:
                pass
            channel.close()


def _outputs(relay: Relay) -> set[str]:
    """Return what /proc shows for the descriptors through which a process writes to the job's caller."""
    pipes = [*relay.inodes[1:], *(one.inode for one in relay.channels.all() if isinstance(one, OutputChannel))]
    return {*(f"pipe:[{inode}]" for inode in pipes), *([relay.pty.path] if relay.pty else [])}


def _serves(pid: int, links: dict[int, str]) -> bool:
    """Return whether a process listens on a socket, or hides its descriptors as the agents for keys do."""
    for fd in (fd for fd, link in links.items() if link.startswith("socket:")):
        with contextlib.suppress(OSError), Duplicate(pid, fd) as copy:
            if copy >= 0 and syscalls.get_option(copy, _socket.SOL_SOCKET, _socket.SO_ACCEPTCONN):
                return True
    try:
        os.listdir(f"/proc/{pid}/fd")
    except OSError as error:
        return isinstance(error, PermissionError)
    return False


def _writes(pid: int, links: dict[int, str], served: set[str] | None) -> bool:
    """Return whether a process has a file open for writing that is temporary, or on one of the `served` mounts.

    None stands for all mounts.
    """
    for fd, link in links.items():
        is_temporary = place_of(link) in PLACES
        if not link.startswith("/") or (link.startswith("/dev/") and not is_temporary):
            continue
        with contextlib.suppress(OSError):  # by fdinfo, because stat() would wait for a home that is away
            about = procfs.fdinfo(pid, fd)
            is_lost = served is None or is_temporary or about.get("mnt_id", "").strip() in served
            if is_lost and int(about["flags"], 8) & os.O_ACCMODE:
                return True
    return False
