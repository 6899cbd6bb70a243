"""Carries SO_REUSEADDR and SO_REUSEPORT of TCP connections and unix sockets.

CRIU sets both in order to bind a restored connection, and the kernel's repair mode clears the first, also in the
original.  A server whose old connections lack them cannot listen on its port again while those last.
"""

from __future__ import annotations

import _socket  # `socket` would load much more into every pod

from omcore.capture.open_files import borrow_each, borrow_rows
from omcore.capture.stored import FileRow, RelayEntry, Unsigned
from omcore.host.linux import procfs, syscalls

_OPTIONS = (_socket.SO_REUSEADDR, _socket.SO_REUSEPORT)
_TCP = _socket.IPPROTO_TCP


class Reuse(FileRow):
    """The two options of a socket."""

    address: Unsigned
    port: Unsigned


ENTRY = RelayEntry("reuse", list[Reuse])


def look(pids: list[int]) -> list[Reuse]:
    """Return SO_REUSEADDR and SO_REUSEPORT of the TCP and unix sockets of these stopped processes."""
    sockets = {link: (pid, fd) for pid, fd, link in procfs.descriptors(pids) if link.startswith("socket:")}
    rows = []
    for (pid, fd), ours in borrow_each(sockets.values()):
        domain, protocol = (_get(ours, option) for option in (_socket.SO_DOMAIN, _socket.SO_PROTOCOL))
        if domain == _socket.AF_UNIX or (domain in (_socket.AF_INET, _socket.AF_INET6) and protocol == _TCP):
            rows.append(Reuse(pid, fd, *(_get(ours, option) for option in _OPTIONS)))
    return rows


def give(rows: list[Reuse]) -> None:
    """Restore SO_REUSEADDR and SO_REUSEPORT once the sockets have left repair mode; raises OSError."""
    for row, ours in borrow_rows(rows):
        for option, value in zip(_OPTIONS, (row.address, row.port), strict=True):
            if _get(ours, option) != value:
                syscalls.set_option(ours, _socket.SOL_SOCKET, option, int(value != 0))


def _get(fd: int, option: int) -> int:
    return syscalls.get_option(fd, _socket.SOL_SOCKET, option)
