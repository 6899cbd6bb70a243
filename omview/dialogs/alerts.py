"""The dialog that shows the alert rules with their current matches, and tests new rules."""

from __future__ import annotations

import json
from typing import ClassVar

from textual.binding import Binding, BindingType

from omcore.errors import OmError
from omcore.types import AlertView, RuleView
from omview import format as fmt
from omview.dialogs.text_input import ScrolledDialog, draw_keys
from omview.model.cluster import node_name
from omview.widgets.sheet import Ink, Sheet

EXAMPLE = "load>4 for 60s -> notify, migrate best"


class AlertDialog(ScrolledDialog):
    """Lists the alert rules. The user can type another rule and press Enter for a dry run."""

    WIDTH, HEIGHT = 100, 26
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("enter", "try", show=False),
        Binding("ctrl+y", "copy", show=False),
    ]

    def __init__(self) -> None:
        super().__init__()
        self.rules: tuple[RuleView, ...] | None = None
        self.tried: RuleView | None = None
        self.error = ""

    def on_mount(self) -> None:
        super().on_mount()
        self.om.ask(self._ask(""), "alerts")

    async def _ask(self, rule: str) -> None:
        try:
            found = await self.om.feed.client.alerts(rule)
        except OmError as error:
            self.error = fmt.with_hint(error.text, error.hint)
        else:
            self.error = ""
            if rule:
                self.tried = found[0] if found else None  # an engine may know nothing of it
            else:
                self.rules = found
        if self.is_current:
            self.redraw()

    def action_try(self) -> None:
        """Ask the engine for a dry run of the typed rule."""
        if self.text.strip():
            self.om.ask(self._ask(self.text), "alerts")

    def action_copy(self) -> None:
        """Copy the line for config.toml to the clipboard."""
        if self.text.strip():
            self.app.copy_to_clipboard(f"alerts = [{json.dumps(self.text.strip(), ensure_ascii=False)}]")
            self.om.sentence("copy", "Copied the line for config.toml.")

    def typed(self) -> None:
        super().typed()
        self.tried, self.error = None, ""

    def draw(self, sheet: Sheet) -> None:
        width = sheet.width - 6
        sheet.put(3, 1, "Alert rules", "text b")
        sheet.right(sheet.width - 3, 1, [("stored in config.toml; active even when the app is closed", "faint")])
        self.draw_input(sheet, 3, ("try  ", "muted"), self.text[-(width - 8) :], (EXAMPLE, "faint"))
        sheet.put(3, 4, "─" * width, "line")
        self.draw_lines(sheet, 5, self._lines(width))
        draw_keys(sheet, (("enter", "test (dry run)"), ("ctrl+y", "copy for config.toml"), ("esc", "close")))

    def _lines(self, width: int) -> list[Ink]:
        if self.error:
            return [[(line, "busy")] for line in fmt.wrap(self.error, width, 4)]
        if self.tried is not None:
            return self._about(self.tried, width, tried=True)
        if self.text:
            return [[("Press enter to test the rule.", "muted")]]
        if self.rules is None:
            return [[("Asking the engine for its rules …", "muted")]]
        if not self.rules:
            return [[("No rules yet. In config.toml:", "muted")], [(f'alerts = ["{EXAMPLE}"]', "text")]]
        return [line for rule in self.rules for line in [*self._about(rule, width, tried=False), []]]

    def _about(self, rule: RuleView, width: int, *, tried: bool) -> list[Ink]:
        lines: list[Ink] = [[(fmt.cut(rule.rule, width), "text b")]]
        lines += [self._holds(alert, rule, tried=tried) for alert in rule.holds]
        if not rule.holds:
            lines.append([("· ", "faint"), ("matches nothing now", "muted")])
        if not rule.acts and not {"notify", "mark"}.issuperset(rule.deeds):
            lines.append([("· ", "faint"), ("locks and moves are only reported: alerts_act is false", "muted")])
        view = self.om.view
        for past in rule.past if view is not None else ():
            when = fmt.clock(past.at, False)
            name = node_name(view, past.node) if view is not None else ""
            after = f" and held {fmt.age(past.for_s)} more" if past.for_s else ""
            lines.append([("· ", "faint"), (when, "text"), (f"  would have fired for {name}{after}", "muted")])
        if rule.past_s and not rule.past:
            lines.append([("· ", "faint"), ("would not have fired in the last 24 hours", "muted")])
        return lines

    def _holds(self, alert: AlertView, rule: RuleView, *, tried: bool) -> Ink:
        view = self.om.view
        where = f" on {node_name(view, alert.node)}" if view is not None and rule.about != "nodes" else ""
        name = fmt.with_pid(fmt.cut_middle(alert.name, 24), alert.pid)
        since = "true now" if tried else f"for {fmt.age(alert.age_s)}" + ("" if alert.told else ", not long enough yet")
        mark = ("! ", "busy b") if alert.told or tried else ("… ", "faint")
        said = f"  {alert.said}" if alert.said and not tried else ""
        return [mark, (name, "text b"), (f"{where}  {since}{said}", "muted")]
