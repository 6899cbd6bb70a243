"""The lists of screen 2: programs, disks, GPUs, sessions, events.  Empty ones are left out; the rest share the rows."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from omcore.types import EventView, Gauges, JobView, NodeView
from omview import format as fmt
from omview.model.cluster import jobs_away
from omview.model.decisions import without_kind
from omview.model.session_groups import paths
from omview.model.workflows import shown_as
from omview.widgets.draw_context import DrawContext
from omview.widgets.gauges import disk_line, gpu_line, is_tight
from omview.widgets.hardware import Figure
from omview.widgets.node_charts import spare_loads
from omview.widgets.node_facts import job_counts
from omview.widgets.programs import of_job, program_line, programs_on
from omview.widgets.session_views import draw_short
from omview.widgets.sheet import Sheet

if TYPE_CHECKING:
    from omcore.protocol.requests import SessionsSeen

PROGRAM_ROWS = 8  # reserved in tall windows, so that lower sections do not jump as programs come and go


class Section(msgspec.Struct, frozen=True):
    """A titled list on screen 2. Each line is a drawing function that takes sheet, column, row and width."""

    title: str
    lines: Sequence[Callable[[Sheet, int, int, int], None]]
    figure: str = ""
    chosen: int = 0  # the line to keep visible


def draw_sections(
    sheet: Sheet,
    x: int,
    y: int,
    width: int,
    bottom: int,
    node: NodeView,
    look: DrawContext,
    seen: SessionsSeen | None,
    job: JobView | None,
    figures: Sequence[Figure],
) -> None:
    """Draw all lists of a node; `job` is the one under the cursor, `figures` are those without a chart."""
    pairs = [partial(_figures_line, figures=figures[at : at + 2]) for at in range(0, len(figures), 2)]
    others = _others(node, look, seen)
    others.insert(-1, Section("Other metrics", pairs))
    sections = [_programs(node, look, job), *(one for one in others if one.lines)]
    gap = int(bottom - y >= 20)
    wanted = [max(len(sections[0].lines), PROGRAM_ROWS * gap), *(len(one.lines) for one in sections[1:])]
    for section, rows in zip(sections, _share(wanted, bottom - y + gap, 1 + gap), strict=False):
        more = f"{rows} of {len(section.lines)}" if rows < len(section.lines) else ""
        figure = section.figure or more
        sheet.title(x, y, width, section.title, [(figure, "muted")] if figure else [])
        first = max(0, section.chosen - rows + 1)
        for row, line in enumerate(section.lines[first : first + rows], y + 1):
            line(sheet, x, row, width)
        y += 1 + rows + gap
    spare_loads(
        sheet,
        x,
        y,
        width,
        bottom=bottom + 1,
        nodes=[one for one in look.view.nodes if one.number != node.number],
        look=look,
    )


def _share(wanted: Sequence[int], room: int, frame: int) -> list[int]:
    """Return the height of each section that fits. The first section gets three times the share of the others."""
    rows: list[int] = []
    for index, count in enumerate(wanted):
        least = min(count, 1 if index else 3)
        if room < frame + least:
            break
        rows.append(least)
        room -= frame + least
    for _ in range(room):
        if short := [index for index, count in enumerate(rows) if count < wanted[index]]:
            rows[min(short, key=lambda index: rows[index] * (3 if index else 1))] += 1
    return rows


def _programs(node: NodeView, look: DrawContext, job: JobView | None) -> Section:
    found = [*programs_on(look.view, [node]), *map(of_job, jobs_away(look.view, node.number))]
    own, guests, away, _ = job_counts(node, look)
    counts = (own, fmt.count(own, "job")), (guests, fmt.count(guests, "guest")), (away, f"{away} away")
    return Section(
        "Programs here",
        [partial(program_line, one=one, view=look.view, here=node.number) for one in found],
        ", ".join(words for count, words in counts if count) or "no jobs",
        next((index for index, one in enumerate(found) if job and one.job == job), 0),
    )


def _others(node: NodeView, look: DrawContext, seen: SessionsSeen | None) -> list[Section]:
    gauges = node.gauges or Gauges()
    disks = sorted(gauges.disks, key=lambda disk: not is_tight(disk))
    logins = [path for path in paths(seen, look.view) if path.session.key.node == node.number] if seen else []
    events = [event for event in look.view.events if node.name in f"{event.subject} {event.text}".split()]
    queue = [f"{gauges.reserved} reserved"] * bool(gauges.reserved)
    queue += [f"{gauges.waiting} waiting with this home"] * bool(gauges.waiting)
    return [
        Section("Queue", [partial(_text_line, text=text) for text in queue]),
        Section("Disks", [partial(disk_line, disk=disk) for disk in disks]),
        Section("GPUs", [partial(gpu_line, gpu=gpu) for gpu in gauges.gpus]),
        Section("Sessions", [partial(draw_short, every=[path]) for path in logins]),
        Section("Events", [partial(_event_line, event=event, look=look) for event in events]),
    ]


def _text_line(sheet: Sheet, x: int, y: int, width: int, text: str) -> None:
    sheet.put(x, y, fmt.cut(text, width), "text")


def _figures_line(sheet: Sheet, x: int, y: int, width: int, figures: Sequence[Figure]) -> None:
    for index, one in enumerate(figures):
        sheet.ink(x + index * width // 2, y, [(f"{one.name:<8}", "muted"), *one.value])


def _event_line(sheet: Sheet, x: int, y: int, width: int, event: EventView, look: DrawContext) -> None:
    at = sheet.put(x, y, fmt.stamp(look.moments.of_event(event, look.now), look.now), "faint") + 2
    text = f"{event.kind} {shown_as(event.subject, look.view.jobs)}  {without_kind(event.kind, event.text)}"
    sheet.put(at, y, fmt.cut(text, x + width - at), "bad" if event.kind == "failed" else "muted")
