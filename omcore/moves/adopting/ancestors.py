"""Finds a relative that can be adopted where a program cannot.

That is an ancestor with which it shares a pipe or a file, or the only child of a program that merely starts it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import msgspec

from omcore.common.text import clean
from omcore.errors import OmError
from omcore.host.linux import procfs
from omcore.host.linux.user_name import user_name
from omcore.moves.adopting.hold import Look
from omcore.preflight.surroundings import Surroundings
from omcore.types import Check, ProcKey, ProcView, replace

_GENERATIONS = 4
_NO_STARTERS = frozenset(("asker", "engine", "init", "session_leader", "sshd"))  # these refusals say what to name


class Offer(msgspec.Struct, frozen=True):
    """A process to name instead."""

    look: Look
    is_ancestor: bool


async def offer(refused: Look, look: Callable[[int], Awaitable[Look]]) -> Offer | None:
    """Return what to name instead.  An ancestor comes first, because it takes the program along."""
    if above := await _nearest(refused.standing, look):
        return Offer(above, is_ancestor=True)
    if refused.standing.controls_jobs or any(check.code in _NO_STARTERS for check in refused.checks):
        return None
    below = await _only_child(refused.standing, look)
    return Offer(below, is_ancestor=False) if below else None


async def _only_child(program: Surroundings, look: Callable[[int], Awaitable[Look]]) -> Look | None:
    pid = program.pid
    for _ in range(_GENERATIONS):
        if len(children := procfs.children(pid)) != 1:
            return None
        try:
            found = await look(pid := children[0])
        except OmError:  # it has ended, or cannot be traced
            return None
        if found.standing.uids != program.uids:
            return None
        if not found.fatal:
            return found
    return None


async def _nearest(program: Surroundings, look: Callable[[int], Awaitable[Look]]) -> Look | None:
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
        if not any(check.fatal for check in found.checks):
            return found
    return None


def with_offer(checks: tuple[Check, ...], offered: Offer, *, node: str, to: str, container: bool) -> tuple[Check, ...]:
    """Return the checks, with the command that moves the relative as the hint of each refusal.

    `node`: the name of its node, unless the user is there.
    """
    pid, name = offered.look.standing.pid, clean(offered.look.standing.name, 40)
    what = f"Move it together with {name} {pid}" if offered.is_ancestor else f"Move its child {name} {pid} alone"
    hint = f"{what}: omview migrate{' --container' * container} {f'{node}:' * bool(node)}{pid} {to}"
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
