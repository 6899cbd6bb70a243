"""What `omview drain` says about all that a reboot would harm although no job is left: programs, and jobs' needs."""

from __future__ import annotations

from collections.abc import Iterator

from omcore.common.text import clean
from omcore.types import DrainView, ProcView
from omview import own_programs
from omview.json_text import Json
from omview.own_programs import Programs


def taken(before: Programs, after: Programs) -> list[ProcView]:
    """Return the programs that were adopted, or would be."""
    return [proc for proc in before.movable if proc not in after.every]


def harm_lines(drained: DrainView, programs: Programs) -> Iterator[str]:
    """Yield why a reboot is not safe."""
    for one in drained.dependent:
        yield clean(f"The job {one.name} still depends on {drained.name}: {one.why}.", 400)
    if programs.error:
        yield f"A reboot may end programs of yours. {programs.error}"
    if programs.every:
        yield f"A reboot would end {own_programs.named(programs.every)}."
    for left in (*programs.failed, *programs.unmovable):
        yield "  " + clean(f"{own_programs.label(left.proc)} stays: {left.why}. {left.hint}".rstrip(), 600)
    if programs.movable:
        names = "such programs" if not programs.unmovable else ", ".join(map(own_programs.label, programs.movable))
        yield f"To take {names} along: omview drain {drained.name} --adopt"


def fields(drained: DrainView, before: Programs, after: Programs, strict: bool) -> dict[str, Json]:
    """Return the same for --json."""
    found: dict[str, Json] = {
        "programs": [proc.key.pid for proc in (*after.movable, *(one.proc for one in after.failed))],
        "adopted": [proc.key.pid for proc in taken(before, after)],
        "staying": [
            {"pid": one.proc.key.pid, "name": one.proc.name, "why": one.why, "hint": one.hint}
            for one in (*after.failed, *after.unmovable)
        ],
        "dependent": [{"job": one.job, "name": one.name, "why": one.why} for one in drained.dependent],
    }
    return {**found, "unmovable": [one.proc.key.pid for one in after.unmovable]} if strict else found
