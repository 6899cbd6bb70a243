"""Sleeps, waits and timers are the same after moves and after a rollback: as root and as an ordinary user."""

from __future__ import annotations

import os

import pytest

from tests.support.pods.kit import CRIU
from tests.support.pods.rootless import AS_USER, run_as_user
from tests.support.scenes import timing

LONG = pytest.mark.long
X86 = pytest.mark.skipif(os.uname().machine != "x86_64", reason="calls of x86-64")
SCENES = {
    "interrupted_sleeps": [X86],
    "sleeps_that_run_out": [X86],
    "sleep_in_the_c_library": [X86],
    "moments_of_timers": [],
    "overruns": [],
    "ticks": [],
    "restored_twice": [LONG],
}
pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]


@pytest.mark.parametrize("scene", [pytest.param(scene, marks=marks) for scene, marks in SCENES.items()])
async def test_it_is_the_same(scene: str) -> None:
    await getattr(timing, scene)()


@pytest.mark.parametrize(
    "scene", [pytest.param(scene, marks=[*marks, *AS_USER, LONG]) for scene, marks in SCENES.items()]
)
def test_it_is_the_same_for_an_ordinary_user(scene: str) -> None:
    run_as_user("timing", scene)
