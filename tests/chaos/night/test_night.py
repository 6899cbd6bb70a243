"""The night's judge in a real lab."""

import asyncio
import os

import pytest

from omcore.host.criu import find_criu
from tests.chaos.night import work
from tests.chaos.night.play import Night, new_lab

pytestmark = [
    pytest.mark.long,
    pytest.mark.criu,
    pytest.mark.lab,
    pytest.mark.skipif(find_criu() is None, reason="no CRIU"),
]


async def test_a_planted_false_done_is_found_and_nothing_else():
    async with new_lab() as lab:
        night = Night(lab, 0)
        script = night.site.path("node1", "task")
        script.write_text(script.read_text().replace("echo 0 >", "[[ $1 = *.2 ]] && exit 0; echo 0 >"))
        night.site.rng.choice = lambda choices: choices[0]  # all tasks are to succeed
        await night.start(work.Few, "node1")
        await night.judge()
    found = [text.partition(";")[0] for text in night.site.faults if "bytes instead of" not in text]
    assert found == ["s0few0.2: done without its work"]


@pytest.mark.skipif(not os.access("/dev/fuse", os.W_OK), reason="home's files need /dev/fuse")
async def test_an_engine_restarts_while_a_checkpoint_waits_for_a_home_that_is_off():
    async with new_lab() as lab:
        night, is_off = Night(lab, 1), asyncio.Event()

        async def switch_off(point, _):
            if point == "checkpoint.frozen":
                lab.on_hit = None
                await night.events._end_now(lab.hosts["node2"], "off")
                is_off.set()
            return "go"

        lab.on_hit, job = switch_off, work.Checkpointed(night.site, "sim", "node2")
        job.steps = 10
        await job.run("--on", "node3", "--checkpoint", "5s", "--", "./ledger", "sim", "10")
        async with asyncio.timeout(60):
            await is_off.wait()
        assert (await night.site.type("node3", "omview", "serve", "--restart")).status == 0
        await lab.hosts["node2"].serve()
        assert (await night.site.type("node2", "omview", "wait", "sim")).status == 0
        await job.judge()
    assert night.site.faults == []
