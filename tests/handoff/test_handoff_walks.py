"""Long random walks of the real handoff machines, beyond what can be explored whole; hypothesis shrinks a bad one."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule

from omcore.types import replace
from tests.handoff.explorer import Bounds, Explorer, Healer, Violation, World
from tests.handoff.kit import source_resumes_on_a_timeout

pytestmark = pytest.mark.usefixtures("no_search_for_cycles")

HARD: dict[str, Any] = {
    "engine_crashes": 2,
    "node_crashes": 2,
    "sync_failures": 1,
    "deaths": 1,
    "failures": 2,
    "cancels": 1,
    "eager": True,
}
WORLDS = st.sampled_from(
    [
        Bounds(moves=("d", "s", "d"), exits=1, decisions=2, oaths=1, **HARD),
        Bounds(moves=("d", "h", "s"), exits=1, decisions=2, **HARD),
        Bounds(home="s", moves=("d", "s"), decisions=2, **HARD),
        Bounds(home="d", moves=("d", "s"), locks=True, decisions=2, **HARD),
        Bounds(moves=("d",), locks=True, decisions=2, oaths=1, **HARD),
        Bounds(home="s", moves=("d", "s", "d"), noted=True, decisions=2, **HARD),
        Bounds(moves=("d", "s", "d"), takeovers=2, exits=1, decisions=2, oaths=1, **HARD),
        Bounds(home="s", moves=("d", "s", "d"), takeovers=3, exits=1, decisions=2, **HARD),
    ]
)


class Walk(RuleBasedStateMachine):
    """Whatever happens next, one thing after the other; in the end faults are over and it must come to rest."""

    explorer: Explorer
    world: World

    @initialize(bounds=WORLDS)
    def begin(self, bounds: Bounds) -> None:
        self.explorer = Explorer(bounds)
        self.world = self.explorer.start()
        self.explorer.parents = {self.world: None}

    @rule(data=st.data())
    def go_on(self, data: st.DataObject) -> None:
        """One message, timer, local act, fault or wish of a person."""
        choices = list(self.explorer.next(self.world))
        if not choices:
            return
        text, after = choices[data.draw(st.integers(0, len(choices) - 1))]
        self.explorer.parents.setdefault(after, (self.world, text))
        self.world = after
        self.explorer._check(after)

    def teardown(self) -> None:
        """An empty network, no more faults: exactly one copy, or one end, or a doubt that each choice settles."""
        if hasattr(self, "world"):
            Healer(self.explorer).check(self.world)


SETTINGS = settings(
    max_examples=40,
    stateful_step_count=80,
    deadline=None,
    suppress_health_check=list(HealthCheck),
    print_blob=False,
)


@pytest.mark.slow
class TestWalks(Walk.TestCase):  # type: ignore[misc, valid-type]
    """Run by unittest's rules."""

    settings = SETTINGS


@pytest.mark.long
@pytest.mark.slow
def test_a_walk_finds_what_is_wrong(monkeypatch: pytest.MonkeyPatch) -> None:
    from hypothesis.stateful import run_state_machine_as_test

    bounds = source_resumes_on_a_timeout(monkeypatch)

    class Bad(Walk):
        @initialize()
        def begin(self) -> None:
            super().begin(replace(bounds, eager=True))

    with pytest.raises(Violation):
        run_state_machine_as_test(Bad, settings=settings(SETTINGS, max_examples=400, phases=[Phase.generate]))
