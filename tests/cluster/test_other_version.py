"""A member that speaks another version of the protocol works with ours one step away; beyond that, one sentence."""

from __future__ import annotations

import os

import pytest

from omcore.common.paths import SHARED_MEMORY
from omcore.errors import PeerUnreachable
from omcore.protocol import messages
from omcore.protocol.codec import PROTO
from omcore.types import Drop, NodeState, replace
from tests.support.engines.kit import Engine, pair, until

pytestmark = [
    pytest.mark.io,
    pytest.mark.slow,
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
]
SENTENCE = f"speaks version {PROTO + 2} of the protocol, this node {PROTO}."


def speak(engine: Engine, to: Engine, proto: int) -> None:
    """Let an engine be of another version from now on, and greet the other one."""
    node = engine.node
    info = replace(node.info, proto=proto, version=f"0.{proto}", serial=node.info.serial + 1)
    node.duplicate_key.said(info.serial)
    node.cluster.update_me(info)
    node.greeting.greet([to.node.me])


async def test_a_peer_of_another_version_gets_one_sentence_and_comes_back_when_updated(
    ash: Engine, birch: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    assert ash.node.cluster.infos[birch.node.me].proto == PROTO
    monkeypatch.setattr(birch.node.gossip, "tick", lambda now: [])  # what it gossips comes from the test
    speak(birch, ash, PROTO + 2)
    await ash.until(lambda view: view.events[0].text == SENTENCE)
    before = ash.node.guard.dropped.copy()
    for seen in range(40):  # its gossip looks like nonsense to us, and is not held against it
        assert birch.node.transport.send(ash.node.me, bytes((messages.GOSSIP_KIND,)) + b"of another version")
        await until(lambda least=seen: dropped(ash, birch).get(Drop.VERSION, 0) > least)  # type: ignore[misc]  # a lambda with a default
    assert ash.node.guard.dropped == before
    assert not ash.node.guard.is_cut(birch.node.me, ash.node.now())
    with pytest.raises(PeerUnreachable, match=SENTENCE.replace(".", r"\.")) as caught:
        await ash.node.calls.ask(birch.node.me, messages.AskRoster(0), messages.RosterPage, 5.0)
    assert "Update the older omview" in caught.value.hint
    view = await ash.until(lambda view: any(node.state is NodeState.LOST for node in view.nodes))
    assert [event.text for event in view.events].count(SENTENCE) == 1
    monkeypatch.undo()
    speak(birch, ash, PROTO)  # updated
    await ash.names("ash", "birch")
    assert await ash.node.calls.ask(birch.node.me, messages.AskRoster(0), messages.RosterPage, 5.0)


async def test_questions_of_a_later_version_are_answered_and_not_held_against_it(
    ash: Engine, birch: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pair(ash, birch)
    speak(birch, ash, PROTO + 1)
    await until(lambda: ash.node.cluster.infos[birch.node.me].proto == PROTO + 1)
    monkeypatch.delitem(messages.PEER.kinds, messages.PEER.number(messages.AskRoster))
    for _ in range(25):
        with pytest.raises(PeerUnreachable, match=r"ash has omview .* too old for that"):
            await birch.node.calls.ask(ash.node.me, messages.AskRoster(0), messages.RosterPage, 5.0)
    monkeypatch.undo()
    assert await birch.node.calls.ask(ash.node.me, messages.AskRoster(0), messages.RosterPage, 5.0)


def dropped(at: Engine, of: Engine) -> dict[Drop, int]:
    return dict(at.node.transport.links()[of.node.me].dropped)
