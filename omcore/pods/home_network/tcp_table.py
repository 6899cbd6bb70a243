"""The TCP connections of a pod that belong to no process, and which CRIU therefore does not save."""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator, Sequence

from omcore.host.linux.net.tap import JOB4, JOB6
from omcore.pods.home_network.packets import Flow

_SYN_RECV, _FIN_WAIT1, _FIN_WAIT2, _LAST_ACK, _LISTEN, _CLOSING = b"03", b"04", b"05", b"09", b"0A", b"0B"
_MAPPED = bytes(10) + b"\xff\xff"


class TcpTable:
    """Reads descriptors of a pod's /proc/net/tcp and tcp6."""

    def __init__(self, tables: Sequence[int]) -> None:
        self._tables = tables

    def unaccepted(self) -> int:
        """Return a port with a connection that has not been accepted yet, or 0."""
        for local, _, state, queues, _ in self._rows():
            if state == _SYN_RECV or (state == _LISTEN and int(queues.partition(b":")[2], 16)):
                return _end(local)[1]
        return 0

    def closing(self, delivered: bool) -> list[Flow]:
        """Return the connections that the job has closed, and the kernel still serves.

        `delivered` adds those that only wait for the other end to close, too.
        """
        states = (_FIN_WAIT1, _LAST_ACK, _CLOSING, *((_FIN_WAIT2,) if delivered else ()))
        rows = (row for row in self._rows() if row[2] in states and row[4] == b"0")
        ends = ((_end(local), _end(remote)) for local, remote, *_ in rows)
        return [(port, *remote) for (address, port), remote in ends if address in (JOB4, JOB6)]

    def _rows(self) -> Iterator[list[bytes]]:
        """Yield local end, remote end, state, queues and inode of each socket."""
        for table in self._tables:
            os.lseek(table, 0, os.SEEK_SET)
            with open(table, "rb", buffering=0, closefd=False) as file:
                lines = file.readall().splitlines()[1:]
            yield from ([*words[1:5], words[9]] for words in map(bytes.split, lines))


def _end(word: bytes) -> tuple[bytes, int]:
    digits, _, port = word.partition(b":")
    address = b"".join(struct.pack("=I", int(digits[at : at + 8], 16)) for at in range(0, len(digits), 8))
    return address.removeprefix(_MAPPED), int(port, 16)
