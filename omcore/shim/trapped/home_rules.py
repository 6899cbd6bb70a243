"""Decides whether a trapped call of a job on another node works only at its home.

Such a call meets another program in a way that one kernel alone can arrange: through a socket, a lock on a directory,
a watch, or a shared mapping.  The view notices some more: see `noticed_calls.py`.
"""

from __future__ import annotations

import _socket
import errno
import fcntl
import os
import stat
import struct
from collections.abc import Callable

from omcore.capture import pod_processes
from omcore.capture.nfs import network_mounts
from omcore.forwarding.call_connection import HERE
from omcore.host.linux import file_calls, procfs, seccomp
from omcore.protocol.home_needs import LONGEST_SUBJECT, HomeNeed, Kind
from omcore.shim.home_root import HomeRoot
from omcore.shim.trapped import table
from omcore.shim.trapped.caller import Caller
from omcore.shim.trapped.own_listeners import OwnListeners
from omcore.shim.view_calls import MOUNT_NAME

_DNS, _IN_DONT_FOLLOW = 53, 0x02000000
_MOST_CREATED = 10_000
_PROTOCOLS: dict[int, Kind] = {_socket.SOCK_STREAM: "tcp", _socket.SOCK_DGRAM: "udp"}
_THIS_HOST = ("::1", "::", "0.0.0.0")
_JUDGED = table.FOR_HOME | table.CREATING


class HomeRules:
    """Judges the calls of `table.FOR_HOME`.  With `own_net`, the job's localhost is the same on every node."""

    def __init__(self, home: HomeRoot, own_net: bool) -> None:
        self._home, self._own_net = home, own_net
        self._mounts = network_mounts.CurrentMounts()
        self._listeners = OwnListeners()
        self._created: dict[str, None] = {}  # on network file systems; the view knows those on its own mounts
        self.leaves_alone: Callable[[str], bool] | None = None  # paths that the shim must not walk into

    def rows(self) -> dict[str, seccomp.Condition]:
        """Return the calls to trap on this node."""
        return table.FOR_HOME | (table.CREATING if self._mounts.now().expected else {})

    def need(self, caller: Caller) -> HomeNeed | None:
        """Return what a call needs of home, if anything.  It may have been trapped for another purpose."""
        if not seccomp.holds(_JUDGED.get(caller.name, []), caller.arguments):
            return None
        try:
            match caller.name:
                case "connect" | "sendto":
                    return self._of_address(caller)
                case "flock":
                    return self._of_lock(caller)
                case "inotify_add_watch":
                    return self._of_watch(caller)
                case "mmap":
                    return self._of_mapping(caller)
                case "open" | "openat":
                    self._note_creation(caller)
        except OSError, ValueError, struct.error:
            return None  # the kernel refuses such arguments too, and names the error
        return None

    def need_of_keys(self) -> HomeNeed:
        """Return the need of a call that the view has stopped in front of the user's keys; raises OSError."""
        return _need("keys", self._home.wanted_keys())

    def _of_address(self, caller: Caller) -> HomeNeed | None:
        address = caller.socket_address()
        family = int.from_bytes(address[:2], "little")
        if family == _socket.AF_UNIX and address[2:3] != b"\0":
            return self._of_socket_file(caller, os.fsdecode(address[2:].partition(b"\0")[0]))
        if self._own_net:
            return None
        need = HomeNeed("abstract", address[3:]) if family == _socket.AF_UNIX else _of_port(caller, family, address)
        return None if need is None or self._listeners.has(need) else need

    def _of_socket_file(self, caller: Caller, name: str) -> HomeNeed | None:
        if not (path := self._resolved(caller, name)):
            return None
        file = os.open(path, os.O_PATH | os.O_CLOEXEC)
        try:
            status = file_calls.status(file, cached=True)
            is_foreign = stat.S_ISSOCK(status.mode) and self._is_homes(status) and not _is_bound_here(file)
        finally:
            os.close(file)
        return _need("socket", path) if is_foreign else None

    def _of_lock(self, caller: Caller) -> HomeNeed | None:
        if caller.signed(1) & fcntl.LOCK_UN or not (path := self._open_path(caller, 0)):
            return None
        if f"{path}/".startswith("/dev/shm/") and not path.endswith(procfs.DELETED):  # whoever locks expects others
            return _need("memory lock", path)
        status = _status_of_open(caller, 0)
        return _need("lock", path) if stat.S_ISDIR(status.mode) and self._is_homes(status) else None

    def _of_watch(self, caller: Caller) -> HomeNeed | None:
        if not (path := self._resolved(caller, caller.text(1), follows=not caller.arguments[2] & _IN_DONT_FOLLOW)):
            return None
        return _need("watch", path) if self._is_homes(file_calls.status(-1, os.fsencode(path), cached=True)) else None

    def _of_mapping(self, caller: Caller) -> HomeNeed | None:
        """SQLite knows its database's device by now, and could not move.  Its locks keep other machines out instead."""
        path = self._open_path(caller, 4)
        if not path or path.endswith((procfs.DELETED, "-shm")):
            return None
        status = _status_of_open(caller, 4)
        if not (stat.S_ISREG(status.mode) and self._is_homes(status)) or self._is_own(caller, path, status):
            return None
        return _need("mapping", path)

    def _is_own(self, caller: Caller, path: str, status: file_calls.Statx) -> bool:
        """Return whether the job has created a file and not locked it.  Whoever locks a file expects other users."""
        mount = self._mount_of(status)
        if mount and mount.source == MOUNT_NAME:
            return self._home.is_own_file(mount.device, status.identity[1])
        locks = [value for name, value in procfs.fdinfo_rows(caller.thread, caller.signed(4)) if name == "lock"]
        return path in self._created and all("FLOCK" in lock for lock in locks)

    def _note_creation(self, caller: Caller) -> None:
        is_relative = caller.name == "openat"
        directory = caller.file(0) if is_relative and caller.signed(0) != HERE else ""
        path = caller.resolved(caller.text(int(is_relative)), directory, stops=self.leaves_alone)
        if self._mounts.now().kind_at(path) and not os.path.lexists(path):
            self._created[path] = None
            if len(self._created) > _MOST_CREATED:
                del self._created[next(iter(self._created))]

    def _resolved(self, caller: Caller, name: str, follows: bool = True) -> str:
        path = caller.resolved(name, follows=follows, stops=self.leaves_alone) if name else ""
        return "" if self.leaves_alone and self.leaves_alone(path) else path

    def _open_path(self, caller: Caller, argument: int) -> str:
        path = caller.file(argument)
        return "" if not path.startswith("/") or (self.leaves_alone and self.leaves_alone(path)) else path

    def _mount_of(self, status: file_calls.Statx) -> procfs.Mount | None:
        return procfs.mount_of(status.device, self._mounts.table())

    def _is_homes(self, status: file_calls.Statx) -> bool:
        """Return whether programs at home reach a file through another kernel."""
        mount = self._mount_of(status)
        return mount is not None and (
            mount.source == MOUNT_NAME or bool(network_mounts.kind_of(status.device, [mount]))
        )


def _need(kind: Kind, path: str) -> HomeNeed:
    return HomeNeed(kind, os.fsencode(path)[-LONGEST_SUBJECT:])


def _status_of_open(caller: Caller, argument: int) -> file_calls.Statx:
    """Describe the descriptor in an argument, without a request to its file server."""
    file = os.open(f"/proc/{caller.thread}/fd/{caller.signed(argument)}", os.O_PATH | os.O_CLOEXEC)
    try:
        return file_calls.status(file, cached=True)
    finally:
        os.close(file)


def _of_port(caller: Caller, family: int, address: bytes) -> HomeNeed | None:
    if family not in table.HOST_IN_ADDRESS or (port := int.from_bytes(address[2:4], "big")) in (0, _DNS):
        return None
    host = _socket.inet_ntop(family, address[table.HOST_IN_ADDRESS[family]]).removeprefix("::ffff:")
    if not (host.startswith("127.") or host in _THIS_HOST):
        return None
    types = [sock.type for _, _, sock in pod_processes.borrow_sockets([(caller.pid, caller.signed(0))])]
    return HomeNeed(_PROTOCOLS[types[0]], b"%d" % port) if types and types[0] in _PROTOCOLS else None


def _is_bound_here(file: int) -> bool:
    """A datagram socket's connect() disturbs no server, and is refused only if this kernel has nobody at the file."""
    probe = _socket.socket(_socket.AF_UNIX, _socket.SOCK_DGRAM)
    try:
        return probe.connect_ex(f"/proc/self/fd/{file}") != errno.ECONNREFUSED
    finally:
        probe.close()
