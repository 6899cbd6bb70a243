"""Fault points: places where chaos tests may interfere with an engine, a shim or a transfer worker.

A process that reaches a fault point reports its name on the socket in OMVIEW_FAULTS, and waits.  Meanwhile
the tests may kill it or another process, cut a link or fill a disk.  Then they answer either
"go" or the errno to raise at this point.

Fault points are off without that variable, and always in an installed engine: only a source tree that has
`tests/chaos` beside `omcore` can enable them.  The shim and the worker load this file, too.
"""

from __future__ import annotations

import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

VARIABLE = "OMVIEW_FAULTS"
PATIENCE_S = 20.0
"""If the tests do not answer within this time, the process continues past the fault point."""


def _socket_path() -> str:
    wanted = os.environ.get(VARIABLE, "")
    tree = os.path.abspath(f"{__file__}/../../..")
    return wanted if wanted and os.path.isdir(os.path.join(tree, "tests", "chaos")) else ""


SOCKET_PATH = _socket_path()

_SYNCS = {"begin": "move_begin", "freeze": "freeze_record", "commit": "commit", "end": "ended", "open": "start"}
_STATES = {
    "frozen": "source.freeze",
    "sealed": "source.seal",
    "ended": "source.ended",
    "invited": "dest.prepare",
    "restoring": "dest.sealed",
    "ready": "dest.ready",
    "void": "dest.void",
}
_FATES = {
    "retired": "source.retire",
    "undone": "source.undo",
    "ended": "source.acknowledged",
    "voided": "dest.void",
    "discarded": "dest.delete",
    "won": "dest.go",
    "died": "dest.resume",
}
_SENDS = {
    ("home", "Resumed"): "home.retire.before_send",
    ("home", "Undone"): "home.discard.before_send",
    ("home", "EndedAck"): "home.ended_ack.before_send",
    ("held", "Resumed"): "dest.resumed.before_send",
    ("held", "Undone"): "source.undone.before_send",
    ("held", "Reclaim"): "source.reclaim.before_send",
    ("held", "Ready"): "dest.ready.before_send",
    ("held", "Voided"): "dest.void.before_send",
    ("held", "Retired"): "source.retire.before_send",
    ("held", "Discarded"): "dest.discard.before_send",
    ("held", "Ended"): "source.ended.before_send",
}


def environment() -> dict[str, str]:
    """Return the variables that enable fault points in a child process; {} if they are off."""
    return {VARIABLE: SOCKET_PATH} if SOCKET_PATH else {}


def point(name: str) -> None:
    """Pass a fault point.  Raises OSError if the tests inject one."""
    if SOCKET_PATH and name:
        _report(name)


def sending(side: str, message: Any) -> None:
    """Pass the fault point before a job's home ("home") or a node with a copy ("held") sends a message."""
    if SOCKET_PATH:
        kind = type(message).__name__
        point(_SENDS.get((side, kind), f"home.{kind.lower()}.before_send" if side == "home" else ""))


def syncing(what: str | None, when: str) -> None:
    """Pass the fault point "before" or "after" the home's journal is synced."""
    if SOCKET_PATH and what:
        point(f"home.{_SYNCS.get(what, what)}.{when}_sync")


def noting(journal: Any) -> None:
    """Pass the fault point before the home writes the outcome of a move, which it does not sync."""
    if SOCKET_PATH and journal.move is None and journal.leftovers:
        undone = journal.leftovers[-1].duty.value == "discard"
        point(f"home.{'undone' if undone else 'resumed'}.before_write")


def recording(record: Any, when: str) -> None:
    """Pass the fault point "before" or "after" a move's source or destination writes its record of the job."""
    if SOCKET_PATH:
        point(f"{side_of(record)}.{when}_record")


def destroying(record: Any, when: str) -> None:
    """Pass the fault point for destroying a pod or images; the record gives the reason."""
    if SOCKET_PATH and record is not None:
        point(f"{side_of(record)}.{when}")


def side_of(record: Any) -> str:
    """Return the fault point prefix, such as "dest.go", for the step of a move that a job's record stands for."""
    state = record.state.value
    if state in _STATES:
        return _STATES[state]
    if state == "running" and not record.resumed:
        return "dest.go" if record.epoch == record.move else "source.undo"
    fate = record.tombstones[-1].fate.value if record.tombstones else ""
    if state == "running":
        return {"won": "dest.resumed", "undone": "source.undone"}.get(fate, "source.running")
    return _FATES.get(fate, "source.gone")


def shipping(side: str, done: int, total: int, passed: set[str]) -> None:
    """Pass the fault points of an image stream, "source.ship" or "dest.recv", that are not in `passed` yet."""
    for name, least in (("first", 1), ("half", total // 2), ("last" if side == "source.ship" else "full", total)):
        if done >= least and name not in passed:
            passed.add(name)
            point(f"{side}.{name}")


def _report(name: str) -> None:
    import socket  # imported late to keep the shim small

    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as sock:
        sock.settimeout(PATIENCE_S)
        try:
            sock.connect(SOCKET_PATH)
            sock.sendall(f"{name} {os.uname().nodename}\n".encode())
            answer = sock.recv(64).decode().strip()
        except OSError, TimeoutError:
            return
    if answer.isdigit():
        raise OSError(int(answer), os.strerror(int(answer)))
