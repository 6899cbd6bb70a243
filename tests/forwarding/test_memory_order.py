"""Sharers on two nodes see the memory order of one machine.  With a fault built in, they do not."""

import pytest

from omcore.errors import NotMovable
from omcore.forwarding.memory import pager, regions
from tests.support.engines.kit import meet
from tests.support.waiting import until
from tests.support.workers.kit import MARKS, build_in, job, pod_of, sharing_job

pytestmark = [*MARKS, pytest.mark.long, pytest.mark.shares_engines]

_DROPS = "        (fd, address), at = self._file(region), offset\n"
_DROPS_LATE = """
        if pages >= 0 and offset in BLOCKS:  # the block is handed on at once, and its pages are dropped later
            os.fsync(fd)
            _thread.start_new_thread(lambda: (time.sleep(0.2), self._drop(region, offset, ~pages)), ())
            return True
        pages = ~pages if pages < 0 else pages
"""
LATE_BLOCKS = {"counter": "(0,)", "store_buffering": "(BLOCK, 2 * BLOCK)", "message_passing": "(BLOCK,)"}


async def counted(root, ash, birch, program, test):
    await meet(ash, birch)
    async with sharing_job(ash, root, program, test) as made:
        await made.send(*await made.workers(), "birch")
        await ash.client.lock(made.id, True)  # or they would be gathered
        (made.place / "go").touch()
        status, (line,) = await made.end(200)
    assert (status, made.returns()) == (0, 0)
    return map(int, line.split())


@pytest.mark.parametrize("test", [*LATE_BLOCKS, "take_turns"])
async def test_sharers_see_nothing_forbidden(root, ash, birch, sharers, test):
    forbidden, overlaps = await counted(root, ash, birch, sharers(), test)
    assert forbidden == 0
    assert overlaps > 1, "the two sides hardly met, so this has shown nothing"


@pytest.mark.parametrize("test", LATE_BLOCKS)
async def test_a_page_that_is_dropped_late_is_seen(root, ash, birch, sharers, test, monkeypatch):
    late = _DROPS + _DROPS_LATE.replace("BLOCKS", LATE_BLOCKS[test])
    build_in(root, monkeypatch, "forwarding/memory/helper.py", _DROPS, late)
    guard = 'raise ValueError("a page was changed that another pod has")'
    build_in(root, monkeypatch, "forwarding/memory/blocks.py", guard, "continue")
    forbidden, _ = await counted(root, ash, birch, sharers(), test)
    assert forbidden > 0


async def test_sharers_that_pass_a_page_back_and_forth_are_gathered(root, ash, birch, sharers):
    await meet(ash, birch)
    async with sharing_job(ash, root, sharers(), "endless_counter") as made:
        (made.place / "go").touch()
        part = await made.send(*await made.workers(), "birch")
        await until(made.returns, 120)
        await until(lambda: not regions.paged([pod_of(ash, made.id).root_pid]))
        assert pager.CONTENDED in ash.node.jobs.homes[part].note
        status, (line,) = await made.end()
        assert (status, line.split()[0]) == (0, "0")


@pytest.mark.parametrize(
    ("start", "option", "said"),
    [(job, "-O", "--share-memory"), (sharing_job, "-DROBUST", "robust mutex"), (sharing_job, "-static", "glibc")],
)
async def test_a_sharer_is_refused_unharmed(root, ash, birch, sharers, start, option, said):
    await meet(ash, birch)
    async with start(ash, root, sharers(option), "take_turns") as made:
        with pytest.raises(NotMovable) as refusal:
            await made.send(*await made.workers(), "birch")
        assert said in refusal.value.text + refusal.value.hint
        (made.place / "go").touch()
        assert await made.end() == (0, ["0 15"])
