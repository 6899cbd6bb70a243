"""The dialog that confirms switching `stay`, `block` or `drain` for several nodes, with the effect on each."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Literal

import msgspec

from omcore.errors import OmError
from omcore.types import ClusterView, DrainView, NodeState, NodeView, replace
from omview import format as fmt
from omview.background import start_worker
from omview.dialogs.base import ListQuestion
from omview.dialogs.drain import summary
from omview.model.cluster import jobs_on
from omview.widgets.sheet import Ink, Sheet

Setting = Literal["stay", "block", "drain"]

TITLES: dict[tuple[Setting, bool], str] = {
    ("stay", True): "Stay: stop automatic moves from {}?",
    ("stay", False): "Allow automatic moves from {} again?",
    ("block", True): "Block: refuse guests on {}?",
    ("block", False): "Accept guests on {} again?",
    ("drain", True): "Drain: move all jobs off {} and accept no new ones?",
    ("drain", False): "Undrain: accept jobs on {} again?",
}
YES: dict[tuple[Setting, bool], str] = {
    ("stay", True): "stay on {}",
    ("stay", False): "end stay on {}",
    ("block", True): "block {}",
    ("block", False): "unblock {}",
    ("drain", True): "drain {}",
    ("drain", False): "undrain {}",
}
DONE: dict[tuple[Setting, bool], str] = {
    ("stay", True): "Nothing leaves {} automatically now.",
    ("stay", False): "Jobs may leave {} automatically again.",
    ("block", True): "No guests come to {} now.",
    ("block", False): "Guests may come to {} again.",
}
PLANS_AT_ONCE = 8
ASKING = "asking where its jobs could go …"


class Subject(msgspec.Struct, frozen=True):
    """A tagged node, and what the action means for it."""

    node: NodeView
    able: bool
    note: str


class NodesDialog(ListQuestion[list[NodeView], Subject]):
    """Confirms an action on several nodes. The result is the eligible nodes, or None if cancelled."""

    BAR = "busy"

    def __init__(self, name: Setting, on: bool, nodes: Sequence[NodeView]) -> None:
        self.what: tuple[Setting, bool] = (name, on)
        super().__init__(sorted((self._subject(node) for node in nodes), key=lambda subject: subject.able))

    def _subject(self, node: NodeView) -> Subject:
        name, on = self.what
        if node.state is NodeState.LOST:
            return Subject(node, False, "it is not responding")
        if getattr(node.info.settings, name) is on:
            return Subject(node, False, "already set")
        return Subject(node, self.what != ("drain", True), ASKING if self.what == ("drain", True) else "")

    def on_mount(self) -> None:
        super().on_mount()
        if self.what == ("drain", True):
            start_worker(self, self._plan, group="plans")

    async def _plan(self) -> None:
        gate = asyncio.Semaphore(PLANS_AT_ONCE)

        async def one(subject: Subject) -> None:
            told = subject
            async with gate:
                try:
                    async for plan in self.om.feed.client.drain_node(str(subject.node.number), "plan"):
                        told = replace(subject, able=True, note=leaving(subject.node.name, plan))
                except OmError as error:
                    told = replace(subject, note=error.text)
            self.items = [told if each is subject else each for each in self.items]
            self.redraw()

        await asyncio.gather(*(one(subject) for subject in self.items if subject.note == ASKING))

    def answer(self) -> list[NodeView]:
        return [subject.node for subject in self.able]

    def draw(self, sheet: Sheet) -> None:
        foot: Ink = []
        if self.what == ("drain", True):
            foot = [("   jobs move to the remaining nodes if they have room", "muted")]
            if self.om.view is not None and not self._others(self.om.view):
                foot = [("   there is no other node to which jobs could go", "busy")]
        title, yes = TITLES[self.what].format(fmt.count(len(self.items), "node")), YES[self.what]
        self.draw_list(sheet, title, foot, f"Yes, {yes.format(len(self.able))}")

    def _others(self, view: ClusterView) -> bool:
        """Return True if a node is left that may take jobs."""
        these = {subject.node.number for subject in self.items}
        return any(node.number not in these and node.state is NodeState.UP and node.can_guest for node in view.nodes)

    def draw_line(self, sheet: Sheet, y: int, item: Subject) -> None:
        node = item.node
        sheet.ink(3, y, [("✓ " if item.able else "· ", "accent" if item.able else "faint")])
        sheet.right(9, y, [(str(node.number), "muted")])
        sheet.put(10, y, fmt.cut_middle(node.name, 16), "text b")
        note = item.note
        if not note and self.om.view is not None:
            here = jobs_on(self.om.view, node.number)
            guests = sum(job.home != node.number for job in here)
            note = (
                (fmt.count(len(here), "job") if here else "no jobs")
                + " there"
                + (f", {fmt.count(guests, 'guest')}" if guests else "")
            )
        sheet.put(28, y, fmt.cut(note, sheet.width - 31), "text" if item.able else "busy")


def leaving(name: str, plan: DrainView) -> str:
    """Return in a line what a drain of the node would do."""
    stay = fmt.some([row.name for row in plan.staying])
    return summary(name, plan).partition(". ")[0] + (f"; {stay} cannot" if stay else "")
