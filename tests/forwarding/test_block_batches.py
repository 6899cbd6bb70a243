"""Blocks of shared memory are fetched ahead and returned in batches."""

import os
import socket

import pytest

from omcore.forwarding.call_connection import CallConnection
from omcore.forwarding.memory import helper
from omcore.forwarding.memory.blocks import Blocks
from omcore.forwarding.memory.directory import BLOCK, GIVE, WANT
from omcore.forwarding.memory.guest import WorkerPager
from omcore.forwarding.worker_state import SharedMemory
from tests.support.engines.kit import meet
from tests.support.waiting import until
from tests.support.workers.kit import MARKS, again_in_a_moment, lines, sharing_job

pytestmark = MARKS


async def test_a_sweep_is_exact_and_takes_few_calls(root, ash, birch, cedar):
    await meet(ash, birch, cedar)
    async with sharing_job(ash, root, "sweeps.py") as made:
        part = await made.send(*await made.workers(), "birch")
        (made.place / "go").touch()
        await until(lambda: made.rest)
        calls = sum(line.passed for line in lines(birch))
        await again_in_a_moment(lambda: ash.client.migrate(part, "cedar"))
        assert await made.end() == (0, ["swept", "swept", "exact"])
    assert 0 < calls < 200, "there are 200 blocks"


class Pod:
    def __init__(self, used, helper_fd=-1):
        self.said, self.served = [], []
        self.blocks = Blocks(helper_fd, lambda kind, block, _: self.said.append((kind, block[1] // BLOCK)))
        for number in used:
            self.blocks.came(self.fault(number))
        self.said, self.served = [], []

    def fault(self, number):
        self.blocks.fault(0, number * BLOCK, lambda: self.served.append(number))
        return 0, number * BLOCK


@pytest.mark.parametrize(
    ("used", "ahead"),
    [(range(97, 100), 0), (range(1, 100, 2), 0), (range(92, 100), 2), (range(100), 16), ([*range(100), 104], 3)],
)
def test_only_a_run_of_used_blocks_fetches_ahead(used, ahead):
    pod = Pod(used)
    assert pod.blocks.look_ahead(pod.fault(100)) == ahead


def test_a_block_that_was_not_granted_is_requested_only_for_a_fault():
    pod = Pod(range(12))
    pod.blocks.look_ahead(block := pod.fault(12))
    pod.fault(13)
    pod.fault(14)
    with pytest.raises(ValueError, match="more blocks"):
        pod.blocks.came(block, 4)
    pod.blocks.came(block, 1)
    assert (pod.said, pod.served, len(pod.blocks)) == ([(WANT, 12), (WANT, 14)], [12], 15)


def test_a_block_of_a_batch_stays_if_the_kernel_may_still_have_a_page(monkeypatch):
    for name in "_STAYS_S", "_FIRST_PATIENCE_S":
        monkeypatch.setattr(f"{Blocks.__module__}.{name}", 0)
    ours, theirs = socket.socketpair()
    with ours, theirs:
        pod = Pod(range(4), ours.fileno())
        pod.blocks.recall_all()
        pod.blocks.advance()
        pod.fault(1)
        pod.blocks.advance()
        pod.fault(2)
        theirs.send(3 * helper.GONE + b"n")
        pod.blocks.hear_helper()
    assert (pod.said, pod.served) == ([(GIVE, 0), (GIVE, 2), (WANT, 2)], [1])


def test_returns_travel_together_and_no_request_overtakes_them():
    line, fds = CallConnection(), [os.open(os.devnull, os.O_RDWR) for _ in range(3)]
    guest = WorkerPager(line, None, SharedMemory(16, [(0, 2 * BLOCK)]), *fds)
    for offset in 0, BLOCK:
        guest._say(GIVE, (0, offset), True)
    guest.advance()
    assert not guest.delivered
    guest.pager.blocks.fault(0, 0, lambda: None)
    for expected in [GIVE, GIVE], [GIVE], [WANT]:
        guest.advance()
        writes = [call for call in line.open.values() if call.data]
        assert [call.data[0] for call in writes] == expected
        line._answered(writes[-1], writes[-1].arguments[2], b"")
    guest.close()
