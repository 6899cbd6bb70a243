"""The settings of a job: priority, limit of moves, kind of work, and for each node if the job may run there."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from omcore.language import job_settings as policy
from omcore.language.hostlist import fold
from omcore.types import ClusterView, JobView, JobWishes, replace
from omview import format as fmt
from omview.commands import key_for
from omview.context import AppContext
from omview.dialogs.base import SettingsQuestion, next_choice
from omview.model.cluster import job_label, node_name
from omview.widgets.sheet import Sheet

MOVES = (-1, 0, 1, 2, 4, 6, 12, 30, 60)
HINTS = {
    "": "detected automatically",
    "cpu": "always CPU-bound",
    "io": "it stays near its files",
}
FIRST = ("priority", "max-moves", "hint")
MAY, ONLY, NOT = "may", "only", "not"
MEANINGS = {MAY: "it may run here", ONLY: "only on nodes marked only", NOT: "never here"}
MOST_NODES = 10  # visible at once; the rest are reached by scrolling


class JobSettings(msgspec.Struct, frozen=True):
    """The state of the job settings dialog: the job's settings and the placement rule for each node."""

    wishes: JobWishes
    nodes: tuple[str, ...]  # MAY, ONLY or NOT, in node order


class JobSettingsDialog(SettingsQuestion):
    """Edits a job's settings. The result is the changes as `omview job` arguments, or None if cancelled."""

    BAR = "accent"

    def __init__(self, job: JobView, view: ClusterView) -> None:
        self.first = range(1 if job.queue else len(FIRST))  # of these, the queue takes only the priority
        super().__init__([*self.first, *range(len(FIRST), len(FIRST) + len(view.nodes))])
        self.job = job
        self.names = [node_name(view, node.number) for node in view.nodes]
        self.before = JobSettings(job.wishes, states(job.wishes, view))
        self.chosen = self.before

    def wanted(self) -> tuple[int, int]:
        return self.WIDTH, 13 + min(MOST_NODES, len(self.names))

    def answer(self) -> tuple[str, ...]:
        return words(self.before, self.chosen, self.names)

    def action_change(self, step: int) -> None:
        """Advance the selected setting by `step` choices, without sending it to the engine yet."""
        self.chosen = changed(self.chosen, self.at, step)
        self.redraw()

    def draw(self, sheet: Sheet) -> None:
        sheet.put(3, 1, fmt.cut(f"Settings of {job_label(self.job)}.", sheet.width - 7), "text b")
        old, new = lines(self.before, self.names), lines(self.chosen, self.names)
        for index in self.first:
            self._line(sheet, 3 + index, index, new[index], old[index])
        room = max(1, sheet.height - 13)
        first = max(0, min(self.at - len(FIRST) - room + 1, len(self.names) - room))
        for y, index in enumerate(range(len(FIRST) + first, min(len(new), len(FIRST) + first + room))):
            self._line(sheet, 4 + len(self.first) + y, index, new[index], old[index])
        below = sheet.height - 5
        sheet.put(3, below, self.KEYS, "faint")
        if len(self.names) > room:
            sheet.right(sheet.width - 3, below, [(f"{first + 1}-{first + room} of {len(self.names)} nodes", "faint")])
        self.draw_buttons(sheet, "change")

    def _line(self, sheet: Sheet, y: int, index: int, line: tuple[str, str, str], old: tuple[str, str, str]) -> None:
        name, value, meaning = line
        self.draw_row(sheet, y, index, name)
        sheet.put(26, y, value, "move b" if value != old[1] else "text")
        sheet.put(32, y, fmt.cut(meaning, sheet.width - 35), "faint")


def ask_job_settings(om: AppContext, job: JobView) -> None:
    """Open a job's settings dialog and send the changes to the engine."""
    assert om.view is not None

    def answered(said: tuple[str, ...] | None) -> None:
        if said:
            om.ask(_send(om, job, said), "settings")

    om.push_screen(JobSettingsDialog(job, om.view), answered)


async def _send(om: AppContext, job: JobView, said: tuple[str, ...]) -> None:
    text = await om.feed.client.set_job(job.id, said)
    om.sentence(f"settings {job.id}", f"{text}. {key_for('job.wishes')} changes it.")


def states(wishes: JobWishes, view: ClusterView) -> tuple[str, ...]:
    """Return the job's placement rule (MAY, ONLY or NOT) for each node."""
    known = {node_name(view, node.number): node.number for node in view.nodes}
    known |= {str(node.number): node.number for node in view.nodes}
    only, never = policy.numbers(wishes.only, known), policy.numbers(wishes.never, known)
    return tuple(NOT if node.number in never else ONLY if node.number in only else MAY for node in view.nodes)


def lines(state: JobSettings, names: Sequence[str]) -> list[tuple[str, str, str]]:
    """Return the name, value and description for each row of the job settings dialog."""
    wishes = state.wishes
    most = "any" if wishes.moves_hour < 0 else str(wishes.moves_hour)
    limited = ONLY in state.nodes
    return [
        ("priority", str(wishes.priority), "higher ones start and move first"),
        ("max-moves", most, "limit of automatic moves per hour"),
        ("hint", wishes.hint or "none", HINTS[wishes.hint]),
        *(
            (name, may, "excluded: others are marked only" if limited and may == MAY else MEANINGS[may])
            for name, may in zip(names, state.nodes, strict=True)
        ),
    ]


def changed(state: JobSettings, at: int, step: int) -> JobSettings:
    """Return the settings with row `at` advanced by `step` choices, wrapping around at the ends."""
    wishes = state.wishes
    match at:
        case 0:
            most = policy.PRIORITY_MOST
            priority = (wishes.priority + step + most) % (2 * most + 1) - most
            return replace(state, wishes=replace(wishes, priority=priority))
        case 1:
            return replace(state, wishes=replace(wishes, moves_hour=next_choice(MOVES, wishes.moves_hour, step)))
        case 2:
            hints = tuple(HINTS)
            hint = hints[(hints.index(wishes.hint) + step) % len(hints)]
            return replace(state, wishes=replace(wishes, hint=hint))
    nodes, order = list(state.nodes), (MAY, ONLY, NOT)
    nodes[at - len(FIRST)] = order[(order.index(nodes[at - len(FIRST)]) + step) % len(order)]
    return replace(state, nodes=tuple(nodes))


def words(before: JobSettings, after: JobSettings, names: Sequence[str]) -> tuple[str, ...]:
    """Return the `omview job` arguments that change `before` into `after`."""
    old, new = before.wishes, after.wishes
    found: list[str] = []
    for state, word, none in ((ONLY, "only", "any"), (NOT, "not", "none")):
        was, now = (_called(names, settings.nodes, state) for settings in (before, after))
        if was != now:
            found += [word, fold(now) or none]
    if old.priority != new.priority:
        found += ["priority", str(new.priority)]
    if old.moves_hour != new.moves_hour:
        found += ["max-moves", "any" if new.moves_hour < 0 else str(new.moves_hour)]
    if old.hint != new.hint:
        found += ["hint", new.hint or "none"]
    return tuple(found)


def _called(names: Sequence[str], states: Sequence[str], state: str) -> list[str]:
    return [name for name, said in zip(names, states, strict=True) if said == state]
