"""The answers that an engine keeps for repeated orders."""

import asyncio
import os

import pytest

from omcore.protocol.messages import TellTerminal, Told
from omcore.runtime.receipts import MOST_KEPT, Receipts, new_receipt
from omcore.types import ProcKey, replace

pytestmark = pytest.mark.io

ORDER = TellTerminal(ProcKey(1, 2, 3), "hello", receipt=new_receipt())


async def unique(*_):
    return Told(new_receipt().hex())


async def test_a_repeat_shares_the_order_in_progress_even_without_a_disk(tmp_path):
    receipts = Receipts(tmp_path / "missing" / "receipts", unique)
    first, second = await asyncio.gather(receipts.answer("ash", ORDER), receipts.answer("ash", ORDER))
    assert first == second == await receipts.answer("ash", ORDER) != await receipts.answer("birch", ORDER)


async def test_equal_orders_of_an_older_engine_are_all_carried_out(tmp_path):
    receipts, order = Receipts(tmp_path, unique), replace(ORDER, receipt=b"")
    assert await receipts.answer("ash", order) != await receipts.answer("ash", order)


async def test_answers_do_not_pile_up_over_restarts(tmp_path):
    for _ in range(2):
        receipts = Receipts(tmp_path, unique)
        for _ in range(MOST_KEPT - 1):
            await receipts.answer("ash", replace(ORDER, receipt=new_receipt()))
    assert len(os.listdir(tmp_path)) == MOST_KEPT
