"""Peeks at the unread messages of a unix socket, as CRIU does: who sent them, and which descriptors they bring."""

from __future__ import annotations

import _socket  # `socket` would load much more into every pod
import os
import struct

from omcore.capture.tracing import in_child
from omcore.host.linux import procfs, syscalls
from omcore.host.linux.kernel import eventfd
from omcore.host.linux.syscalls import PEEK_OFFSET

_PEEK = _socket.MSG_PEEK | _socket.MSG_DONTWAIT | _socket.MSG_CMSG_CLOEXEC
_AT_ONCE, _CONTROL_BYTES = 1 << 16, 2048
_DESCRIPTORS = (_socket.SCM_RIGHTS, 4)  # and SCM_PIDFD


class Unread:
    """The unread messages of a unix socket.  It must have no pending error, which a peek consumes; raises OSError.

    `size`: what FIONREAD says.  For datagrams that is only the first one.
    """

    def __init__(self, fd: int, size: int) -> None:
        self.size = 0
        self.senders: list[str] = []  # the addresses of datagrams, where they have one
        self.descriptors: list[list[tuple[str, str]]] = []  # the fdinfo of each
        sock = _socket.socket(fileno=fd)
        offset = sock.getsockopt(*PEEK_OFFSET)
        try:
            sock.setsockopt(*PEEK_OFFSET, 0)
            self._peek(sock, size)
        except BlockingIOError:
            return
        finally:
            sock.setsockopt(*PEEK_OFFSET, offset)
            sock.detach()

    def _peek(self, sock: _socket.socket, size: int) -> None:
        datagrams = sock.type == _socket.SOCK_DGRAM
        while datagrams or self.size < size:
            data, notes, _, sender = sock.recvmsg(max(size, _AT_ONCE), _CONTROL_BYTES, _PEEK)
            for ours in (
                fd for _, kind, note in notes if kind in _DESCRIPTORS for (fd,) in struct.iter_unpack("i", note)
            ):
                try:
                    self.descriptors.append(_describe(ours))
                finally:
                    os.close(ours)
            if not (data or datagrams):
                return
            self.size += len(data)
            if sender and datagrams:
                self.senders.append(ascii(os.fsdecode(sender)))


def _describe(fd: int) -> list[tuple[str, str]]:
    """Return the fdinfo of a descriptor that was passed, with the line that older kernels leave out for an eventfd."""
    try:
        rows = procfs.fdinfo_rows("self", fd)
    except PermissionError:  # before Linux 5.14, because the shim is undumpable
        rows = [(name, value) for name, value in in_child.run(lambda: _rows_when_dumpable(fd))]
    info = dict(rows)
    if "eventfd-count" in info and eventfd.FIELD not in info:
        rows.append((eventfd.FIELD, str(int(eventfd.is_semaphore(fd, info)))))
    return rows


def _rows_when_dumpable(fd: int) -> list[list[str]]:
    syscalls.set_dumpable()  # the job still cannot trace this process, whose capabilities it lacks
    return [list(row) for row in procfs.fdinfo_rows("self", fd)]
