"""Jobs that start at the same moment never share an address.  The network is a fake, and no pod is made."""

import asyncio
import threading

import pytest

from omcore.errors import OmError, Refused
from omcore.jobs import addresses
from omcore.jobs.start import JobStarter
from omcore.types import replace
from tests.support.engines.kit import attached, pair, spec
from tests.support.waiting import WAIT_S, until

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.slow]
FIRST, SECOND = "192.0.2.1", "192.0.2.2"


class Network:
    """Answers no ARP query before `answers` is set."""

    def __init__(self):
        self.asked, self.answers, self.user = [], threading.Event(), ""

    def who_has(self, _link, _own, address):
        self.asked.append(address)
        self.answers.wait(WAIT_S)
        return self.user


@pytest.fixture
def network(monkeypatch):
    fake = Network()
    monkeypatch.setattr(addresses.Addresses, "why_not", lambda *_: ("", ""))
    monkeypatch.setattr(addresses, "_uplink", lambda _: addresses.Uplink("none", "192.0.2.9", 1500))
    monkeypatch.setattr(addresses.arp, "who_has", fake.who_has)
    yield fake
    fake.user = "a printer"
    fake.answers.set()


def start(engine, net, on=""):
    """Return a task with the text of the start's refusal."""

    async def refusal():
        with pytest.raises(OmError) as refused:
            await attached(engine.client.run(replace(spec("true", on=on), net=net)))
        return refused.value.text

    return asyncio.create_task(refusal())


async def test_each_job_gets_another_address_of_the_range(ash, network, monkeypatch):
    async def tell(self, spec, actor, checked, granted):
        raise Refused(checked.network.address)

    monkeypatch.setattr(JobStarter, "_run", tell)
    context = ash.node.context
    monkeypatch.setattr(context, "config", replace(context.config, job_addresses=(f"{FIRST}-{SECOND}",)))
    starts = [start(ash, "own"), start(ash, "own")]
    await until(lambda: len(network.asked) == 2)
    named = await start(ash, f"own={FIRST}")
    network.answers.set()
    assert sorted(await asyncio.gather(*starts)) == [FIRST, SECOND]
    assert named.startswith("Another job has the address")
    assert await start(ash, "own") == FIRST  # a failed start gives it back


async def test_a_runner_gives_an_address_to_one_of_two_homes(ash, birch, network):
    await pair(ash, birch)
    network.user = "a printer"
    first = start(ash, f"own={FIRST}")
    await until(lambda: network.asked)
    second = start(birch, f"own={FIRST}", on="ash")
    await until(lambda: second.done() or len(network.asked) == 2)
    network.answers.set()
    assert "belongs to another job here" in await second
    assert "a printer" in await first
    assert "a printer" in await start(ash, f"own={FIRST}")
