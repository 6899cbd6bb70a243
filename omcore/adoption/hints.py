"""Rewords the next steps of preflight for a program that runs already and is no job yet.  Pure."""

from __future__ import annotations

from collections.abc import Iterable

from omcore.preflight.table import ROWS
from omcore.types import Check, replace

NEXT_TIME = "Next time, start it with: omview run COMMAND"
AS_JOB = f"It has to finish here. {NEXT_TIME}"
_WHEN_ENDED = "It can move when that process has ended."
_INSTEAD = {
    "cpu_clock": "Leave it here if it relies on its CPU time.",
    "leaderless": _WHEN_ENDED,
    "many_nameless": "Leave it here if it cannot pause that long.",
    "setuid": _WHEN_ENDED,
    "shared_memory": "It can move when the other process has ended.",
    "shared_object": "It can move when one of them has closed that.",
    "stray": _WHEN_ENDED,
    "tcp_closes": "Leave it here if it needs that connection.",
    "tcp_established": "It can move when that is closed. Next time, start it with: omview run --net home COMMAND",
    "tcp_listen": "Leave it here if its clients must find it on this node.",
    "unix_external": "It can move when it has closed that. sssd hangs up after an idle minute.",
    "weak_root": "Ask the engine of that user, or give this one the capability.",
}
_NEEDS_NEW_START = frozenset(
    "aio chroot deleted_mapping foreign_mount foreign_uid io_uring main_thread multipath pipe_shared "
    "program_in_memory rseq scratch_shared seccomp sysv tcp_inside tty_keys unix_deleted unix_relative".split()
)
_IN_A_JOB_TOO = frozenset({"namespaces", "seccomp", *(row.code for row in ROWS if row.never)})


def for_running_program(check: Check) -> Check:
    """Return a check of preflight with a hint that applies before an adoption."""
    if check.transient or not check.hint:
        return check
    if check.code in _NEEDS_NEW_START:
        return replace(check, hint=f"Only a new start helps. {check.hint}")
    return replace(check, hint=_INSTEAD.get(check.code, check.hint.replace(" (omview lock)", "")))


def with_preflight(own: Iterable[Check], of_preflight: Iterable[Check]) -> tuple[Check, ...]:
    """Join the checks of adoption and of preflight.  What a job could not do either comes first, with its hint."""
    found = [for_running_program(check) for check in of_preflight]
    first = next((check for check in found if check.fatal and check.code in _IN_A_JOB_TOO), None)
    if first is None:
        return (*own, *found)
    rest = (check for check in (*own, *found) if check is not first)
    return first, *(replace(check, hint=first.hint) if NEXT_TIME in check.hint else check for check in rest)
