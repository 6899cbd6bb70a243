"""Who gets a block of shared memory, and when passing it around has become too costly."""

from random import Random

import pytest

from omcore.forwarding.memory.blocks import Contention
from omcore.forwarding.memory.directory import GIVE, Directory

pytestmark = pytest.mark.slow

BLOCK = (0, 0)


@pytest.mark.parametrize("seed", range(20))
def test_pods_get_a_block_one_at_a_time_in_the_order_of_asking(seed):
    chance, directory, waiting, holder, recalled = Random(seed), Directory(), [], None, False
    for pod in (chance.randrange(5) for _ in range(300)):
        orders = []
        if pod == holder:
            orders, holder, recalled = directory.give(pod, BLOCK), None, False
        elif pod not in waiting:
            waiting.append(pod)
            orders = directory.want(pod, BLOCK)
        elif chance.random() < 0.1:
            waiting.remove(pod)
            directory.forget(pod)
        for to, kind, _ in orders:
            assert (holder, to) == ((None, waiting.pop(0)) if kind == GIVE else (to, to))
            holder, recalled = to, kind != GIVE
        assert recalled or not waiting
        assert directory.empty == (holder is None)


def test_only_the_holder_can_give_a_block_or_lose_it():
    directory = Directory()
    directory.want(1, BLOCK)
    directory.want(2, BLOCK)
    with pytest.raises(ValueError, match="does not have it"):
        directory.give(2, BLOCK)
    directory.forget(2)
    with pytest.raises(ValueError, match="lost"):
        directory.forget(1)


@pytest.mark.parametrize(
    ("wait_s", "blocks", "seconds", "contended"),
    [(0.05, 1, 14, True), (0.05, 1, 8, False), (0.01, 1, 60, False), (0.09, 1000, 60, False)],
)
def test_only_lasting_waits_for_the_same_blocks_count(wait_s, blocks, seconds, contended):
    contention, seen = Contention(), False
    for step in range(10 * seconds):
        block, now = (0, step % blocks), 100 + step / 10
        seen |= contention.came(block, now - wait_s, now)
        contention.left(block, now)
    assert seen == contended
