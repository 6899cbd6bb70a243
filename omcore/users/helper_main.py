"""The helper of root's engine for all users: a fork server with a child for each action.

The child permanently takes on the groups, gid and uid of one user, and only then acts.  So the kernel decides whether
the action is allowed.  Only to kill a pod, which no user asks for, it takes just the effective uid.

The engine sends the child a length (4 bytes, big endian) with descriptors, and then a packed
`{"as": [uid, gid, groups] or None, "deed", ...}`.  The child answers with a packed dictionary.
"""

from __future__ import annotations

import array
import contextlib
import encodings.ascii  # noqa: F401  # the user that a child becomes need not be able to read the library
import os
import signal
import socket
import struct
import sys
from collections.abc import Callable
from typing import Any, NoReturn

from omcore.common import build
from omcore.common.credentials import EffectiveUser, become
from omcore.errors import TRANSIENT, NotMovable, Refused
from omcore.host.forking.loop import serve
from omcore.host.linux import procfs, syscalls
from omcore.protocol import frames, records
from omcore.shim import main as shim
from omcore.shim.protocol import PodConfig
from omcore.users import actions, cgroups
from omcore.users.namespace import map_to_themselves

_LENGTH = struct.Struct(">I")
_MOST_BYTES = 4 << 20
_MOST_DESCRIPTORS = 8
_FINISHING = {"directory", "signal", "kill", "renice", "read", "who"}
_FINISHING |= {f"files.scratch:{step}" for step in ("settle", "keep", "spool", "unspool")}
"""What an engine of another build may still ask for: see `standalone.py`."""


def main() -> NoReturn:
    """Fork a child for each action until the engine closes descriptor 0."""
    if build.has_other_engine():
        for action in ACTIONS.keys() - _FINISHING:
            del ACTIONS[action]
    refusal = build.restart_text(os.getppid())
    serve(lambda descriptor: _work(descriptor, refusal))


def _work(descriptor: int, refusal: str) -> int:
    engine = socket.socket(fileno=descriptor)
    try:
        task, descriptors = _hear(engine)
        if task["deed"] not in ACTIONS:
            engine.sendall(_refusal_of(task["deed"], refusal))
            return 1
        answer = ACTIONS[task["deed"]](task, [*descriptors, engine.fileno()] if task["deed"] == "pod" else descriptors)
        if answer:
            engine.sendall(frames.pack(answer))
    except BaseException as error:
        print(f"helper: {type(error).__name__}: {error}", file=sys.stderr, flush=True)
        return 1
    finally:
        engine.detach()  # only the exit closes it: by then, all that the action held is being released too
    return 0


def _refusal_of(action: str, text: str) -> bytes:
    if action == "pod":
        return text.encode()
    kind = NotMovable if action == "preflight.steps:look" else Refused  # an engine's routine look expects no other
    return frames.pack({"error": kind.__name__, "text": [text, ""], "code": TRANSIENT})


def _hear(engine: socket.socket) -> tuple[dict[str, Any], list[int]]:
    head, ancillary, _, _ = engine.recvmsg(
        _LENGTH.size, socket.CMSG_SPACE(4 * _MOST_DESCRIPTORS), socket.MSG_WAITALL | socket.MSG_CMSG_CLOEXEC
    )
    descriptors = array.array("i")
    for _, _, data in ancillary:
        descriptors.frombytes(data)
    (length,) = _LENGTH.unpack(head)
    if length > _MOST_BYTES:
        raise ValueError("the request is too large")
    body = b""
    while len(body) < length and (more := engine.recv(length - len(body))):
        body += more
    return frames.unpack(body), list(descriptors)


def _switch_user(task: dict[str, Any]) -> None:
    if task["as"] is not None:
        become(*task["as"])


def _signal(task: dict[str, Any], _: list[int]) -> dict[str, Any]:
    return {"errno": actions.signal(task["pid"], task["start"], task["signum"], lambda: _switch_user(task))}


def _kill(task: dict[str, Any], descriptors: list[int]) -> dict[str, Any]:
    """Kill a pod.  The real uid stays root's, or the pod's owner could stop this child first."""
    with EffectiveUser(task["as"][0]), contextlib.suppress(ProcessLookupError):
        signal.pidfd_send_signal(descriptors[0], signal.SIGKILL)
    return {}


def _renice(task: dict[str, Any], _: list[int]) -> dict[str, Any]:
    return {"errno": actions.renice(task["pid"], task["start"], task["nice"], lambda: _switch_user(task))}


def _read(task: dict[str, Any], _: list[int]) -> dict[str, Any]:
    return {"errno": actions.read(task["pid"], task["start"], lambda: _switch_user(task))}


def _who(task: dict[str, Any], _: list[int]) -> dict[str, Any]:
    """Switch to the user and return /proc/self/status, so that `omview doctor` and tests can check the credentials."""
    _switch_user(task)
    return {"status": os.fsdecode(procfs.read("self", "status"))}


def _pod(task: dict[str, Any], descriptors: list[int]) -> dict[str, Any]:
    """Fork the first process of a pod; its descriptor 1 reports to the engine directly."""
    config = records.convert(task["pod"], PodConfig)
    listener, side, held, log, *view, engine = descriptors
    if view and config.home:
        config.home.view = f"/proc/self/fd/{view[0]}"
    shim_hears, we_say = os.pipe()
    we_hear, shim_says = os.pipe()
    pid = os.fork()
    if pid == 0:
        try:
            os.dup2(engine, 1)
            os.dup2(log, 2)
            for fd in (engine, log, we_say, we_hear):
                os.close(fd)
            _limit(task)
            _switch_user(task)
            syscalls.set_dumpable()
            config.lock, config.maps = held, (shim_says, shim_hears)
            shim.serve(config, listener, side)
        except BaseException:
            sys.excepthook(*sys.exc_info())
        finally:
            os._exit(1)
    os.close(shim_says)
    os.close(shim_hears)
    if os.read(we_hear, 1) == b"m":
        _map(pid, task["as"])
        os.write(we_say, b"m")
    return {}


def _limit(task: dict[str, Any]) -> None:
    """Join the control groups of a pod's owner.  On failure, write the reason to the engine and raise OSError."""
    try:
        cgroups.enter(task["cgroups"], task["as"][0])
    except OSError as error:
        os.write(1, f"your control group cannot be joined: {error.strerror}".encode())
        raise


def _map(pid: int, who: list[Any]) -> None:
    """Write uid_map and gid_map of a new user namespace, mapping its owner and each of their groups to themselves.

    The kernel wants the writer to be the owner of these files, and to have the right to change ids.
    """
    uid, gid, groups = who
    syscalls.keep_capabilities()
    become(uid, gid, groups)
    syscalls.hold_identity_capabilities()
    map_to_themselves(pid, uid, [gid, *groups])


def _directory(task: dict[str, Any], _: list[int]) -> dict[str, Any]:
    """Make a directory of the user's that the engine, being of group 0, may use as well, and nobody else.

    The directory above it belongs to root, with access for root's group; the user joins that group for this one call.
    """
    uid, _gid, _groups = task["as"]
    become(uid, 0, [])
    os.umask(0)
    try:
        os.mkdir(task["path"], 0o770)
        os.chmod(task["path"], 0o2770)  # what is made in it is of group 0, too
    except OSError as error:
        return {"errno": error.errno}
    return {"errno": 0}


ACTIONS: dict[str, Callable[[dict[str, Any], list[int]], dict[str, Any]]] = {
    "pod": _pod,
    "directory": _directory,
    "signal": _signal,
    "kill": _kill,
    "renice": _renice,
    "read": _read,
    "who": _who,
}
