"""The least that a hop of `--net home` can cost: bytes from the cache, in full batches, with no frames and no loop.

`bare_line.py take|give HOST` are the ends of an encrypted TCP connection; `bare_line.py pair` is both ends of a plain
socket pair, like the one to passt.  Each prints its CPU seconds for one GB.
"""

from __future__ import annotations

import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from omcore.pods.home_network.requirements import BUFFER_BYTES
from omcore.transfer.frames import CHUNK, DATA, Frames, TransferConnection

PORT, CHUNKS, STALL_S = 7003, 10**9 // CHUNK, 60.0
BLOCK = b"x" * CHUNK


def _link(connection: socket.socket) -> TransferConnection:
    return TransferConnection(connection, Frames(bytes(32), b"", 0), Frames(bytes(32), b"", 0), STALL_S)


def take(host: str) -> None:
    """Receive and decrypt."""
    with socket.create_server((host, PORT)) as listener:
        print("up", flush=True)
        link = _link(listener.accept()[0])
    for _ in range(CHUNKS):
        link.receive(DATA)


def give(host: str) -> None:
    """Encrypt and send."""
    link = _link(socket.create_connection((host, PORT)))
    for _ in range(CHUNKS):
        link.send(DATA, BLOCK)


def pair() -> None:
    """Send in one thread, and receive in another."""
    (ours, theirs), room = socket.socketpair(), bytearray(CHUNK)
    theirs.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, BUFFER_BYTES)
    with ThreadPoolExecutor(1) as pool:
        pool.submit(lambda: sum(ours.recv_into(room, 0, socket.MSG_WAITALL) for _ in range(CHUNKS)))
        for _ in range(CHUNKS):
            theirs.sendall(BLOCK)


if __name__ == "__main__":
    began = time.process_time()
    globals()[sys.argv[1]](*sys.argv[2:])
    print(time.process_time() - began)
