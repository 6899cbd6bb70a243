"""Fault points: places where the tests of faults may interfere with an engine, a shim or a transfer worker.

Their names are those of HANDOFF section 15.  A process that reaches one says so through the socket that the variable
OMVIEW_FAULTS names, and waits: meanwhile the tests kill it or somebody else, cut a link, fill a disk; then they answer
"go", or a number: the error that is to happen here.

Off without that variable, and off in an installed engine whatever its environment says: only a source tree that has
`tests/chaos` beside `omcore` can be switched on.  The shim and the worker load this file, too: standard library only,
and nothing at all while it is off.
"""

from __future__ import annotations

import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

VARIABLE = "OMVIEW_FAULTS"
PATIENCE_S = 20.0
"""Who does not answer in this time has gone home: the point is passed as if nothing had been."""


def _door() -> str:
    wanted = os.environ.get(VARIABLE, "")
    tree = os.path.abspath(f"{__file__}/../../..")
    return wanted if wanted and os.path.isdir(os.path.join(tree, "tests", "chaos")) else ""


DOOR = _door()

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
    """What a child needs to have the same points; {} while they are off."""
    return {VARIABLE: DOOR} if DOOR else {}


def point(name: str) -> None:
    """A place where something may go wrong.  Raises OSError where the tests want that."""
    if DOOR and name:
        _knock(name)


def sending(side: str, message: Any) -> None:
    """A message is about to be sent by a job's home ("home") or by who holds it ("held")."""
    if DOOR:
        kind = type(message).__name__
        point(_SENDS.get((side, kind), f"home.{kind.lower()}.before_send" if side == "home" else ""))


def syncing(what: str | None, when: str) -> None:
    """Home's journal is written and about to be synced ("before"), or durable ("after")."""
    if DOOR and what:
        point(f"home.{_SYNCS.get(what, what)}.{when}_sync")


def noting(journal: Any) -> None:
    """Home writes without waiting for the disk: how a move ended."""
    if DOOR and journal.move is None and journal.leftovers:
        undone = journal.leftovers[-1].duty.value == "discard"
        point(f"home.{'undone' if undone else 'resumed'}.before_write")


def recording(record: Any, when: str) -> None:
    """A participant's record is about to be written ("before"), or written ("after")."""
    if DOOR:
        point(f"{side_of(record)}.{when}_record")


def destroying(record: Any, when: str) -> None:
    """A pod or images are about to be destroyed for the reason that the record tells."""
    if DOOR and record is not None:
        point(f"{side_of(record)}.{when}")


def side_of(record: Any) -> str:
    """The act that a record announces, as a fault point calls it."""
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
    """Bytes of an image stream are on their way: "source.ship" or "dest.recv".  `passed`: its points so far."""
    for name, least in (("first", 1), ("half", total // 2), ("last" if side == "source.ship" else "full", total)):
        if done >= least and name not in passed:
            passed.add(name)
            point(f"{side}.{name}")


def _knock(name: str) -> None:
    import socket  # here: a shim must not carry it in its memory for nothing

    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as door:
        door.settimeout(PATIENCE_S)
        try:
            door.connect(DOOR)
            door.sendall(f"{name} {os.uname().nodename}\n".encode())
            answer = door.recv(64).decode().strip()
        except (OSError, TimeoutError):
            return
    if answer.isdigit():
        raise OSError(int(answer), os.strerror(int(answer)))
