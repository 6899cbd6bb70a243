"""Carries memory pages between the two pods of a lazy move, after the images and over the same stream.

A child process, which outlives the engine and the transfer worker, relays CRIU's requests and replies until both
directions are closed.  If the stream fails, it tells the pod by connecting again *before* the first connection closes.
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import threading
import time

from omcore.transfer.frames import CHUNK, CLOSE, PAGES, TransferConnection, TransferError
from omcore.transfer.rate import Rate

SOCKET = "pages.sock"
CLOSED_S = 3.0
"""Once the remote pod has closed, ours must close within this time, or it is waiting for pages that cannot come."""
SILENT_S = 60.0
"""A page stream that is idle for this long has lost its peer, because background fetching never pauses."""


def call_pod(directory: str, name: str = SOCKET) -> socket.socket | None:
    """Connect to the unix socket `name` in a pod's directory; return None if `directory` is ""."""
    if not directory:
        return None
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_CLOEXEC)
    place = os.open(directory, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        connection.connect(f"/proc/self/fd/{place}/{name}")  # its path may be longer than an address
    except OSError as error:
        raise TransferError(f"cannot connect to the pod for pages: {error.strerror}") from None
    finally:
        os.close(place)
    return connection


def carry_pages(link: TransferConnection, pod: socket.socket | None, directory: str, bytes_per_s: float = 0) -> None:
    """Start the child process that carries pages, if a pod wants them; it sends `bytes_per_s` at most, 0: no limit."""
    if pod is None or os.fork():
        return
    status = 1
    try:
        _detach({link.fileno(), pod.fileno()})
        link.patience(SILENT_S)
        out = threading.Thread(target=_from_pod, args=(link, pod, Rate(bytes_per_s, time.monotonic())), daemon=True)
        out.start()
        _to_pod(link, pod)
        out.join(CLOSED_S)
        if out.is_alive():
            raise TransferError("the other pod has closed, and ours waits for more")
        status = 0
    except TransferError, OSError:
        with contextlib.suppress(TransferError, OSError):
            if told := call_pod(directory):
                told.settimeout(SILENT_S)
                told.recv(1)  # the pod closes this once nothing waits for pages
    finally:
        os._exit(status)


def _detach(keep: set[int]) -> None:
    """Leave the worker: become an independent process that keeps only these descriptors."""
    os.setsid()
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    null = os.open("/dev/null", os.O_RDWR)
    for fd in {0, 1, 2} - keep:
        os.dup2(null, fd)
    for name in os.listdir("/proc/self/fd"):
        if int(name) > 2 and int(name) not in keep:
            with contextlib.suppress(OSError):  # the descriptor that listdir() used
                os.close(int(name))
    with contextlib.suppress(OSError), open("/proc/self/oom_score_adj", "w", encoding="utf-8") as file:
        file.write("0")


def _from_pod(link: TransferConnection, pod: socket.socket, rate: Rate) -> None:
    try:
        while data := pod.recv(CHUNK):
            if wait := rate.take(len(data), time.monotonic()):
                time.sleep(wait)
            link.send(PAGES, data)
        link.send(CLOSE)
    except TransferError, OSError:
        link.cut()  # makes the receiving loops on both nodes fail, and notify their pods


def _to_pod(link: TransferConnection, pod: socket.socket) -> None:
    while True:
        kind, plain = link.receive(PAGES, CLOSE)
        if kind == CLOSE:
            break
        pod.sendall(plain)
    with contextlib.suppress(OSError):
        pod.shutdown(socket.SHUT_WR)
