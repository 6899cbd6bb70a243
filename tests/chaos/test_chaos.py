"""Some seeds of `make chaos`: real moves, real faults, and nothing lost, doubled or left."""

from __future__ import annotations

import os
from collections import Counter
from types import SimpleNamespace

import pytest

from omcore.common.paths import SHARED_MEMORY
from omcore.errors import LabError
from omcore.host.criu import find_criu
from tests.chaos import lists
from tests.chaos.hosts import ChaosLab
from tests.chaos.plan import draw
from tests.chaos.run import Run
from tests.chaos.watch import Watch
from tests.support.tiers import long_except
from tools.checks.chaos import chaos, report

pytestmark = [
    pytest.mark.slow,
    pytest.mark.criu,
    pytest.mark.skipif(find_criu() is None, reason="no CRIU"),
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
]

HEIR = 880079
"""A takeover whose old home comes back at once."""

SEEDS = (
    (3023, 3076, 3134, 4016, 4030, HEIR),
    (3020, 3073, 3094, 3117, 4101),
    (3053, 3072, 4001, 4096, 4104),
    (3136, 4031, 4052, 4095, 4097),
    (3006, 3063, 4078, 4107, 5093),
)
"""Each group in a lab of its own, so that they can be spread; quick ones that strike as widely as 26 can, with jobs of
every kind: terminals, homes that reboot."""

PARTS = (1000000, 1000002, 1000003, 1000006, 1000011)
WORKERS = (3000000, 3000002, 3000003, 3000006, 3000011)
SHARERS = (4000000, 4000002, 4000005, 4000008)
LOCKS = (5000020, 5000024, 5000001, 5000003)
STALLS = (6000003,)


def test_the_seeds_have_jobs_of_every_kind() -> None:
    kinds = Counter(kind for group in SEEDS for seed in group for kind in draw(seed).kinds)
    assert min(kinds[kind] for kind in ("terminal", "home reboots")) >= 5, kinds
    assert sum(not draw(seed).kinds for group in SEEDS for seed in group) >= 5
    assert any(draw(seed).heir for seed in SEEDS[0])


async def test_a_run_whose_checks_break_off_is_a_failure(tmp_path, monkeypatch, capsys) -> None:
    async def nothing(_) -> None:
        pass

    async def breaks_off(run: Run) -> None:
        run.result.outcome = "ok"
        raise TypeError("a fault in the check")

    for step in ("_meet", "_begin", "_talk", "_moves"):
        monkeypatch.setattr(Run, step, nothing)
    monkeypatch.setattr(Run, "_end", breaks_off)
    lab = SimpleNamespace(hosts={}, shared=tmp_path, watch=lambda: Watch({}))
    assert report([await Run(lab, draw(0), False).go()], 0.0) == 1
    assert "outcomes: 1 not judged" in capsys.readouterr().out


@pytest.mark.parametrize(
    "seeds",
    long_except([*SEEDS, PARTS, WORKERS, SHARERS, LOCKS, STALLS], SEEDS[0]),
    ids=lambda seeds: "-".join(map(str, seeds)),
)
async def test_nothing_is_lost_or_done_twice(seeds: tuple[int, ...]) -> None:
    try:
        results = await chaos(list(seeds), labs=1)
    except LabError as error:
        if "user namespaces" in error.text or "iproute2" in error.hint:
            pytest.skip(f"{error.text}: {error.hint}")
        raise
    assert {result.plan.seed for result in results} == set(seeds)
    assert not [str(result) for result in results if result.problems]
    assert any(result.fired for result in results)


@pytest.mark.long
async def test_no_task_is_forgotten_or_repeated() -> None:
    async with ChaosLab() as lab:
        await lists.play(lab, 1)
