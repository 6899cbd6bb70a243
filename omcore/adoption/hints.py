"""Rewords the next steps of preflight for a program that runs already and is no job yet.  Pure."""

from __future__ import annotations

from omcore.types import Check, replace

NEXT_TIME = "Next time, start it with: omview run COMMAND"
AS_JOB = f"It has to finish here. {NEXT_TIME}"
_CONNECTED = "It can move when that is closed. Next time, start it with: omview run --net home COMMAND"
_NEEDS_NEW_START = frozenset(
    "aio chroot deleted_mapping foreign_mount foreign_uid io_uring main_thread multipath namespaces pipe_shared "
    "program_in_memory rseq scratch_shared seccomp sysv tcp_inside tty_keys unix_deleted unix_relative".split()
)


def for_running_program(check: Check) -> Check:
    """Return a check of preflight with a hint that applies before an adoption."""
    if check.transient or not check.hint:
        return check
    if check.code == "tcp_established":  # --tcp close is for jobs, and it cannot become one
        return replace(check, hint=_CONNECTED)
    if check.code in _NEEDS_NEW_START:
        return replace(check, hint=f"Only a new start helps. {check.hint}")
    if check.code == "many_nameless":
        return replace(check, hint="Leave it here if it cannot pause that long.")
    return replace(check, hint=check.hint.replace(" (omview lock)", ""))
