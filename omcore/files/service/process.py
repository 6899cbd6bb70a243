"""What a server and a view share as processes: the task that starts them, and the socket for their engine."""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import socket
import threading
from collections.abc import Callable
from pathlib import Path

import msgspec

from omcore.host.linux import syscalls
from omcore.shim import view_calls
from omcore.types import Account

SOCKET, LOG = "calls.sock", "log"


class ServerTask(msgspec.Struct, frozen=True, tag=True):
    """The parameters of a home's server.  Both directories must be hidden from jobs."""

    place: str  # for its socket; gone after a reboot
    store: str  # for its secret and its grants
    hide: tuple[str, ...]
    young_s: float = 60.0  # for so long after a change, each open() of a file asks home
    owner: Account | None = None  # unless that is the engine's user; see `owners.py`
    keys: tuple[str, ...] = ()  # unlike what it must `hide`, a job has these at home


class ViewTask(msgspec.Struct, frozen=True, tag=True):
    """The parameters of a node's view of one home.  Both directories must be hidden from jobs."""

    place: str
    cache: str
    cache_bytes: int
    door: bytes
    most_files: int = 100_000  # beyond that, it forgets all that is not in use
    owner: Account | None = None  # unless that is the engine's user; see `owners.py`
    engine_place: str = ""  # with an owner: its working directory, which has the engine's socket


def listen(place: str) -> socket.socket:
    """Become the only process in `place`, and listen there.  Waits for one that is exiting.  Raises OSError."""
    fcntl.flock(os.open(f"{place}/lock", os.O_RDWR | os.O_CREAT, 0o600), fcntl.LOCK_EX)
    Path(place, SOCKET).unlink(missing_ok=True)
    directory = os.open(place, os.O_PATH)  # its path may be too long for an address
    try:
        return socket.create_server(f"/proc/self/fd/{directory}/{SOCKET}", family=socket.AF_UNIX, backlog=1024)
    finally:
        os.close(directory)


def say_ready() -> None:
    """Tell the engine that waits for the start."""
    print(json.dumps({"ready": True}), flush=True)
    null = os.open("/dev/null", os.O_RDWR)
    os.dup2(null, 0)
    os.dup2(null, 1)


def in_thread(work: Callable[..., object], *arguments: object) -> None:
    """Run something in a thread that does not keep the process alive."""
    threading.Thread(target=work, args=arguments, daemon=True).start()


Handler = Callable[[socket.socket, bytes, list[int]], tuple[object, list[int]]]


def take_calls(listener: socket.socket, handle: Handler) -> None:
    """Answer each call of our user or root in a thread.  Descriptors that `handle` returns are passed and closed."""
    while True:
        try:
            caller = listener.accept()[0]
        except OSError:
            threading.Event().wait(0.2)  # out of descriptors
            continue
        in_thread(_answer, caller, handle)


def _answer(caller: socket.socket, handle: Handler) -> None:
    with caller, contextlib.suppress(OSError, msgspec.DecodeError), contextlib.ExitStack() as passed:
        if syscalls.peer_uid(caller.fileno()) in (0, os.geteuid()):
            reply, descriptors = handle(caller, *view_calls.receive(caller.fileno(), 5.0))
            for fd in descriptors:
                passed.callback(os.close, fd)
            view_calls.send(caller.fileno(), reply, descriptors)
