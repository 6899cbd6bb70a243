"""Of many jobs that leave a node few stand still at the same time, and none waits for ever."""

from __future__ import annotations

import asyncio

from omcore.jobs.freeze_slots import TOGETHER_BYTES, FreezeSlots
from omcore.types import JobId

LONG_S = 1000.0
SMALL, LARGE = TOGETHER_BYTES // 2, TOGETHER_BYTES + 1
ONE, TWO, THREE, FOUR = (JobId(letter * 32) for letter in "abcd")


async def comes(slots: FreezeSlots, job: JobId, size_bytes: int) -> asyncio.Task[None]:
    """A job that wants to leave; it has begun to wait, or stands still already."""
    task = asyncio.create_task(slots.enter(job, size_bytes, LONG_S))
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    return task


async def test_a_large_one_goes_alone() -> None:
    slots = FreezeSlots()
    await slots.enter(ONE, LARGE, LONG_S)
    two, three = await comes(slots, TWO, SMALL), await comes(slots, THREE, SMALL)
    assert not two.done()
    assert not three.done()
    slots.leave(ONE)
    await asyncio.gather(two, three)  # both: they are small


async def test_no_small_one_overtakes_a_large_one() -> None:
    slots = FreezeSlots()
    await slots.enter(ONE, SMALL, LONG_S)
    two, three = await comes(slots, TWO, LARGE), await comes(slots, THREE, SMALL)
    assert not three.done()  # there is room, but the large one was first
    slots.leave(ONE)
    await two
    assert not three.done()
    slots.leave(TWO)
    await three


async def test_who_need_not_wait_any_more_is_let_go_and_takes_no_room() -> None:
    slots = FreezeSlots()
    await slots.enter(ONE, LARGE, LONG_S)
    two, three = await comes(slots, TWO, LARGE), await comes(slots, THREE, LARGE)
    slots.leave(TWO)  # its move was taken back
    await two
    slots.leave(TWO)  # which its asker sees, and says
    slots.leave(ONE)
    await three


async def test_who_waited_long_enough_goes_all_the_same() -> None:
    slots = FreezeSlots()
    await slots.enter(ONE, LARGE, LONG_S)
    await slots.enter(TWO, LARGE, 0.0)
    three = await comes(slots, THREE, SMALL)
    slots.leave(ONE)
    assert not three.done()  # the second is there still
    slots.leave(TWO)
    await three
    slots.leave(FOUR)  # never came
