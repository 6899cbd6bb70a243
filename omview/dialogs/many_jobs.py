"""The dialog that confirms a bulk action on jobs or processes, and the requests that carry it out."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Sequence

from omcore.errors import OmError
from omcore.language.fields import Seen
from omcore.language.signals import signal_name
from omcore.types import NO_CHOICE, JobView, NodeView
from omview import format as fmt
from omview.background import start_worker
from omview.commands import key_for
from omview.context import AppContext
from omview.dialogs.base import ListQuestion
from omview.dialogs.job_actions import move
from omview.model.bulk import ASKING, BulkAction, Item, in_order, items, of_jobs, planned, spread
from omview.model.cluster import jobs_away, node_name
from omview.widgets.sheet import Ink, Sheet

TITLES: dict[BulkAction, str] = {
    "move": "Move {} to the best node for each?",
    "home": "Bring {} home?",
    "lock": "Lock {}? They stay where they are.",
    "unlock": "Unlock {}? They may move again.",
    "stop": "Stop {}? Press {} again to continue them.",
    "continue": "Continue {}?",
    "kill": "Send {} to {}?",
}
SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1, signal.SIGKILL)
PLANS_AT_ONCE = 8


class ManyDialog(ListQuestion[tuple[list[Item], int], Item]):
    """Confirms an action on several jobs. The result is the eligible items and the signal, or None if cancelled."""

    def __init__(self, action: BulkAction, found: list[Item]) -> None:
        super().__init__(found)
        self.action = action
        self.BAR = "bad" if action == "kill" else "move" if action in {"move", "home"} else "accent"
        self.signal = 0

    def on_mount(self) -> None:
        super().on_mount()
        if self.action in {"move", "home"}:
            start_worker(self, self._plan, group="plans")

    async def _plan(self) -> None:
        gate = asyncio.Semaphore(PLANS_AT_ONCE)

        async def one(item: Item) -> None:
            assert item.job is not None
            async with gate:
                try:
                    plan = planned(item, self.action, await self.om.feed.client.plan(item.job.id, NO_CHOICE))
                except OmError as error:
                    plan = planned(item, self.action, error.text)
            self.items = spread(in_order(plan if each is item else each for each in self.items))
            self.redraw()

        await asyncio.gather(*(one(item) for item in self.items if item.note == ASKING))

    def answer(self) -> tuple[list[Item], int]:
        return self.able, int(SIGNALS[self.signal])

    def action_choose(self, step: int) -> None:
        """Choose another signal, or scroll."""
        if self.action == "kill":
            self.signal = max(0, min(len(SIGNALS) - 1, self.signal + step))
            self.redraw()
        else:
            super().action_choose(step)

    def draw(self, sheet: Sheet) -> None:
        able = self.able
        noun = "job" if all(item.job for item in self.items) else "process"
        many = fmt.count(len(self.items), noun, "processes" if noun == "process" else "")
        name = SIGNALS[self.signal].name.removeprefix("SIG")
        title = TITLES[self.action].format(*((name, many) if self.action == "kill" else (many, key_for("job.stop"))))
        frozen = sum(item.freeze_s or 0.0 for item in able)
        foot: Ink = []
        if frozen:
            foot.append((f"   frozen about {fmt.about(frozen)} in total", "muted"))
        if self.action == "kill":
            foot.append(("   ↑ ↓ another signal", "faint"))
        words = f"bring {len(able)} home" if self.action == "home" else f"{self.action} {len(able)}"
        self.draw_list(sheet, title, foot, f"Yes, {words}")

    def draw_line(self, sheet: Sheet, y: int, item: Item) -> None:
        view = self.om.view
        where = node_name(view, item.node) if view else ""
        x = sheet.ink(3, y, [("✓ " if item.able else "· ", "accent" if item.able else "faint")])
        pid = fmt.pid_suffix(item.pid)
        sheet.ink(x, y, [(fmt.cut_middle(item.name, 28 - len(pid)), "text b"), (pid, "muted")])
        x = sheet.put(34, y, fmt.cut_middle(where, 14), "text")
        if item.dest is not None and view:
            x = sheet.ink(x, y, [(" → ", "muted"), (fmt.cut_middle(node_name(view, item.dest), 14), "text b")])
            sheet.ink(x + 2, y, [("frozen about ", "muted"), (fmt.about(item.freeze_s or 0.0), "text")])
        elif item.note:
            sheet.put(x + 2, y, fmt.cut(item.note, sheet.width - x - 5), "muted" if item.note == ASKING else "busy")


def ask_many(om: AppContext, action: BulkAction, chosen: Sequence[Seen]) -> None:
    """Ask for confirmation, then apply `action` to the chosen processes or their jobs."""
    _ask(om, action, items(action, chosen))


def ask_all_home(om: AppContext, nodes: Sequence[NodeView]) -> None:
    """Bring the jobs home that have their home on these nodes and run elsewhere, after confirmation."""
    away = [job for node in nodes for job in jobs_away(om.view, node.number)] if om.view is not None else []
    if away:
        _ask(om, "home", of_jobs("home", away))
    else:
        om.sentence("home", f"No job of {fmt.some([node.name for node in nodes])} is away.")


def ask_gather(om: AppContext, family: Sequence[JobView]) -> None:
    """Bring a job and its parts home, after confirmation."""
    _ask(om, "home", of_jobs("home", family))


def _ask(om: AppContext, action: BulkAction, found: list[Item]) -> None:
    om.push_screen(ManyDialog(action, found), lambda answer: _answered(om, action, answer))


def _answered(om: AppContext, action: BulkAction, answer: tuple[list[Item], int] | None) -> None:
    if answer is None:
        return
    able, number = answer
    if action in {"move", "home"}:
        for item in able:
            if item.job is not None and item.dest is not None:
                move(om, item.job, item.dest)
    else:
        om.ask(_do(om, action, able, number), f"{action} many")


async def _do(om: AppContext, action: BulkAction, able: list[Item], number: int) -> None:
    """Apply the action to each item in turn, continuing after errors."""
    client, done, wrong = om.feed.client, 0, ""
    number = {"stop": int(signal.SIGSTOP), "continue": int(signal.SIGCONT)}.get(action, number)
    for item in able:
        try:
            if item.job is None:
                await client.signal_process(item.key, number)
            elif action in {"lock", "unlock"}:
                await client.lock(item.job.id, action == "lock")
            elif waits := await client.send_signal(item.job.id, number):
                wrong = wrong or f" {waits}"
                continue
            done += 1
        except OmError as error:
            wrong = wrong or f" {item.name}: {error.text}"
    word = {"lock": "Locked", "unlock": "Unlocked", "stop": "Stopped", "continue": "Continued"}.get(
        action, f"Sent {signal_name(number)} to"
    )
    om.sentence(f"{action} many", f"{word} {done} of {len(able)}.{wrong}", spec="busy" if wrong else "accent")
