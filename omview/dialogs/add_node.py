"""Adding a machine to the cluster from the app: asks first, then does what `omview add` does."""

from __future__ import annotations

from typing import ClassVar

from textual.binding import Binding, BindingType

from omcore.client import Elsewhere
from omcore.errors import OmError, Refused
from omview import format as fmt
from omview.commands import key_for
from omview.context import AppContext, confirm
from omview.dialogs.base import Confirm, buttons
from omview.dialogs.node_actions import node_at
from omview.dialogs.text_input import TypedDialog, draw_keys
from omview.widgets.sheet import Sheet
lazy from omcore.common.ssh import check_host
lazy from omcore.engine.launch import connect_or_start
lazy from omview.ssh_join import bring_in

TEXT = (
    "This installs the same omview in your home directory there, and starts its engine. Then programs can move "
    "between it and this machine. To undo it, use omview remove."
)
LOGIN = "ssh must be able to log in with a key or an agent; the app cannot ask for a password."
EXAMPLE = "ana@ash"


class AddDialog(Confirm):
    """Asks whether to add a machine to the cluster. `no_label` is the label of the No button."""

    WIDTH, HEIGHT = 76, 11

    def __init__(self, host: str, no_label: str) -> None:
        super().__init__()
        self.host, self.no_label = host, no_label

    def draw(self, sheet: Sheet) -> None:
        sheet.ink(
            3, 1, [("Add ", "text b"), (fmt.cut_middle(self.host, 40), "move b"), (" to your cluster?", "text b")]
        )
        sheet.paragraph(3, 3, TEXT, sheet.width - 7, 4)
        buttons(sheet, sheet.height - 3, self.no_label, "Add it", on_no=self.on_no)


class NameDialog(TypedDialog[str]):
    """Asks for the ssh host name of a machine to add."""

    WIDTH, HEIGHT = 76, 11
    BINDINGS: ClassVar[list[BindingType]] = [Binding("enter", "take", show=False)]

    def __init__(self) -> None:
        super().__init__()
        self.error = ""

    def typed(self) -> None:
        self.error = ""

    def action_take(self) -> None:
        """Accept the typed name, if it is valid."""
        if host := self.text.strip():
            try:
                self.dismiss(check_host(host))
            except OmError as error:
                self.error = f"{error.text} Write it {error.hint}."
                self.redraw()

    def draw(self, sheet: Sheet) -> None:
        width = sheet.width - 6
        sheet.put(3, 1, "Add a machine over ssh", "text b")
        shown = self.text if fmt.cells(self.text) < width - 10 else "…" + self.text[-(width - 12) :]
        self.draw_input(sheet, 3, ("machine  ", "muted"), shown, (EXAMPLE, "faint"))
        sheet.put(3, 4, "─" * width, "line")
        sheet.paragraph(3, 5, self.error or LOGIN, width, 3, "busy" if self.error else "muted")
        draw_keys(sheet, (("enter", "continue"), ("esc", "clear, close")))


def ask_add(om: AppContext) -> None:
    """Ask, then add the machine under the cursor."""
    node = node_at(om)
    if node is not None:
        _ask(om, node.id, "View only")


def ask_name(om: AppContext) -> None:
    """Ask for the name of a machine, then add it."""
    om.push_screen(NameDialog(), lambda host: _ask(om, host, "Cancel") if host else None)


def _ask(om: AppContext, host: str, no_label: str) -> None:
    confirm(om, AddDialog(host, no_label), lambda: _add(om, host), "add")


async def _add(om: AppContext, host: str) -> None:
    """Add a machine like `omview add`, but never ask for a password.

    Machines watched with --agentless form no cluster. In that mode, the new machine joins the local engine's cluster.
    """
    if Elsewhere.looking:  # else it would be refused after the installation there
        raise Refused("This omview is read-only.", "It was started with --look.")
    name, key = host.rpartition("@")[2], f"add {host}"

    def say(text: str) -> None:
        om.sentence(key, f"{name}: {text}.", spec="move", sticky=True)

    say("logging in")
    looking = om.view is not None and any(node.view_only for node in om.view.nodes)
    try:
        async with await connect_or_start(here=looking) as client:
            text = await bring_in(client, host, again=False, look=False, program=None, say=say, alone=True)
    except OmError:
        om.toasts = [toast for toast in om.toasts if toast.key != key]  # remove the progress toast
        raise
    om.sentence(key, f"{text} To see it: {key_for('app.quit')}, then omview." if looking else text)
