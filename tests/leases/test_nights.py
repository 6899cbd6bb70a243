"""The nights of `tests/chaos/silence.py`, in a lab of four."""

import pytest

from tests.chaos import silence

pytestmark = [pytest.mark.lab, pytest.mark.slow, pytest.mark.long]


async def test_a_list_and_two_jobs_finish_without_a_person():
    await silence.play(0)


async def test_the_judge_notices_two_copies():
    async with silence.new_lab() as lab:
        await silence.Night(lab, 0).ignore_leases(lab.hosts["node3"])
