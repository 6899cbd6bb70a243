"""Passes that run out, between real engines (`pass_days`)."""

from __future__ import annotations

import os
import time

import pytest

from omcore.cluster.membership import pass_renewal
from omcore.common.paths import SHARED_MEMORY
from omcore.errors import OmError
from omcore.keys import pass_expiry
from omcore.protocol.messages import TakeEntries
from tests.support.engines.kit import Engine, meet, seen

pytestmark = [
    pytest.mark.io,
    pytest.mark.slow,
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
]

LIFE_S = 8


@pytest.fixture(autouse=True)
def _often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pass_renewal, "LOOK_S", 0.2)


def ends(engine: Engine, of: Engine) -> int:
    entry = engine.node.state.roster.entry(of.node.me)
    assert entry is not None
    return entry.expires


@pytest.mark.long
async def test_passes_of_the_living_are_renewed_and_others_hear_of_it(ash: Engine, birch: Engine) -> None:
    await meet(ash, birch)
    assert (await birch.client.keys()).pass_left_s is None
    ash.node.state.roster.life_s = LIFE_S
    began = time.time()
    await seen(birch, lambda: ends(birch, birch) > began + LIFE_S + 1)
    for engine in (ash, birch):
        await engine.names("ash", "birch")
        left = (await engine.client.keys()).pass_left_s
        assert left is not None
        assert 0 < left <= LIFE_S
    assert ("renewed", "birch") in [(line["event"], line.get("node")) for line in ash.audit()]


@pytest.mark.long
async def test_a_pass_that_ran_out_is_refused_said_and_brought_back_by_an_invitation(
    ash: Engine, birch: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    await meet(ash, birch)
    monkeypatch.setattr(pass_renewal, "due", lambda *of: [])  # no keyholder heard of birch for so long
    roster = ash.node.state.roster
    roster.life_s = 1
    key = ash.node.state.cluster_key()
    assert key is not None
    short = roster.renew(key, birch.node.me, time.time()).raw
    roster.life_s = 0
    await birch.node.roster_news.take(TakeEntries(short, b""))  # it may run out before ash could send it
    await ash.node.roster_news.changed()
    view = await ash.until(lambda view: len(view.nodes) == 1)
    assert any("its pass ran out" in event.text for event in view.events)
    assert any(line["event"] == "expired" and line["node"] == "birch" for line in ash.audit())
    view = await birch.until(lambda view: any("pass ran out at" in text for text in view.warnings))
    assert ash.node.context.role(birch.node.me) is None
    birch.node.transport.send(ash.node.me, b"x")
    await seen(birch, lambda: any("refused" in link.error for link in birch.node.transport.links().values()))
    left = (await birch.client.keys()).pass_left_s
    assert left is not None
    assert left < 0
    with pytest.raises(OmError):
        await birch.client.rotate_key(node=True)
    assert "node 2" in await birch.client.join(await ash.client.invite())
    for engine in (ash, birch):
        await engine.names("ash", "birch")
    await birch.until(lambda view: not any("pass ran out" in text for text in view.warnings))


async def test_an_expired_pass_is_reported_once_when_other_news_remove_the_node(ash: Engine, birch: Engine) -> None:
    await meet(ash, birch)
    roster = ash.node.state.roster
    roster.life_s = -1
    roster.renew(ash.node.state.cluster_key(), birch.node.me, time.time())
    roster.life_s = 0
    for _ in range(2):
        await ash.node.roster_news.heed()
    view = await ash.until(lambda view: len(view.nodes) == 1)
    assert sum("its pass ran out" in event.text for event in view.events) == 1
    assert [line["node"] for line in ash.audit() if line["event"] == "expired"] == ["birch"]


async def test_a_keyholder_renews_its_own_pass_even_when_it_ran_out(ash: Engine) -> None:
    roster = ash.node.state.roster
    roster.life_s = -1
    key = ash.node.state.cluster_key()
    assert key is not None
    roster.renew(key, ash.node.me, time.time())
    assert pass_expiry.expired(roster, ash.node.me, time.time())
    roster.life_s = LIFE_S
    await seen(ash, lambda: roster.is_member(ash.node.me, time.time()))


async def test_an_expired_node_is_invited_again_by_a_member_without_the_cluster_key(ash, birch, cedar, monkeypatch):
    await meet(ash, birch, cedar)
    monkeypatch.setattr(pass_renewal, "due", lambda *of: [])
    roster = ash.node.state.roster
    roster.life_s = 1
    short = roster.renew(ash.node.state.cluster_key(), cedar.node.me, time.time()).raw
    roster.life_s = 0
    for engine in (birch, cedar):
        await engine.node.roster_news.take(TakeEntries(short, b""))
    await ash.node.roster_news.changed()
    await birch.names("ash", "birch")
    assert "node 3" in await cedar.client.join(await birch.client.invite())
    await ash.names("ash", "birch", "cedar")
