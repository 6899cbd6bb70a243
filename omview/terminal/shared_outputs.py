"""Offers a job at home the very descriptors of outputs whose position other programs share, as in `{ a; b; } >log`.

See `omcore/shim/inherited/shared_outputs.py` for the job's side.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import secrets
import socket
import struct

from omcore.types import replace
from omcore.types.redirections import Redirections

_PEER = struct.Struct("iII")  # PID, user and group


def with_shared_outputs(wanted: Redirections) -> Redirections:
    """Offer the outputs that have a name, and that the job's node is not to open itself."""
    by_name = {one.number for one in wanted.named}
    outputs = (one for one in wanted.files if one.number and one.number not in by_name)
    numbers = tuple(one.number for one in outputs if one.path and os.fstat(one.number).st_nlink)
    if not numbers:
        return wanted
    return replace(wanted, shared=numbers, shared_at=f"\0omview-outputs-{secrets.token_hex(8)}".encode())


class OutputOffer:
    """Listens until a pod of this user has taken the descriptors."""

    def __init__(self, wanted: Redirections) -> None:
        self._numbers = wanted.shared
        self.taken: tuple[int, ...] = ()
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        self._listener.bind(wanted.shared_at)
        self._listener.listen()
        asyncio.get_running_loop().add_reader(self._listener, self._answer)

    def _answer(self) -> None:
        with contextlib.suppress(OSError), self._listener.accept()[0] as pod:
            _, user, _ = _PEER.unpack(pod.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER.size))
            if user == os.geteuid():
                socket.send_fds(pod, [b"f"], self._numbers)
                self.taken = self._numbers
                self.close()

    def close(self) -> None:
        """Stop listening."""
        if self._listener.fileno() >= 0:
            asyncio.get_running_loop().remove_reader(self._listener)
            self._listener.close()
