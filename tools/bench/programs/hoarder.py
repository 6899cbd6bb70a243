"""A job that sleeps with many of one thing: hoarder.py threads|mappings|sockets COUNT.  It prints READY."""

from __future__ import annotations

import _thread
import ctypes
import mmap
import resource
import signal
import socket
import sys


def main(kind: str, count: int) -> None:
    """Take them, and sleep for ever."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    libc, held = ctypes.CDLL(None), list[object]()
    if kind == "threads":
        _thread.stack_size(1 << 16)
        for _ in range(count - 1):
            _thread.start_new_thread(signal.pause, ())
    elif kind == "sockets":
        held += (socket.socketpair() for _ in range(count // 2))
    else:  # neighbours with different protections are not merged
        held.append(memory := mmap.mmap(-1, count * mmap.PAGESIZE, mmap.MAP_PRIVATE))
        start = ctypes.addressof(ctypes.c_char.from_buffer(memory))
        for page in range(0, count, 2):
            libc.mprotect(ctypes.c_void_p(start + page * mmap.PAGESIZE), mmap.PAGESIZE, mmap.PROT_READ)
    print("READY", flush=True)
    while True:
        signal.pause()


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
