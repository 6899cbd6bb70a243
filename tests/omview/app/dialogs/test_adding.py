"""Machines that are only looked at: what is offered on them, and the key that makes one a member."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest

from omcore.client import Elsewhere
from omcore.errors import OmError
from omcore.types import VIEW_ONLY, ClusterView, NodeId, replace
from omview.commands import Situation, footer
from omview.dialogs.add_node import AddDialog
from omview.model.palette import offers
from tests.support import demo
from tests.support.appkit import running, shows, text, until

ACTING = {"node.move", "node.settings", "node.drain", "node.block", "job.migrate", "session.tell", "session.disconnect"}


def looked_at() -> ClusterView:
    nodes = [
        replace(node, id=NodeId(f"ana@{node.name}"), can_guest=False, why_not=VIEW_ONLY, view_only=True)
        for node in demo.view().nodes
    ]
    return demo.view(nodes=tuple(nodes), jobs=(), moves=(), engine="agentless", me=NodeId(""))


@pytest.mark.parametrize("screen", ["cluster", "node", "processes", "sessions"])
def test_nothing_that_acts_is_offered_where_there_is_no_engine(screen: str) -> None:
    now = Situation(screen, nodes=3, rows=3, view_only=True)
    assert not ACTING & {command.id for command in footer(now)}
    able = {offer.command.id for offer in offers(now) if offer.able}
    assert not ACTING & able
    assert ("node.add" in able) is (screen in ("cluster", "node"))
    assert "node.add" not in {offer.command.id for offer in offers(replace(now, view_only=False))}


class Adding:
    """Stands where `omview add` would: `added` has host, whether nobody types there, and whether the engine is ours."""

    def __init__(self) -> None:
        self.added: list[tuple[str, bool, bool]] = []
        self.failure: OmError | None = None
        self._here = False

    @asynccontextmanager
    async def _engine(self) -> Any:
        yield None

    async def connect_or_start(self, *, here: bool) -> Any:
        self._here = here
        return self._engine()

    async def bring_in(self, client: object, host: str, *, alone: bool, **_: object) -> str:
        if self.failure is not None:
            raise self.failure
        self.added.append((host, alone, self._here))
        return f"{host}: it is now node 2 of this cluster."


@pytest.fixture
def adding(monkeypatch: pytest.MonkeyPatch) -> Adding:
    made = Adding()
    monkeypatch.setattr("omview.dialogs.add_node.connect_or_start", made.connect_or_start)
    monkeypatch.setattr("omview.dialogs.add_node.bring_in", made.bring_in)
    return made


async def test_one_key_adds_the_machine_under_the_cursor_after_a_question(adding: Adding) -> None:
    async with running(demo.DemoClient(looked_at())) as (app, pilot):
        await pilot.press("A")
        await shows(app, pilot, "Add ana@atlas to your cluster?")
        await pilot.press("enter")
        assert adding.added == []
        await pilot.press("A", "y")
        await shows(app, pilot, "ana@atlas: it is now node 2 of this cluster.")
        assert adding.added == [("ana@atlas", True, True)]  # not into what is looked at


@pytest.mark.parametrize("view", [demo.view, looked_at])
async def test_a_machine_is_added_by_its_name_after_a_question(adding: Adding, view: Callable[[], ClusterView]) -> None:
    async with running(demo.DemoClient(view()), "N", *"ash", "enter") as (app, pilot):
        await shows(app, pilot, "Add ash to your cluster?")
        await pilot.press("enter")
        await until(pilot, lambda: not isinstance(app.screen, AddDialog))
        assert adding.added == []
        await pilot.press("N", *"ash", "enter", "y")
        await shows(app, pilot, "ash: it is now node 2 of this cluster.")
        assert adding.added == [("ash", True, view is looked_at)]


async def test_what_is_no_name_is_said_before_anybody_is_asked(adding: Adding) -> None:
    async with running(demo.DemoClient(), "N", "minus", *"oProxy", "enter") as (app, pilot):
        await shows(app, pilot, "'-oProxy' is not a valid host name")
        await pilot.press("ctrl+u", *"ash", "enter")
        await shows(app, pilot, "Add ash to your cluster?")


async def test_a_machine_that_does_not_come_is_not_logged_in_to_any_more(adding: Adding) -> None:
    adding.failure = OmError("ash is off.")
    async with running(demo.DemoClient(), "N", *"ash", "enter", "y") as (app, pilot):
        await shows(app, pilot, "ash is off.")
        assert "logging in" not in text(app)


async def test_one_who_may_only_look_adds_nothing(adding: Adding, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Elsewhere, "looking", True)
    async with running(demo.DemoClient(), "N", *"ash", "enter", "y") as (app, pilot):
        await shows(app, pilot, "This omview is read-only.")
        assert adding.added == []


async def test_what_needs_an_engine_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running(demo.DemoClient(looked_at()), "D") as (app, pilot):
        await shows(app, pilot, "This machine has no engine and is read-only")


async def test_a_process_there_is_not_said_to_be_adoptable() -> None:
    async with running(demo.DemoClient(looked_at()), "3") as (app, pilot):
        await shows(app, pilot, "no engine and is read-only")
        assert "m adopts it" not in text(app)
