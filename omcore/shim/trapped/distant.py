"""Decides whether a trapped call needs the kernel of the worker's job.

It does if it reaches a socket on this machine or opens one to others, or if it uses a file on a network file system in
a way that works only among the processes of one client.  So it does if it makes namespaces.
Paths in the live /tmp are left to `forwarding/recall.py`.
"""

from __future__ import annotations

import _socket
import os
import stat
import struct
from collections.abc import Callable

from omcore.capture import pod_processes
from omcore.capture.compare import databases
from omcore.capture.nfs.network_mounts import CurrentMounts
from omcore.forwarding.call_connection import HERE
from omcore.forwarding.holdings import is_forwarded, is_in_view
from omcore.host.linux import procfs
from omcore.host.linux.removable import is_on_disks
from omcore.shim.trapped.caller import TrappedThread
from omcore.shim.trapped.table import HOST_IN_ADDRESS, NEW_NAMESPACES

_DNS = 53
_MAY_SHARE = os.O_APPEND | os.O_RDWR
_SERVICES = ("/run/", "/dev/", "/var/lib/", "/var/spool/")  # each node has its own, as for a job that moves whole


class Distant:
    """Judges the calls of `table.RETURNS`, and those that the table does not know."""

    def __init__(self) -> None:
        self._mounts = CurrentMounts()

    def need(self, caller: TrappedThread) -> str:
        """Return the file or port for which the worker must return before this call, or ""."""
        if not caller.name:
            return f"system call {caller.number}"
        try:
            if caller.name in ("connect", "bind", "listen", "sendto", "sendmmsg"):
                return _of_socket(caller)
            if caller.name in ("unshare", "setns", "clone", "clone3"):
                return _of_namespaces(caller)
            return self._of_file(caller)
        except OSError, ValueError, struct.error:
            return f"a call of {caller.name}() whose arguments cannot be read"

    def on_network(self, path: str) -> str:
        """Return a path without symbolic links if it is on a network file system, or else ""."""
        return path if path.startswith("/") and self._mounts.now().kind_at(path) else ""

    def _of_file(self, caller: TrappedThread) -> str:
        name = caller.name
        if name in ("fcntl", "pwritev2"):
            return self.on_network(caller.file(0))
        if name == "mmap":
            return path if is_forwarded(path := caller.file(4)) else self.on_network(path)
        if name.startswith("unlink"):
            return _open_and_mappable(caller, os.path.basename(caller.text(int(name == "unlinkat"))))
        if name.startswith("open") and name != "openat2" and not caller.arguments[1 + (name != "open")] & _MAY_SHARE:
            return ""  # it was trapped for `network_paths.py`
        relative = name in ("openat", "openat2", "mknodat")
        at = int(relative or name == "inotify_add_watch")
        path = resolved(caller, caller.text(at), caller.file(0) if relative and caller.signed(0) != HERE else "")
        if not self.on_network(path):
            return ""
        if not name.startswith("open"):
            return path
        flags = caller.arguments[at + 1]
        if name == "openat2":
            (flags,) = struct.unpack("Q", caller.memory(flags, 8))
        return path if flags & os.O_APPEND or (flags & os.O_RDWR and _needs_one_kernel(path)) else ""


def _of_namespaces(caller: TrappedThread) -> str:
    flags = caller.arguments[0]
    if caller.name == "clone3":
        flags = int.from_bytes(caller.memory(flags, 8), "little") if flags else 0
    return "a container" if caller.name == "setns" or flags & NEW_NAMESPACES else ""


def _open_and_mappable(caller: TrappedThread, name: str) -> str:
    """Return a temporary file of this name that the caller may still map.  Once that is deleted, it cannot return."""
    for thread, fd, path in procfs.descriptors([caller.thread]):
        if path.endswith(f"/{name}") and is_forwarded(path) and int(procfs.fdinfo(thread, fd)["flags"], 8) & os.O_RDWR:
            return path
    return ""


def _needs_one_kernel(path: str) -> bool:
    """Return whether a file is a named pipe, or a database that SQLite will map only when it holds a lock."""
    try:
        mode = os.stat(path).st_mode
        return stat.S_ISFIFO(mode) or (stat.S_ISREG(mode) and databases.has_log(path))
    except OSError:
        return False


def _of_socket(caller: TrappedThread) -> str:
    if caller.name == "listen":
        sockets = pod_processes.borrow_sockets([(caller.pid, caller.signed(0))])
        return "a port" if [sock for _, _, sock in sockets if sock.family in HOST_IN_ADDRESS] else ""
    address = caller.socket_address()
    family, binds = int.from_bytes(address[:2], "little"), caller.name == "bind"
    if family == _socket.AF_UNIX:
        return _of_name(caller, os.fsdecode(address[2:]))
    if family not in HOST_IN_ADDRESS:
        return ""
    host, port = _socket.inet_ntop(family, address[HOST_IN_ADDRESS[family]]), int.from_bytes(address[2:4], "big")
    if binds and not port:  # libraries do that to find out whether IPv6 works; a server goes on to listen()
        sockets = pod_processes.borrow_sockets([(caller.pid, caller.signed(0))])
        return "a port" if [sock for _, _, sock in sockets if sock.type == _socket.SOCK_DGRAM] else ""
    return f"port {port} of {host}" if binds or (port not in (0, _DNS) and _is_own(family, host)) else ""


def _of_name(caller: TrappedThread, name: str) -> str:
    if name[:1] in ("", "\0"):
        return "the socket @" + name.strip("\0")
    path = resolved(caller, name.partition("\0")[0])
    return "" if is_in_view(path) or (path.startswith(_SERVICES) and not is_on_disks(path)) else path


def _is_own(family: int, host: str) -> bool:
    try:
        probe = _socket.socket(family, _socket.SOCK_DGRAM)
        try:
            probe.bind((host.encode(), 0))
        finally:
            probe.close()
    except OSError:
        return False
    return True


def resolved(
    caller: TrappedThread,
    path: str,
    directory: str = "",
    visit: Callable[[str], None] | None = None,
    last_links: list[str] | None = None,
) -> str:
    """Return a path as the caller means it, without symbolic links.

    `visit` is called before each step.  `last_links` gets the links at the path's end, which a call may not follow.
    The walk ends where it enters the live /tmp: there it could wait for a lock of a thread that waits for us.
    """
    return caller.resolved(path, directory, stops=is_in_view, visit=visit, last_links=last_links)
