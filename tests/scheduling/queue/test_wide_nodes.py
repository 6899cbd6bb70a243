"""No fixed rate or count keeps a list from filling another node."""

import asyncio
from types import SimpleNamespace

import pytest

from omcore.config import Config
from omcore.jobs.guests import guests_most
from omcore.keys.guard import MessageVerdict
from omcore.protocol.messages import Rate
from omcore.types import NodeSettings
from tests.support.engines.kit import pair, spec
from tests.support.queuekit import submit, tasks, wait
from tests.support.waiting import until


@pytest.mark.criu
async def test_only_starts_without_a_reservation_count_as_orders(ash, birch, work, monkeypatch):
    await pair(ash, birch)
    monkeypatch.setattr(Rate.ORDER, "_value_", (2.0, 0.0))
    monkeypatch.setattr("omcore.scheduling.queue.series.SHORT_S", 0.0)
    job = await submit(ash, work, ["true"] * 6, on="birch")
    assert (await wait(ash, job)).status == 0
    assert len({task.job for task in await tasks(ash, job)}) == 6
    starts = [asyncio.create_task(ash.client.start(spec("true", on="birch", detach=True))) for _ in range(3)]
    await until(lambda: birch.node.guard.dropped[ash.node.me, MessageVerdict.RATE])
    monkeypatch.undo()
    await asyncio.gather(*starts)


@pytest.mark.parametrize(
    ("cores", "configured", "set_by_hand", "wanted"),
    [(4, "auto", -1, 64), (128, "auto", -1, 256), (128, 7, -1, 7), (128, 0, -1, 0), (128, "auto", 3, 3)],
)
def test_the_default_limit_of_guests_grows_with_the_cores(cores, configured, set_by_hand, wanted):
    config, settings = Config(max_guests=configured), NodeSettings(guests_most=set_by_hand)
    assert guests_most(SimpleNamespace(config=config, settings=settings, sample=SimpleNamespace(cores=cores))) == wanted
