"""The fork server: a process that preloads everything a transfer needs, and forks the transfer workers.

The engine starts it with the first move (`stream.py`) and ends it when there was none for a while. A start costs 60 ms
and the memory of a Python with `cryptography`, a worker made here 5 ms and what it writes to: so concurrent moves
are cheap, and an engine that moves nothing pays nothing. It holds no secret: a transfer's key goes to its worker.
A worker that succeeds is reused for the next task where that is allowed.

Each request (see `host/forking`) has one descriptor: a socket to the engine, for one worker. There JSON lines
follow, first the task (with "account": null or [uid, gid, groups], and "again": whether to say "idle" after a success
and take another of the same account), answered by {"event": "began", "pid"}:

    recv: {"role", "directory", "transfer", "key", "max_bytes", "room_bytes", "ballast_bytes", "listen", "wait_s",
           "idle_s", "stall_s", "ahead", "free_bytes"}
          -> port;  <- {"call": address} or nothing;  -> connected, progress..., sealed | failed
    send: {"role", "directory" (null: "root"), "address", "transfer", "key", "expect_bytes", "ballast_bytes", "rate",
           "compress", "stall_s", "streamed"}; to be called back also "listen", "ports" and "wait_s" -> port
          -> connected;  <- {"ahead", "within_s", "left_s", "most_bytes"} -> round...; or nothing;
          <- {"watch": true} or nothing, if streamed -> serving, progress..., served, which {"stop"} cuts short;
          <- {"files", "extra"} -> progress..., sent;
          <- {"seal": extra or null} -> sealed, delivered | failed

The end of that socket ends the worker, whatever it is doing.
"""

from __future__ import annotations

import contextlib
import encodings.idna  # noqa: F401  # getaddrinfo would import it later, when we may not be able to read it
import gc
import json
import os
import resource
import signal
import socket
import threading
import time
from typing import Any, NoReturn

from omcore.common.credentials import become
from omcore.files.regular_files import Unfit
from omcore.host.forking.loop import serve
from omcore.transfer.compression import known
from omcore.transfer.connect import Lines
from omcore.transfer.frames import HEADER, READY, TO_DEST, Frames, StreamCut, TransferError, Unanswered
from omcore.transfer.receive import receive
from omcore.transfer.reports import Say, speaker
from omcore.transfer.send import send

_AGAIN_S = 0.05
_TASKS = 100
"""Replace a worker after this many tasks, to limit memory leaks."""


def main() -> NoReturn:
    """Fork transfer workers until the engine closes descriptor 0."""
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # workers hold a job's memory
    with contextlib.suppress(ValueError):  # a sender opens all images at once, and each thread of a job has one
        resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with open("/proc/self/oom_score_adj", "w") as file:
        file.write("1000")  # when memory runs out, kill a move rather than a job
    warm_up()
    gc.disable()
    gc.freeze()  # what is loaded stays shared with the workers
    serve(work)


def warm_up() -> None:
    """Initialize the transfer code before forking, so that workers start warm."""
    one, other = (Frames(bytes(32), bytes(16), TO_DEST) for _ in range(2))
    frame = one.seal(READY, b"warm")
    other.open(READY, frame[HEADER.size :], memoryview(bytearray(4)))
    known()
    json.loads(json.dumps({"event": ""}))


def work(engine: int) -> int:
    """Run the engine's transfer tasks in a forked worker; return its exit code."""
    signal.signal(signal.SIGTERM, _cancelled)
    status = 1
    try:
        status = _work(socket.socket(fileno=engine))
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
    except TransferError:
        pass  # cancelled in its last moment
    return status


def _work(engine: socket.socket) -> int:
    say = speaker(engine)
    reader = engine.makefile("rb")
    first = reader.readline()
    if not first:
        return 1
    task = json.loads(first)
    if task["account"]:
        become(*task["account"])
    lines = Lines()
    threading.Thread(target=_listen, args=(reader, lines), daemon=True).start()
    for _ in range(_TASKS):
        status = _do(task, lines, say)
        if status or not task["again"]:
            return status
        signal.signal(signal.SIGTERM, _cancelled)
        _set_process_name("omview-idle")
        try:
            say("idle")
        except OSError:
            return 0  # the engine is gone
        while "call" in (task := lines.get()):
            pass  # a late request to connect back, left over from the previous task
    return 0


def _do(task: dict[str, Any], lines: Lines, say: Say) -> int:
    try:
        _set_process_name("omview-worker")
        say("began", pid=os.getpid())
        if task["role"] == "recv":
            receive(task, lines, say)
        else:
            send(task, lines, say)
    except (TransferError, Unfit, OSError) as error:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        text = f"{error.strerror or error}" if isinstance(error, OSError) else str(error)
        with contextlib.suppress(OSError):  # the engine is gone
            say("failed", text=text, unanswered=isinstance(error, Unanswered), cut=isinstance(error, StreamCut))
        return 1
    return 0


def _set_process_name(name: str) -> None:
    """Set the process name that ps shows."""
    with contextlib.suppress(OSError), open("/proc/self/comm", "w", encoding="utf-8") as file:
        file.write(name)


def _listen(reader: Any, lines: Lines) -> None:
    with contextlib.suppress(ConnectionError):  # the engine was killed before it read all our reports
        for line in reader:
            lines.put(json.loads(line))
    # The engine has exited or dismissed us.  Signal the main thread, to interrupt its blocking call.  Repeat, because
    # a signal that arrives just before that call does not interrupt it.
    while True:
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)
        time.sleep(_AGAIN_S)


def _cancelled(*_: object) -> None:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # once: a second one would cut the cleaning up short
    raise TransferError("the transfer was cancelled")
