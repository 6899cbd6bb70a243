"""The first move of a part, in every order and with a crash at each step: never run twice, never lost."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from omcore.handoff.inputs import CopyDied, ShipDone, ShipFailed
from omcore.handoff.records import FIRST, CopyState, Epoch, Record
from omcore.handoff.source_restart import part_record
from tests.handoff.explorer import Bounds, Explorer, Healer, Violation, World
from tests.handoff.kit import name
from tests.support.tiers import long_except

pytestmark = [pytest.mark.usefixtures("no_search_for_cycles"), pytest.mark.slow]
Steps = Iterator[tuple[str, Any, World]]


class PartExplorer(Explorer):
    """The real machines, around a model of `moves/parts/leaver.py`: the first pod is a process of another job."""

    deletes_images = rebuilds = True

    def _frozen(self, world: World, i: int, r: Record, pods: dict[Epoch, str]) -> Steps:
        assert r.move is not None
        if self.ghost(world).process == "deputy":
            yield "shipped", ShipDone(r.move), world
        elif pods.get(FIRST) == "stopped":
            yield "execve", None, self.haunt(self.change(world, i, pods=()), process="deputy")
            if failing := self._spend(world, "failures"):
                yield "execve failed", ShipFailed(r.move, "no"), failing
        else:
            yield from super()._frozen(world, i, r, pods)

    def _find_local(self, world: World, i: int) -> Steps:
        yield from super()._find_local(world, i)
        r = self.held(world, i)
        if r is None or r.pod != FIRST or self.names[i] != self.bounds.source:
            return
        if r.state is CopyState.SEALED and not self.value(self.node(world, i).machine, "copy_dead"):
            yield "only images", CopyDied(FIRST, untouched=True), world
        if r.state is CopyState.RUNNING and r.move is None and r.epoch != FIRST:
            yield "it stays", CopyDied(FIRST, untouched=True), self._stays(world, i)

    def _not_resumed(self, world: World, i: int, r: Record) -> Steps:
        if r.pod == FIRST:
            yield "only images", CopyDied(FIRST, untouched=True), world
        else:
            yield from super()._not_resumed(world, i, r)

    def _stays(self, world: World, i: int) -> World:
        """The process runs on in its job, and the job that it was to be may end."""
        return self.haunt(self.change(world, i, pods=()), process="stays", exited=True)

    def _engine_crash(self, world: World, name: str) -> list[World]:
        i = self.names.index(name)
        record = self.held(world, i)
        if name == self.bounds.source and record is not None and record.pod == FIRST:
            if self.ghost(world).process != "deputy":
                world = self._stays(world, i)
                world = self.change(world, i, images=frozenset()) if self.deletes_images else world
            elif self.rebuilds:
                world = self.change(world, i, record=self.intern(part_record(record)))
        return super()._engine_crash(world, name)

    def _check(self, world: World) -> None:
        super()._check(world)
        pods = [state for node in world.nodes for _, state in self.thing(node).pods]
        if self.ghost(world).process == "stays" and "running" in pods:
            raise Violation("it runs in its job and beside it")


def explore(bounds: Bounds) -> set[str]:
    explorer = PartExplorer(bounds)
    healer = Healer(explorer)
    worlds = {world._replace(net=0, left=()): world for world in explorer.run()}.values()
    return {explorer.ghost(healer.check(world)).process for world in worlds}


CRASH = Bounds(home="s", engine_crashes=1, crashing="s")
BOUNDS = [
    CRASH,
    Bounds(cancels=1),
    Bounds(home="d", engine_crashes=1, eager=True),
    Bounds(home="s", failures=1, eager=True),
    Bounds(home="s", node_crashes=1, crashing="d", eager=True),
]


@pytest.mark.parametrize(
    "bounds",
    long_except(BOUNDS, BOUNDS[3]),
    ids=name,
)
def test_it_ends_up_in_its_job_or_behind_its_deputy(bounds: Bounds) -> None:
    assert explore(bounds) >= {"deputy", "stays"}


@pytest.mark.long
@pytest.mark.parametrize(("rule", "harm"), [("deletes_images", "beside it"), ("rebuilds", "the job did not end")])
def test_a_starting_engine_needs_both_of_its_rules(rule: str, harm: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(PartExplorer, rule, False)
    with pytest.raises(Violation, match=harm):
        explore(CRASH)
