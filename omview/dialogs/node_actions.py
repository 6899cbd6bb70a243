"""Commands on a node: its settings, draining, and automatic balancing."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from omcore.errors import OmError
from omcore.types import DrainView, Leaving, NodeView
from omcore.types.losses import Accepted
from omview import format as fmt
from omview import own_programs
from omview.commands import key_for
from omview.context import AppContext, confirm
from omview.dialogs.job_actions import agrees_to
from omview.losses import consent_to, kept_by_losses
from omview.model.terminals import way_back, without_terminal
from omview.own_programs import Programs
lazy from omview.dialogs.balance import BalanceDialog
lazy from omview.dialogs.drain import DrainDialog, UndrainDialog, harm
lazy from omview.dialogs.many_nodes import DONE, NodesDialog
lazy from omview.dialogs.node_settings import SettingsDialog

if TYPE_CHECKING:
    from omview.dialogs.many_nodes import Setting

MEANINGS = {
    ("stay", True): "Nothing leaves {name} automatically now.",
    ("stay", False): "Jobs may leave {name} automatically again.",
    ("block", True): "No guests come to {name} now.",
    ("block", False): "{name} takes guests again.",
}


def node_at(om: AppContext) -> NodeView | None:
    """Return the chosen node."""
    return next((node for node in om.view.nodes if node.number == om.node), None) if om.view is not None else None


def toggle(om: AppContext, name: Setting, tagged: Sequence[NodeView]) -> None:
    """Switch a setting of the chosen node at once, or of the tagged nodes after one question."""
    node = node_at(om)
    if tagged:
        _ask_nodes(om, name, tagged)
    elif node is not None:
        on = not getattr(node.info.settings, name)
        om.ask(_set(om, node, (name, "on" if on else "off"), MEANINGS[name, on].format(name=node.name)), "settings")


def ask_settings(om: AppContext, tagged: Sequence[NodeView]) -> None:
    """Open the settings dialog for the tagged nodes or the selected one, and send the changes."""
    node = node_at(om)
    nodes = tagged or ([node] if node is not None else [])

    def answered(words: tuple[str, ...] | None) -> None:
        if words and tagged:
            said = ", ".join(f"{name} {value}" for name, value in zip(words[::2], words[1::2], strict=True))
            om.ask(_set_all(om, tagged, words, f"{{}}: {said} now.", "node.settings"), "settings")
        elif words:
            om.ask(_set(om, nodes[0], words, ""), "settings")

    if nodes:
        om.push_screen(SettingsDialog(nodes), answered)


def _ask_nodes(om: AppContext, name: Setting, tagged: Sequence[NodeView]) -> None:
    """Ask once for all tagged nodes: switch a setting off if all have it, else on."""
    on = not all(getattr(node.info.settings, name) for node in tagged)

    def answered(nodes: list[NodeView] | None) -> None:
        if nodes is None:
            return
        if name != "drain":
            om.ask(_set_all(om, nodes, (name, "on" if on else "off"), DONE[name, on], f"node.{name}"), "settings")
            return
        for node in nodes:
            work = _drain(om, node, None, adopts=False) if on else _follow(om, node, "undrain", Programs())
            om.ask(work, f"drain {node.number}")

    om.push_screen(NodesDialog(name, on, tagged), answered)


async def _set(om: AppContext, node: NodeView, words: tuple[str, ...], text: str) -> None:
    said = await om.feed.client.set_node(str(node.number), words)  # numbers are unique; names may not be
    command = f"node.{words[0]}" if words[0] in {"stay", "block"} else "node.settings"
    om.sentence(f"set {node.number}", f"{text or said + '.'} Press {key_for(command, om.current_mode)} to undo.")


def ask_balance(om: AppContext) -> None:
    """After confirmation, turn automatic balancing on for all nodes, or off if it is already on everywhere."""
    nodes = [node for node in om.view.nodes if not node.view_only] if om.view is not None else []
    on = not all(node.info.settings.balance for node in nodes)
    text = "{} balance the load now." if on else "{} leave jobs where they are now."
    words = "balance", "on" if on else "off"
    if nodes:
        confirm(om, BalanceDialog(len(nodes), on), lambda: _set_all(om, nodes, words, text, "node.balance"), "balance")


async def _set_all(om: AppContext, nodes: Sequence[NodeView], words: tuple[str, ...], text: str, command: str) -> None:
    """Apply settings to each node and report failures. `text` has a placeholder for the count that succeeded."""
    client = om.feed.client
    told = await asyncio.gather(*(client.set_node(str(node.number), words) for node in nodes), return_exceptions=True)
    failed = [(node, error) for node, error in zip(nodes, told, strict=True) if isinstance(error, BaseException)]
    text = text.format(fmt.count(len(nodes) - len(failed), "node"))
    if failed:
        node, error = failed[0]
        if not isinstance(error, OmError):
            raise error
        text += f" {len(failed)} failed: {node.name}: {error.text}"
    om.sentence(
        command, f"{text} Press {key_for(command, om.current_mode)} to undo.", spec="busy" if failed else "accent"
    )


def ask_drain(om: AppContext, tagged: Sequence[NodeView]) -> None:
    """Ask whether to drain the selected or tagged nodes, or to undrain them if they are drained."""
    node = node_at(om)
    if tagged:
        _ask_nodes(om, "drain", tagged)
    elif node is not None:
        om.ask(_undrain(om, node) if node.info.settings.drain else _plan(om, node), "drain")


async def _plan(om: AppContext, node: NodeView) -> None:
    dialog = DrainDialog(node)
    confirm(om, dialog, lambda: _drain(om, node, dialog.programs, dialog.adopts), "drain")
    try:
        async for plan in om.feed.client.drain_node(str(node.number), "plan"):
            dialog.arrived(plan)
    except OmError:
        if dialog.is_current:
            dialog.dismiss(None)
        raise
    with suppress(OmError):  # on failure, no sessions are listed
        dialog.seen(tuple(one for one in (await om.feed.client.sessions(node.number)).sessions if one.tty))
    dialog.programs = await own_programs.find(om.feed.client, node.number)
    dialog.redraw()


async def _drain(om: AppContext, node: NodeView, programs: Programs | None, adopts: bool) -> None:
    if programs is None:  # the user has answered before they were found
        programs = await own_programs.find(om.feed.client, node.number)
    left = await own_programs.adopt_all(om.feed.client, programs) if adopts else programs
    await _follow(om, node, "drain", left, before=programs)


async def _undrain(om: AppContext, node: NodeView) -> None:
    dialog = UndrainDialog(node)
    confirm(om, dialog, lambda: _follow(om, node, "undrain", Programs()), "drain")
    with suppress(OmError):  # then the jobs are not named
        async for last in om.feed.client.drain_node(str(node.number), "look"):
            dialog.arrived(last)


async def _follow(
    om: AppContext, node: NodeView, what: str, programs: Programs, accept: Accepted = (), before: Programs | None = None
) -> None:
    """Show the progress of a drain, and its result.  Then ask about the jobs that a loss has kept."""
    key, last = f"drain {node.number}", None
    async for last in om.feed.client.drain_node(str(node.number), what, accept=accept):
        gone = sum(row.state is Leaving.LEFT for row in last.rows)
        verb = "Draining" if what == "drain" else "Filling"
        words = f"  {gone} of {fmt.count(len(last.rows), 'job')}"
        om.toast(key, [[(f"» {verb} ", "move b"), (node.name, "text b"), (words, "text")]], spec="move", sticky=True)
    if last is not None:
        if before is not None and programs.are_none:
            programs = await own_programs.find_later(om.feed.client, node.number, before)
        unsafe = last.staying or last.late or last.unseen or last.dependent or last.daemons or not programs.are_none
        om.sentence(key, ending(last, what, programs), spec="busy" if unsafe else "accent")
        if what == "undrain" and om.view is not None:
            for job in [job for job in without_terminal(om.view) if job.home == node.number][:3]:
                om.sentence(f"attach {job.id}", way_back(om.view, job))
        agreed = [
            row
            for row in kept_by_losses(last, accept)
            if await agrees_to(om, "Move", row.name, [loss.text for loss in row.losses])
        ]
        if agreed:
            await _follow(om, node, what, programs, accept + consent_to(agreed), before)


def ending(last: DrainView, what: str, programs: Programs) -> str:
    """Return how a drain ended, and how to undo it.  `programs` are not jobs, and have stayed."""
    gone, name = sum(row.state is Leaving.LEFT for row in last.rows), last.name
    if last.staying:
        first = last.staying[0]
        late = " The deadline passed." if last.late else ""
        return f"{name}: {last.obstacle}.{late} {first.name}: {first.why}."
    if last.unseen:
        first = last.unseen[0]
        return f"{name} is empty, but {first.name} may not run: {first.unseen}."
    if what == "undrain":
        return f"{name} is no longer drained. {fmt.count(gone, 'job')} came back."
    left = f" {fmt.count(gone, 'job')} left it." if gone else ""
    if words := harm(last, programs):
        return f"{name} has no jobs.{left} {words}"
    return f"{name} is empty and safe to reboot.{left} Press {key_for('node.drain')} to undrain."
