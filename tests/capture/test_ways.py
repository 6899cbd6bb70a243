"""Every scene of carried state is exact, or is refused beforehand, in each of the five ways of moving."""

from __future__ import annotations

import os
import platform
import shutil
import sys
from pathlib import Path

import pytest

from omcore.host.linux import kernel
from tests.generated.as_user import ANY_USER, run_as
from tests.support.adoptkit import CAN_ADOPT
from tests.support.engines.kit import pair
from tests.support.scenes import carried, memorykit, process_state, timing, ways

pytestmark = [pytest.mark.io, pytest.mark.shares_engines, *CAN_ADOPT]

SCENES = {
    name: getattr(module, name)
    for module in (carried, memorykit, process_state, timing)
    for name in ways.scenes_of(module)
}
X86 = platform.machine() == "x86_64"
POSSIBLE = {
    **dict.fromkeys(("sleeping", "transfers", "interrupted_sleeps", "sleeps_that_run_out"), X86),
    "sleep_in_the_c_library": X86,
    "java": shutil.which("javac"),
    "strict_mode": os.geteuid() == 0,
    "connection_that_shares_its_port": kernel.VERSION >= (6, 3),
    "wide": Path("/proc/sys/vm/overcommit_memory").read_text() != "2\n",
}
SHORT = {
    ("handlers_of_timers", "part"),
    ("killed_children", "adoption"),
    ("handler_for_children", "adoption"),
    ("handlers_while_it_computes", "plain"),
    ("alarm_comes_once", "adoption"),
    ("orphans_of_its_children", "part"),
    ("deleted_working_directory", "saved"),
    ("opened_links", "saved"),
    ("peek_offsets", "saved"),
    ("epoll", "streamed"),
}
"""These run with the short tests, and may not be refused: refusing everything would pass all the others."""
IN_A_FROZEN_CGROUP = {
    "attributes": "sealed memory that it cannot read makes the dump fail",
    "stops": "a stop by SIGTTIN makes the dump fail",
    "all_locked": "MCL_FUTURE is not seen",
    **dict.fromkeys(("interrupted_sleeps", "moments_of_timers", "overruns", "ticks"), "sleeps and timers are late"),
}
"""An engine of root adopts a program frozen, so that it cannot be asked.  adoption.md names these."""


def case(scene: str, way: str):
    marks = [pytest.mark.skipif(not POSSIBLE.get(scene, True), reason="not on this machine, or not for this user")]
    if way == "adoption" and os.geteuid() == 0 and scene in IN_A_FROZEN_CGROUP:
        marks.append(pytest.mark.xfail(reason=IN_A_FROZEN_CGROUP[scene]))
    return pytest.param(scene, way, marks=marks if (scene, way) in SHORT else [*marks, pytest.mark.long])


@pytest.mark.parametrize(("scene", "way"), [case(scene, way) for way in ways.NAMES for scene in SCENES])
async def test_it_is_exact_or_refused(scene, way, ash, birch):
    await pair(ash, birch)
    with (taken := ways.Way(way, ash, birch)).taken():
        await SCENES[scene]()
    if taken.refusals and not taken.moves:
        assert (scene, way) not in SHORT, taken.refusals[0]
        pytest.skip(f"{scene} is unharmed after the refusal of the way {way}: {taken.refusals[0]}")


@pytest.mark.skipif(os.geteuid() != 0, reason="as an ordinary user all the other tests are this")
@pytest.mark.parametrize(
    "chosen", ["adoption and (handler or killed)", *(pytest.param(way, marks=pytest.mark.long) for way in ways.NAMES)]
)
def test_an_ordinary_user_has_the_same(chosen):
    words = ["-q", "-p", "no:cacheprovider", "-m", "", "-k", f"exact_or_refused and {chosen}"]
    assert run_as(ANY_USER, [sys.executable, "-m", "pytest", __file__, *words]) == 0
