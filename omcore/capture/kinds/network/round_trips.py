"""Round-trip times for the restored connections of a job whose network lives at home.

CRIU saves none, and without one the kernel waits 3 s before it repeats a segment that passt has dropped.  The kernel
does remember the times of closed connections, by address.  So before the restore the pod connects to itself once under
the address of each peer.  No packet leaves the pod for that.
"""

from __future__ import annotations

import _socket  # `socket` would load much more into every pod
import os
from collections.abc import Iterable

from omcore.capture.kinds.network.tcp import Connection
from omcore.host.linux import syscalls
from omcore.host.linux.net import tap

_MOST = 64  # the job is frozen meanwhile


def peers(connections: Iterable[Connection]) -> list[str]:
    """Return the addresses at the other ends of these connections."""
    return sorted({one.ends[1][0] for one in connections if one.ends})[:_MOST]


def teach(addresses: list[str]) -> None:
    """Give the kernel of this empty pod a short round-trip time for each address.  Raises OSError."""
    for family, own in ((_socket.AF_INET, tap.JOB4), (_socket.AF_INET6, tap.JOB6)):
        chosen = [address for address in addresses[:_MOST] if (":" in address) == (family == _socket.AF_INET6)]
        if not chosen:
            continue
        tap.turn_inward(family, True)
        try:
            for address in chosen:
                _connect_once(family, _socket.inet_ntop(family, own), address)
        finally:
            tap.turn_inward(family, False)


def _connect_once(family: int, own: str, peer: str) -> None:
    listener, caller = _socket.socket(family), _socket.socket(family)
    try:
        _socket.inet_pton(family, peer)  # another node wrote it, and a name would be looked up
        listener.setblocking(False)
        listener.listen()
        caller.settimeout(0.05)
        caller.bind((own.encode(), 0))  # text would load a codec
        caller.connect((peer.encode(), listener.getsockname()[1]))
        os.close(syscalls.accept(listener.fileno()))
    except OSError:
        return  # those connections work all the same
    finally:
        caller.close()
        listener.close()
