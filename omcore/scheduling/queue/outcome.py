"""Derives a task's outcome from the job that ran it."""

from __future__ import annotations

import asyncio
import signal
from typing import Literal

from omcore.handoff.records import End, How
from omcore.host.linux import systemd
from omcore.jobs.home.exit_messages import kind_of_end

Outcome = Literal["done", "failed", "interrupted", "taken away"]


async def outcome_of(end: End) -> Outcome:
    """Classify how a task's job ended.

    An "interrupted" task lost its node or pod, and runs again.  A task that was "taken away" was dropped, superseded
    or saved to a file.  It must not run again, because it may be running elsewhere.
    """
    if end.how is How.LOST:
        return "interrupted"
    if kind_of_end(end) in ("dropped", "superseded", "saved"):
        return "taken away"
    if end.status == 0:
        return "done"
    pod_died = not (end.totals or end.text)
    terminated = end.status in (-signal.SIGTERM, -signal.SIGHUP, 128 + signal.SIGTERM)
    if pod_died or end.cause == "shutdown" or (terminated and await asyncio.to_thread(systemd.ends_programs)):
        return "interrupted"
    return "failed"
