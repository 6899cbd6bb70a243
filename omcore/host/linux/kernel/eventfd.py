"""Tells whether an eventfd is a semaphore, which /proc shows only from Linux 6.5 on."""

from __future__ import annotations

import os
import struct

FIELD = "eventfd-semaphore"
_COUNT = struct.Struct("Q")


def is_semaphore(fd: int, info: dict[str, str]) -> bool:
    """Return whether the eventfd with this fdinfo is a semaphore.  Its other users must be stopped.

    If `info` does not tell, this reads from it and puts the count back.  An edge-triggered epoll may then report it
    once more.
    """
    if FIELD in info:
        return info[FIELD] == "1"
    added = 2 if int(info["eventfd-count"], 16) < 2 else 0  # with less, both kinds read alike
    if added:
        os.write(fd, _COUNT.pack(added))
    (taken,) = _COUNT.unpack(os.read(fd, _COUNT.size))
    if taken > added:
        os.write(fd, _COUNT.pack(taken - added))
    elif taken < added:
        os.read(fd, _COUNT.size)
    return bool(taken == 1)
