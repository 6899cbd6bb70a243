"""Points from a refusal to the section of docs/reference/behaviour/ that explains it."""

from __future__ import annotations

import sys
from collections.abc import Iterable

from omcore.errors import FILES_CHANGED

NOT_MOVED = "not_moved"  # stands in where the engine gives a failed move no code
CODES = {
    "connections": "tcp_established tcp_inside tcp_reset tcp_waiting port_taken unix_external socket_name",
    "files": "cwd_missing file_build file_link file_missing file_mode file_size directory_covered stdio_file",
    "files-after-a-restart": FILES_CHANGED,
    "a-tmp-of-its-own": "sqlite_copy listing",
    "io_uring": "io_uring io_uring_kernel",
    "large-jobs": "no_memory no_room",
    "moves": NOT_MOVED,
    "parts": "fuse_missing jobserver input_shared output_turns network_shared tty_keys",
    "placement-rules": "locked",
    "processors": "cpu bits32 traced_job",
    "before-a-job-leaves": "watch_away directory_lock",
    "the-checks": "arch page_size criu_old",
    "ubuntu-and-yama": "yama",
    "what-does-not-come-along": "unknown device loss",
    "what-is-not-adopted": "container fifo init low_code session_leader socket_named sshd pipe_outside",
    "workers": "worker worker_holds",
}
"""The codes of checks and errors, by the anchor of their section."""


def sections_on(codes: Iterable[str]) -> list[str]:
    """Return the topics of `omview help` that explain these codes."""
    asked = set(codes)
    return [f"behaviour {anchor}" for anchor, explained in CODES.items() if asked.intersection(explained.split())]


def point_to_manual(codes: Iterable[str]) -> None:
    """Tell a person at a terminal where the refusals with these codes are explained."""
    for section in sections_on(codes) if sys.stderr.isatty() else ():
        print(f"  more: omview help {section}", file=sys.stderr)
