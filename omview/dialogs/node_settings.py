"""The dialog that edits the settings of nodes.  Only the changed settings are sent to the engine."""

from __future__ import annotations

from collections.abc import Container, Sequence
from typing import Any

import msgspec

from omcore.types import NodeSettings, NodeView, replace
from omview import format as fmt
from omview.dialogs.base import SettingsQuestion, next_choice
from omview.model.node_words import settings_sentence
from omview.widgets.sheet import Sheet

FLAGS = {
    "balance": ("jobs leave only manually", "jobs leave automatically when it is loaded"),
    "stay": ("balancing may take jobs away", "nothing leaves it automatically"),
    "lstay": ("its own jobs may leave like guests", "its own jobs do not leave automatically"),
    "block": ("guests may come", "refuses guests, even manual moves"),
    "quiet": ("it takes part in balancing", "no part in balancing"),
    "together": ("single processes of its jobs may leave", "its jobs leave whole, not process by process"),
}
"""What each switch means while it is off, and while it is on."""
SPEEDS = (0.0, 0.1, 0.2, 0.5, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 8.0)
GUESTS = (-1, 0, 1, 2, 3, 4, 6, 8, 12, 16, 32, 64, 128)
LENDS = {"": "it takes guests at any time", "idle": "it takes guests while nobody uses it"}
NIGHT = "19:00-07:00"
NAMES = ("balance", "stay", "lstay", "block", "quiet", "max-guests", "speed", "together", "lend")
"""The settings in display order. Append new ones, because users reach the others by a fixed number of key presses."""


class SettingRow(msgspec.Struct, frozen=True):
    """One setting as the dialog shows it."""

    name: str
    value: str
    meaning: str


class SettingsDialog(SettingsQuestion):
    """Edits node settings. The result is the changes as `omview node` arguments, or None if cancelled."""

    BAR = "busy"
    HEIGHT = 20

    def __init__(self, nodes: Sequence[NodeView]) -> None:
        """Edit one or more nodes. A setting that differs between them is left alone unless the user changes it."""
        super().__init__(range(len(NAMES)))
        self.nodes, self.node = nodes, nodes[0]
        self.chosen = self.node.info.settings
        told = [lines(node.info.settings, [node]) for node in nodes]
        self.mixed = {
            line.name for line, *others in zip(*told, strict=True) if {each.value for each in others} - {line.value}
        }
        self.evened: set[str] = set()  # mixed settings that will get the same value on all nodes

    def answer(self) -> tuple[str, ...]:
        return words(self.node.info.settings, self.chosen, self.evened)

    def action_change(self, step: int) -> None:
        """Change the selected setting without sending it. A mixed setting first takes the first node's value."""
        name = NAMES[self.at]
        if name in self.mixed - self.evened:
            self.evened.add(name)
        elif name == "lend":  # hours that were set by command stay among the choices
            choices = list(dict.fromkeys((*LENDS, NIGHT, self.node.info.settings.lend)))
            lend = choices[(choices.index(self.chosen.lend) + step) % len(choices)]
            before = self.node.info.settings
            self.chosen = replace(self.chosen, lend=lend, reclaimed=before.reclaimed and lend == before.lend)
        else:
            self.chosen = changed(self.chosen, name, step)
        self.redraw()

    def draw(self, sheet: Sheet) -> None:
        names = fmt.some([node.name for node in self.nodes])
        title = f"Settings of {names}."
        sheet.put(3, 1, fmt.cut(title, sheet.width - 7), "text b")
        settings = self.node.info.settings
        if not self.mixed - self.evened:
            spec = "busy" if settings.drain or settings.isolated else "text"
            sheet.put(3, 2, fmt.cut(settings_sentence(self.chosen), sheet.width - 5), spec)
        before = {line.name: line.value for line in lines(settings, self.nodes)}
        for index, line in enumerate(lines(self.chosen, self.nodes)):
            y = 4 + index
            self.draw_row(sheet, y, index, line.name)
            new = line.value != before[line.name] or line.name in self.evened
            value = "-" if line.name in self.mixed - self.evened else line.value
            sheet.put(16, y, value, "move b" if new else "text b" if value != "off" else "text")
            sheet.put(28, y, fmt.cut(line.meaning, sheet.width - 30), "faint")
        keys = self.KEYS + ("; - mixed, left unchanged" if self.mixed else "")
        sheet.put(3, 4 + len(NAMES) + 1, keys, "faint")
        self.draw_buttons(sheet, "set")


def lines(settings: NodeSettings, nodes: Sequence[NodeView]) -> list[SettingRow]:
    """Return all settings in the order of `NAMES`."""
    found = [
        SettingRow(name, "on", on) if getattr(settings, name) else SettingRow(name, "off", off)
        for name, (off, on) in FLAGS.items()
    ]
    most = "auto" if settings.guests_most < 0 else str(settings.guests_most)
    found.append(SettingRow("max-guests", most, "guest limit; auto: from config.toml"))
    speed = f"{settings.speed:g}" if settings.speed else "auto"
    speeds = [node.sample.speed for node in nodes]
    more = f" to {max(speeds):.3g}" if len(nodes) > 1 else ""
    found.append(SettingRow("speed", speed, f"of a core; currently: {min(speeds):.3g}{more}"))
    lent = LENDS.get(settings.lend, "it takes guests during these hours")
    found.append(SettingRow("lend", settings.lend or "always", lent + "; not now" * settings.reclaimed))
    return sorted(found, key=lambda line: NAMES.index(line.name))


def changed(settings: NodeSettings, name: str, step: int) -> NodeSettings:
    """Return the settings with `name` changed: a flag is toggled, and a number moves to the next choice."""
    if name in FLAGS:
        toggled: dict[str, Any] = {name: not getattr(settings, name)}
        return replace(settings, **toggled)
    if name == "speed":
        return replace(settings, speed=next_choice(SPEEDS, settings.speed, step))
    return replace(settings, guests_most=int(next_choice(GUESTS, settings.guests_most, step)))


def words(before: NodeSettings, after: NodeSettings, also: Container[str] = ()) -> tuple[str, ...]:
    """Return the `omview node` arguments that change `before` into `after`.

    Names in `also` are included even if they did not change.
    """
    found: list[str] = []
    for name in FLAGS:
        if name in also or bool(getattr(before, name)) != bool(getattr(after, name)):
            found += [name, "on" if getattr(after, name) else "off"]
    if "max-guests" in also or before.guests_most != after.guests_most:
        found += ["max-guests", "auto" if after.guests_most < 0 else str(after.guests_most)]
    if "speed" in also or before.speed != after.speed:
        found += ["speed", f"{after.speed:g}" if after.speed else "auto"]
    if "lend" in also or before.lend != after.lend:
        found += ["lend", after.lend or "always"]
    return tuple(found)
