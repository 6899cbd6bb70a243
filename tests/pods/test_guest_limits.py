"""Guests that want everything: attack case 30.  The machine that took them in stays usable."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace

from omcore.common.paths import SHARED_MEMORY
from omcore.errors import MigrationError, PodError
from omcore.handoff.records import FIRST
from omcore.pods.control import guest_limits
from omcore.types import JobId
from tests.support.engines.faults import Reader
from tests.support.engines.kit import Engine, attached, pair, spec
from tests.support.waiting import until

TASKS, MEMORY = 40, 96 << 20


def _can_limit() -> bool:
    job = JobId(os.urandom(16).hex())
    try:
        guest_limits.limit(job, FIRST, TASKS, MEMORY)
    except PodError:
        return False
    guest_limits.lift(job, FIRST)
    return True


pytestmark = [
    pytest.mark.io,
    pytest.mark.slow,
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
    pytest.mark.skipif(not _can_limit(), reason="this user may not make cgroups with limits"),
]

BOMB = """
import os, sys, time
while not os.path.exists(sys.argv[1]):
    time.sleep(0.01)
children = []
try:
    while len(children) < 4000:
        children.append(os.fork() or time.sleep(1000))
except BlockingIOError:
    print(len(children), flush=True)
for child in children:
    os.kill(child, 9)
    os.waitpid(child, 0)
"""

HOG = """
import os, sys, time
while not os.path.exists(sys.argv[1]):
    time.sleep(0.01)
kept = []
while len(kept) < 4000:
    kept.append(bytearray(b"x") * (1 << 20))
"""


async def _guest(home: Engine, host: Engine, program: str, root: Path) -> Reader:
    await pair(home, host)
    host.node.context.config = replace(host.config, guest_tasks=TASKS, guest_memory=MEMORY)
    stream = home.client.run(spec(sys.executable, "-c", program, str(root / "go")))
    await home.client.migrate(await attached(stream), host.config.name)
    (root / "go").touch()
    return Reader(stream)


async def test_a_guest_that_forks_without_end_finds_one(ash, birch, root, monkeypatch):
    """Even if another engine sweeps the empty cgroups away before the guest is in them."""
    join = guest_limits._join

    def swept_first(groups, shim):
        monkeypatch.setattr(guest_limits, "_join", join)
        guest_limits.sweep()
        join(groups, shim)

    monkeypatch.setattr(guest_limits, "_join", swept_first)
    reader = await _guest(ash, birch, BOMB, root)
    assert (await reader.ended()).status == 0
    assert 0 < reader.numbers()[0] < TASKS
    await _still_usable(birch)


@pytest.mark.long
async def test_a_guest_that_wants_all_memory_is_killed_alone(ash: Engine, birch: Engine, root: Path) -> None:
    reader = await _guest(ash, birch, HOG, root)
    assert (await reader.ended()).status in (-9, 137)
    await _still_usable(birch)


async def _still_usable(engine: Engine) -> None:
    reader = Reader(stream := engine.client.run(spec("/bin/echo", "7")))
    await attached(stream)
    assert (await reader.ended()).status == 0
    assert reader.numbers() == [7]
    await until(lambda: not list(guest_limits.places()))


async def test_no_guest_comes_where_a_limit_cannot_be_kept(
    ash: Engine, birch: Engine, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(guest_limits._FILES, "pids", ("nothing", "nothing"))
    with pytest.raises(MigrationError, match="guest_tasks cannot be enforced"):
        await _guest(ash, birch, BOMB, root)
    await until(lambda: not any(copy.pods for copy in birch.node.jobs.copies.values()))


def test_a_guest_joins_its_users_group_although_that_is_swept_away(monkeypatch):
    make, made = guest_limits._make, []

    def swept_once(place):
        made.append(make(place))
        if len(made) == 1:
            place.rmdir()
        return place

    monkeypatch.setattr(guest_limits, "_make", swept_once)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as shim:
        guest_limits.share_cores(JobId(os.urandom(16).hex()), FIRST, 61999, shim.pid)
        groups = Path(f"/proc/{shim.pid}/cgroup").read_text()
    guest_limits.sweep()
    if not made:
        pytest.skip("this user may not make cgroups that share cores")
    assert made[0].name in groups
