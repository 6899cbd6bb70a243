"""Finds an ancestor that can be adopted where a program alone cannot, because the two share a pipe or a file."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from omcore.adoption.rules import LOCKED
from omcore.common.text import clean
from omcore.errors import OmError
from omcore.host.linux.user_name import user_name
from omcore.moves.adopting.hold import Look
from omcore.preflight.surroundings import Surroundings
from omcore.types import Check, ProcKey, ProcView, replace

_GENERATIONS = 4


async def nearest(program: Surroundings, look: Callable[[int], Awaitable[Look]]) -> Look | None:
    """Return the look at the nearest ancestor that nothing keeps here.  It is part of the same command."""
    child = program
    for _ in range(_GENERATIONS):
        if child.ppid <= 1 or child.parent_session != program.session or child.parent_closed:
            return None
        try:
            found = await look(child.ppid)
        except OmError:  # it has ended, or cannot be traced
            return None
        child = found.standing
        if child.uids != program.uids or child.controls_jobs:
            return None
        if not any(check.fatal or check.code == LOCKED for check in found.checks):
            return found
    return None


def with_offer(checks: tuple[Check, ...], ancestor: Look, to: str, container: bool) -> tuple[Check, ...]:
    """Return the checks, with the command that moves the ancestor as the hint of each refusal."""
    pid, name = ancestor.standing.pid, clean(ancestor.standing.name, 40)
    hint = f"Move it together with {name} {pid}: omview migrate{' --container' * container} {pid} {to}"
    return tuple(replace(check, hint=hint) if check.fatal else check for check in checks)


def as_row(ancestor: Look, node: int) -> ProcView:
    """Describe the ancestor for a plan.  Its use of the processor is not measured."""
    found = ancestor.standing
    return ProcView(
        key=ProcKey(node, found.pid, found.start),
        ppid=found.ppid,
        user=user_name(found.uids[0]),
        state=found.state,
        cpu_percent=0.0,
        rss_bytes=ancestor.looked.rss_bytes,
        cpu_time_s=0.0,
        threads=ancestor.looked.tasks,
        name=clean(found.name, 40),
        command=clean(" ".join(found.command), 200),
    )
