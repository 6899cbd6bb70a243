"""Many moves asked for at once: the dest takes in a few at a time, the others wait for their turn."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import pytest

from omcore.errors import MigrationError, Refused
from omcore.jobs.guests import MOVES_IN
from omcore.jobs.home.progress import MoveProgress
from omcore.moves.driver.waiting_moves import WaitingMoves
from omcore.protocol import requests
from omcore.runtime.cpu_shares import CpuShares
from omcore.types import JobId, NodeId, Pace, Step, replace
from tests.support.engines.kit import Engine, attached, pair, spec
from tests.support.pods.kit import CRIU
from tests.support.waiting import until

pytestmark = pytest.mark.io

JOBS = MOVES_IN + 2


def progress(ticket: int) -> MoveProgress:
    """A move to one dest that waits."""
    ash, birch = NodeId("a" * 64), NodeId("b" * 64)
    return MoveProgress(str(ticket), JobId("0" * 32), "sleep", "you", ash, birch, "you", 0.0)


@contextlib.asynccontextmanager
async def all_turns(queue: WaitingMoves) -> AsyncIterator[None]:
    async with contextlib.AsyncExitStack() as stack:
        for number in range(MOVES_IN):
            await stack.enter_async_context(queue.turn(progress(number), 0))
        yield


@pytest.mark.long
@pytest.mark.criu
@pytest.mark.skipif(CRIU is None, reason="no CRIU")
async def test_more_moves_than_the_dest_takes_in_at_once_all_end_well(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    jobs = [await attached(ash.client.run(spec("sleep", "1000", detach=True))) for _ in range(JOBS)]
    moved = await asyncio.gather(*(ash.client.migrate(job, "birch") for job in jobs))
    assert [result.ok for result in moved] == [True] * JOBS
    for job in jobs:
        await ash.client.signal(job, 9)


@pytest.mark.long
async def test_a_move_that_is_ended_while_it_waits_leaves_the_line() -> None:
    queue = WaitingMoves(CpuShares(divided=False))
    waiting = progress(4)

    async def wait() -> None:
        async with queue.turn(waiting, 0):
            pytest.fail("there was no turn")

    async with asyncio.timeout(20):
        async with all_turns(queue):
            queued = asyncio.create_task(wait())
            await asyncio.sleep(0)
            waiting.ended(Step.REFUSED, 1.0, Refused("cancelled"))
            with pytest.raises(MigrationError, match="cancelled"):
                await queued
        for _ in range(3):  # no turn was lost
            async with all_turns(queue):
                pass


@pytest.mark.long
@pytest.mark.criu
@pytest.mark.skipif(CRIU is None, reason="no CRIU")
async def test_one_users_slow_moves_hold_up_no_other_user(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    big = spec("bash", "-c", "printf -v held %9000000s; echo full; sleep 1000; :")
    slow = []
    for _ in range(MOVES_IN):
        stream = ash.client.run(big)
        slow.append(await attached(stream))
        await anext(item async for item in stream if isinstance(item, requests.Output))
        home = ash.node.jobs.homes[slow[-1]]
        home.write_down(replace(home.meta, user="bob"))
    moves = [
        asyncio.create_task(
            ash.node.jobs.migrator.migrate(requests.Migrate(job, "birch", pace=Pace(rate=65536)), "you")
        )
        for job in slow
    ]
    await until(lambda: len(birch.node.jobs.jobs.admission.moving()) == MOVES_IN)
    mine = await attached(ash.client.run(spec("sleep", "1000", detach=True)))
    assert (await ash.client.migrate(mine, "birch")).ok
    assert not any(move.done() for move in moves)
    await asyncio.gather(*map(ash.client.cancel_move, slow), *moves, return_exceptions=True)
