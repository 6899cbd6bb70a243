"""What a job has it has again after each move, and after one that came to nothing: as root and as an ordinary user."""

from __future__ import annotations

import os
import platform

import pytest

from tests.support.pods.kit import CRIU
from tests.support.pods.rootless import AS_USER, run_as_user
from tests.support.scenes import carried

X86 = pytest.mark.skipif(platform.machine() != "x86_64", reason="elsewhere the kernel makes calls anew, in full")
MANY = pytest.mark.skipif(len(os.sched_getaffinity(0)) < 2, reason="one processor")
SCENES = {
    "sharing": [],
    "renamed": [],
    "sleeping": [X86],
    "transfers": [X86],
    "timers": [],
    "cpu_clocks": [X86],
    "settings": [],
    "elsewhere": [MANY],
    "unnoticed": [],
    "terminals": [],
    "hangups": [],
}
pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]


@pytest.mark.parametrize("scene", [pytest.param(scene, marks=marks) for scene, marks in SCENES.items()])
async def test_it_has_all_again(scene: str) -> None:
    await getattr(carried, scene)()


@pytest.mark.long
@pytest.mark.parametrize("scene", [pytest.param(scene, marks=[*marks, *AS_USER]) for scene, marks in SCENES.items()])
def test_an_ordinary_users_job_has_all_again(scene: str) -> None:
    run_as_user("carried", scene)
