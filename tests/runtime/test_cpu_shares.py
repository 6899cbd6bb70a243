"""A user's share of the time and the threads of an engine for all."""

from __future__ import annotations

import asyncio
import threading
import time
from functools import partial

import pytest

from omcore.runtime import cpu_shares
from omcore.runtime.cpu_shares import CpuShare, CpuShares
from omcore.runtime.user_shares import for_all
from tests.support.waiting import until

pytestmark = pytest.mark.io

ANA, BOB = 2001, 2002


@pytest.fixture(autouse=True)
def _no_credit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cpu_shares, "BURST_S", 0.001)


async def test_the_threads_of_a_burst_end_with_it() -> None:
    CpuShares(divided=True)
    everyone = threading.Barrier(100, timeout=60)

    def wait() -> threading.Thread:
        everyone.wait()
        return threading.current_thread()

    threads = await asyncio.gather(*(asyncio.to_thread(wait) for _ in range(100)))
    await until(lambda: sum(thread.is_alive() for thread in threads) == cpu_shares.LASTING_THREADS)


def compute() -> None:
    end = time.thread_time() + 0.005
    while time.thread_time() < end:
        pass


async def test_work_beyond_the_share_is_done_later_in_order_and_at_its_pace() -> None:
    share, began, done = CpuShare(lambda _: False), time.monotonic(), list[int]()
    for number in range(10):
        share.do(compute)
        share.do(partial(done.append, number))
    await until(lambda: len(done) == 10)
    assert done == list(range(10))
    assert time.monotonic() - began > 0.045 / cpu_shares.SHARE


async def test_a_request_that_waits_holds_no_common_lock_and_can_be_ended(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cpu_shares, "SHARE", 1e-7)
    lock, steps = asyncio.Lock(), []

    async def request() -> None:
        try:
            async with for_all(lock):
                compute()
                await asyncio.sleep(0)
            steps.append("unlocked")
            await asyncio.sleep(0)
            steps.append("went on")
        finally:
            steps.append("tidied")

    task = asyncio.create_task(CpuShares(divided=True).run(BOB, request()))
    await until(lambda: steps, 10)
    task.cancel()
    await asyncio.wait({task})
    assert (task.cancelled(), steps) == (True, ["unlocked", "tidied"])


async def test_one_users_threads_hold_up_no_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cpu_shares, "COMMON_THREADS", 2)
    shares, free = CpuShares(divided=True), threading.Event()
    begun = []

    def block():
        begun.append(True)
        free.wait()

    blocked = asyncio.gather(*(shares.run(BOB, asyncio.to_thread(block)) for _ in range(20)))
    try:
        await until(lambda: len(begun) >= cpu_shares.USER_THREADS)
        for user in (ANA, None):
            async with asyncio.timeout(10):
                await asyncio.create_task(shares.run(user, asyncio.to_thread(compute)))
    finally:
        free.set()
        await blocked


@pytest.mark.parametrize("user", [BOB, None])
async def test_idle_threads_end_and_later_work_gets_new_ones(user):
    shares = CpuShares(divided=True)
    for turn in (1, 2):
        thread = await shares.run(user, asyncio.to_thread(threading.current_thread))
        shares.tick(turn * cpu_shares.TIDY_S)
        thread.join(30)
        assert not thread.is_alive()


@pytest.mark.parametrize(("anas_s", "bobs_s", "waits"), [(0, 1e3, True), (0, 0.1, False), (1e6, 1e3, False)])
async def test_only_a_busier_user_waits_for_a_move(monkeypatch, anas_s, bobs_s, waits):
    monkeypatch.setattr(cpu_shares, "WAY_S", 3600)
    shares, done = CpuShares(divided=True), []
    shares.of(ANA).use(anas_s)
    shares.of(BOB).use(bobs_s)
    for move in ("first", "second"):
        shares.make_way(ANA, move)
    shares.moved("first")
    for user in (BOB, ANA):
        shares.of(user).do(partial(done.append, user))
    assert done == ([ANA] if waits else [BOB, ANA])
    shares.moved("second")
    await until(lambda: BOB in done)


async def test_moves_that_never_end_do_not_keep_a_busy_user_waiting(monkeypatch):
    monkeypatch.setattr(cpu_shares, "WAY_S", 0.05)
    shares = CpuShares(divided=True)
    shares.of(BOB).use(1e12)
    shares.make_way(ANA, object())
    request = asyncio.create_task(shares.run(BOB, asyncio.sleep(0)))
    async with asyncio.timeout(30):
        while not request.done():
            shares.make_way(ANA, object())
            await asyncio.sleep(0)


async def test_costly_work_waits_only_for_its_own_user_and_not_beyond_its_deadline(monkeypatch):
    monkeypatch.setattr(cpu_shares, "COSTLY_AT_ONCE", 1)
    shares, began = CpuShares(divided=True), []

    async def work(name, user, most_s):
        async with shares.costly(user, most_s):
            began.append(name)

    async with asyncio.timeout(30):
        async with shares.costly(BOB, 3600):
            patient = asyncio.create_task(work("patient", BOB, 3600))
            await asyncio.create_task(work("other", ANA, 3600))
            await work("urgent", BOB, 0.01)
        await patient
    assert began == ["other", "urgent", "patient"]
