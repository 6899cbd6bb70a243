"""An engine that began without CRIU: what `omview doctor --fix` brings is taken up while it runs, its jobs included."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from omcore.cluster.membership import greeting
from omcore.common.paths import SHARED_MEMORY
from omcore.engine.node import node as engine
from omcore.host.criu import find_criu
from omcore.types import Movable, RunSpec
from tests.support.engines.kit import Engine, attached, meet

pytestmark = [
    pytest.mark.io,
    pytest.mark.criu,
    pytest.mark.slow,
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
    pytest.mark.skipif(find_criu() is None, reason="no CRIU: omview doctor --fix"),
]


async def test_criu_that_comes_later_is_taken_up_and_jobs_can_move(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    found = find_criu()
    assert found is not None
    here = root / "criu"
    monkeypatch.setenv("OMVIEW_CRIU", str(here))
    monkeypatch.setattr(engine, "CRIU_S", 0.1)
    ash = await Engine.start(root, "ash", "127.0.0.1")
    try:
        job = await attached(ash.client.run(RunSpec(("sleep", "1007"), "/", (), detach=True)))
        view = await ash.until(lambda view: any(job.movable is Movable.FIX for job in view.jobs))
        assert any("no CRIU" in text for text in view.warnings)
        here.write_text("#!/bin/sh\nexec " + " ".join(found.command) + ' "$@"\n')
        here.chmod(0o755)
        view = await ash.until(lambda view: not view.warnings and any(node.info.criu for node in view.nodes))
        assert view.nodes[0].info.criu == found.version
        await ash.until(lambda view: any(one.id == job and one.movable is Movable.YES for one in view.jobs))
        assert all(pod.criu is not None for copy in ash.node.jobs.copies.values() for pod in copy.pods.values())
    finally:
        await ash.close()


async def test_the_other_nodes_hear_of_it_at_once(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    found = find_criu()
    assert found is not None
    here = root / "criu"
    monkeypatch.setenv("OMVIEW_CRIU", str(here))
    monkeypatch.setattr(engine, "CRIU_S", 0.1)
    monkeypatch.setattr(greeting, "GREET_ALL_S", 1e9)
    ash = await Engine.start(root, "ash", "127.0.0.1")
    birch = await Engine.start(root, "birch", "127.0.0.2")
    try:
        await meet(ash, birch)
        here.write_text("#!/bin/sh\nexec " + " ".join(found.command) + ' "$@"\n')
        here.chmod(0o755)
        await ash.until(lambda view: all(node.info.criu == found.version for node in view.nodes))
    finally:
        await birch.close()
        await ash.close()
