"""One end of the channel to home's files, as a process of its own that outlives engines; see `home_mount.py`.

At home it *serves*: it listens, and for each session that shows the key it runs an `sftp-server` that sees neither the
engine's directories nor keys. At the destination it *mounts*: it joins the pod's `sshfs` to such a session. Where the
home cannot be dialled, both ends get their connections from their engines (`moves/driver/reverse_connections.py`).

It is started by `standalone.py`, with one JSON line on stdin:

    serve: {"role", "listen", "ports", "door", "key", "lease", "hide", "sftp", "hatch"}
           -> {"port"} or {"failed"} on stdout
    mount: {"role", "address", "door", "key", "fd", "engine", "closed"}
"""

from __future__ import annotations

import contextlib
import hmac
import json
import os
import resource
import secrets
import select
import selectors
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from omcore.common.listen import listen_first
from omcore.files.home_channel import GONE, HELLO, OFFSET, TO_GUEST, TO_HOME, Broken, SealedConnection, Session
from omcore.host.linux import syscalls

SESSIONS, CALLERS = 8, 8
CALLER_S = 5.0
_CALL_BACK_S = 30.0
_FIRST = 48


def exactly(sock: socket.socket, size: int, until: float) -> bytes:
    """Read exactly `size` bytes before the deadline.  Raises Broken."""
    data = b""
    while len(data) < size:
        sock.settimeout(max(0.01, until - time.monotonic()))
        try:
            piece = sock.recv(size - len(data))
        except OSError as error:
            raise Broken from error
        if not piece:
            raise Broken
        data += piece
    return data


def _handed_over(engine: socket.socket) -> socket.socket:
    """Receive a socket's descriptor over the unix socket `engine`, then close `engine`.  Raises OSError."""
    with engine:
        engine.settimeout(_CALL_BACK_S)
        if syscalls.peer_uid(engine.fileno()) != os.geteuid() or not (came := socket.recv_fds(engine, 1, 1)[1]):
            raise ConnectionError
    connection = socket.socket(fileno=came[0])
    connection.settimeout(CALLER_S)
    return connection


# ---- home


class Server:
    """The file server at a job's home: a listener and its sessions."""

    def __init__(self, task: dict[str, Any]) -> None:
        self._task = task
        self._server_id, self._key = bytes.fromhex(task["door"]), bytes.fromhex(task["key"])
        self._sessions: dict[bytes, Session] = {}
        self._callers = threading.BoundedSemaphore(CALLERS)
        self._lock = threading.Lock()

    def run(self, listener: socket.socket, handover: socket.socket) -> None:
        """Accept clients, and connections passed in by the engine, until the lease file is removed."""
        listener.setblocking(False)
        while os.path.exists(self._task["lease"]):
            if not (ready := select.select([handover, listener], [], [], 1.0)[0]):
                continue
            try:
                caller = listener.accept()[0] if listener in ready else _handed_over(handover.accept()[0])
            except OSError:
                time.sleep(0.2)
                continue
            if not self._callers.acquire(blocking=False):
                caller.close()
                continue
            threading.Thread(target=self._caller, args=(caller,), daemon=True).start()
        with self._lock:
            sessions = list(self._sessions.values())
        for session in sessions:
            session.attach(None)
        time.sleep(0.2)

    def _caller(self, caller: socket.socket) -> None:
        try:
            self._greet(caller)
        except (Broken, OSError):
            caller.close()
        finally:
            self._callers.release()

    def _greet(self, caller: socket.socket) -> None:
        """Authenticate a client, and only then attach it to its session."""
        until = time.monotonic() + CALLER_S
        first = exactly(caller, _FIRST, until)
        if not hmac.compare_digest(first[:16], self._server_id):
            raise Broken
        name, nonce = first[16:32], secrets.token_bytes(16)
        caller.settimeout(CALLER_S)
        caller.sendall(nonce)
        line = SealedConnection(caller, self._key, first[32:] + nonce, TO_GUEST)
        hello = self._hello(line, until)
        with self._lock:
            session = self._sessions.get(name)
            if session is None and hello == 0 and len(self._sessions) < SESSIONS:
                session = self._sessions[name] = self._start(name)
        if session is None:
            line.put(GONE)
            line.flush()
            raise Broken
        line.hello = hello
        session.attach(line)

    def _hello(self, line: SealedConnection, until: float) -> int:
        while True:
            with selectors.DefaultSelector() as chosen:
                chosen.register(line.sock, selectors.EVENT_READ)
                if not chosen.select(max(0.0, until - time.monotonic())):
                    raise Broken
            frames = line.take()
            if frames:
                kind, plain = frames[0]
                if kind != HELLO or len(plain) != OFFSET.size or len(frames) > 1:
                    raise Broken
                return int(OFFSET.unpack(plain)[0])

    def _start(self, name: bytes) -> Session:
        ours, theirs = socket.socketpair()
        task = self._task
        child = subprocess.Popen(
            [sys.executable, "-I", "-S", os.path.join(os.path.dirname(__file__), "sftp_jail.py")],
            stdin=theirs.fileno(),
            stdout=theirs.fileno(),
            stderr=subprocess.DEVNULL,
            env={"HOME": "/", "OMVIEW_HIDE": json.dumps(task["hide"]), "OMVIEW_SFTP": json.dumps(task["sftp"])},
            cwd="/",
        )
        theirs.close()
        session = Session(name, ours)
        threading.Thread(target=self._serve, args=(session, child), daemon=True).start()
        return session

    def _serve(self, session: Session, child: subprocess.Popen[bytes]) -> None:
        session.run()
        session.local.close()
        try:
            child.wait(5.0)
        except subprocess.TimeoutExpired:
            child.kill()
            child.wait()
        with self._lock:
            self._sessions.pop(session.name, None)


def serve(task: dict[str, Any]) -> None:
    """Listen, print the port, and serve home's files."""
    try:
        listener = listen_first(task["listen"][0], task["ports"], CALLERS)
    except OSError as error:
        print(json.dumps({"failed": error.strerror or str(error)}), flush=True)
        return
    handover = socket.create_server(task["hatch"], family=socket.AF_UNIX)
    print(json.dumps({"port": listener.getsockname()[1]}), flush=True)
    null = os.open("/dev/null", os.O_RDWR)
    os.dup2(null, 0)
    os.dup2(null, 1)
    Server(task).run(listener, handover)


# ---- destination


def mount(task: dict[str, Any]) -> None:
    """Join the descriptor of an sshfs to a session at home, until one of them ends."""
    server_id, key = bytes.fromhex(task["door"]), bytes.fromhex(task["key"])
    session = Session(secrets.token_bytes(16), socket.socket(fileno=task["fd"]))
    ways = [partial(socket.create_connection, tuple(task["address"]), CALLER_S)]
    if task.get("engine"):
        ways.insert(0 if task["closed"] else 1, partial(_request_call_back, task["engine"], server_id))
    pause = 0.1
    while not session.over and not session.gone:
        line = _call(ways[0], server_id, session.name, key)
        if line is None:
            ways.reverse()
            session.idle(pause)
            pause = min(2.0, pause * 2)
            continue
        pause = 0.1
        session.begin(line)
        session.run(until_disconnected=True)
    session.local.close()


def _request_call_back(engine: str, server_id: bytes) -> socket.socket:
    """Ask the local engine to have the job's home connect here, and return that connection.  Raises OSError."""
    with contextlib.ExitStack() as stack:
        stack.callback(os.close, file := os.open(engine, os.O_PATH))  # its path may be too long for an address
        sock = stack.enter_context(socket.socket(socket.AF_UNIX))
        sock.settimeout(CALLER_S)
        sock.connect(f"/proc/self/fd/{file}")
        sock.sendall(server_id)
        return _handed_over(sock)


def _call(connect: Callable[[], socket.socket], server_id: bytes, name: bytes, key: bytes) -> SealedConnection | None:
    nonce = secrets.token_bytes(16)
    try:
        sock = connect()
    except OSError:
        return None
    try:
        sock.sendall(server_id + name + nonce)
        theirs = exactly(sock, 16, time.monotonic() + CALLER_S)
        return SealedConnection(sock, key, nonce + theirs, TO_HOME)
    except (Broken, OSError):
        sock.close()
        return None


def main() -> None:
    """Read a task from stdin, and serve or mount home's files accordingly."""
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    syscalls.set_undumpable()  # it holds the key of the channel
    signal.signal(signal.SIGPIPE, signal.SIG_IGN)
    task = json.loads(sys.stdin.buffer.readline())
    if task["role"] == "serve":
        serve(task)
    else:
        mount(task)
