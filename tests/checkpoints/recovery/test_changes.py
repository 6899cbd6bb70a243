"""A checkpoint holds only what has changed since the last whole one."""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from omcore.checkpoints.recovery import changes
from omcore.checkpoints.recovery.archive import ARCHIVE, BASE
from omcore.errors import NotTrusted
from omcore.types import replace
from tests.support.engines.kit import Engine, meet
from tests.support.recoverykit import PYTHON_BYTES, Job, found

pytestmark = pytest.mark.slow

FILES = st.lists(
    st.builds(
        lambda kinds, tail: b"".join(bytes([kind]) * changes.BLOCK for kind in kinds) + tail,
        st.lists(st.integers(0, 6), max_size=6),
        st.binary(max_size=3),
    ),
    max_size=4,
)
GRID = """
import hashlib
grid = bytearray(os.urandom(8 << 20))
table = open("table", "w+b", 0)
table.write(os.urandom(2 << 20))
def change(size):
    grid[5000 : 5000 + size] = os.urandom(size)
    os.pwrite(table.fileno(), os.urandom(9), 70000)
    return state()
def state():
    return hashlib.md5(grid).hexdigest(), hashlib.md5(os.pread(table.fileno(), 2 << 20, 0)).hexdigest()
"""


def plan_of(base: list[bytes], now: list[bytes]) -> changes.BlockMap:
    sizes = [(f"{number}.img", len(data)) for number, data in enumerate(now)]
    known = changes.digests(base)
    return changes.compare(sizes, changes.digests(now, known), known)


@given(FILES, FILES)
def test_base_and_changes_give_the_images_again(base: list[bytes], now: list[bytes]) -> None:
    plan = plan_of(base, now)
    new = list(changes.changed(plan, now))
    assert not {bytes(one) for one in changes.blocks(new)} & {bytes(one) for one in changes.blocks(base)}
    with tempfile.TemporaryDirectory() as images:
        changes.assemble(plan, [*base, *new], Path(images), 1 << 20)
        assert [Path(images, name).read_bytes() for name, _ in plan.sizes] == now


@pytest.mark.parametrize(
    "lie", [{"sizes": [("../0.img", 1)]}, {"sizes": [("0.img", 99)]}, {"sources": [7]}, {"sources": [0, 0]}]
)
def test_a_plan_that_does_not_add_up_is_refused(lie: dict[str, Any], tmp_path: Path) -> None:
    with pytest.raises(NotTrusted):
        changes.assemble(replace(plan_of([b"x"], [b"x"]), **lie), [b"x"], tmp_path, 1)


@pytest.mark.criu
async def test_changes_go_to_keepers_and_a_spoilt_base_comes_from_another(
    ash: Engine, birch: Engine, root: Path, work: Path
) -> None:
    job = await Job.start(ash, work, GRID, restart="ask")
    await job.checkpoint()
    await meet(ash, birch)  # it needs the base once
    for _ in range(2):
        state = await job.do("change(100_000)")
        assert "of changes kept on ash, birch" in await job.checkpoint()
    assert [(one.number, one.size_bytes < 4 << 20) for one in await ash.client.checkpoints()] == [(3, True), (2, True)]
    assert [path.stat().st_nlink for path in found(root, f"*/state/checkpoints/*/*/{BASE}")] == [2] * 4
    await job.do("change(99)")
    with (ash.places.state / "checkpoints" / job.id / "0.3" / BASE).open("r+b") as base:
        base.seek(5 << 20)
        base.write(b"rot")
    await ash.reboot()
    await job.lost()
    await ash.names("ash", "birch")
    assert "has resumed on ash from checkpoint 3" in (await job.restore()).text
    assert await job.do("state()") == state


@pytest.mark.long
@pytest.mark.criu
async def test_it_is_whole_again_each_sixth_time_after_many_changes_and_without_its_base(
    ash: Engine, work: Path
) -> None:
    job = await Job.start(ash, work)
    assert ["changes" in await job.checkpoint() for _ in range(7)] == [False, *[True] * 5, False]
    await job.do(f"len(more := os.urandom({(8 << 20) + PYTHON_BYTES}))")
    assert "changes" not in await job.checkpoint()
    (ash.places.state / "checkpoints" / job.id / "0.8" / ARCHIVE).write_bytes(b"")
    assert "changes" not in await job.checkpoint()
