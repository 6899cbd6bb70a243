"""A node gets another key while jobs, guests and links go on."""

from __future__ import annotations

import asyncio
import os
from dataclasses import dataclass

import pytest

from omcore.client import Stream, connect
from omcore.cluster.membership import node_key, peers
from omcore.cluster.transport.join_request import ask_once
from omcore.common.paths import SHARED_MEMORY
from omcore.engine.node.node import Node
from omcore.errors import NotTrusted, OmError, PeerUnreachable, UsageError
from omcore.gossip.outputs import NodeLost, NodeSuspected
from omcore.keys import own_key
from omcore.keys.keys import load_node_key
from omcore.protocol import messages, requests
from omcore.types import NodeId, replace
from tests.support.engines.kit import Engine, attached, ended, meet, seen, spec

pytestmark = [
    pytest.mark.io,
    pytest.mark.slow,
    pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs"),
]


@pytest.fixture
def short(monkeypatch: pytest.MonkeyPatch) -> None:
    """Both keys count for 1.5 seconds instead of a minute."""
    monkeypatch.setattr(node_key, "OVERLAP_S", 1.5)
    monkeypatch.setattr(peers, "OVERLAP_S", 1.5)


def suspected(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """Whatever the engine's gossip doubts from now on."""
    doubts: list[object] = []
    perform = engine.node.gossip_loop.perform

    def spy(outputs: list[object]) -> None:
        doubts.extend(output for output in outputs if isinstance(output, NodeLost | NodeSuspected))
        perform(outputs)  # type: ignore[arg-type]

    monkeypatch.setattr(engine.node.gossip_loop, "perform", spy)
    return doubts


@dataclass
class Talk:
    """A job that repeats what it is told, and what it was told so far."""

    stream: Stream
    told: bytes = b""

    @classmethod
    async def begin(cls, engine: Engine, on: str = "") -> Talk:
        stream = engine.client.run(spec("sh", "-c", "while read line; do echo $line; done; exit 7", on=on))
        await attached(stream)
        return cls(stream)

    async def say(self, line: str) -> None:
        """Type it and hear it again."""
        data = line.encode() + b"\n"
        self.stream.send(requests.Input(len(self.told), data))
        self.told += data
        heard = b""
        async with asyncio.timeout(20):
            while len(heard) < len(data):
                item = await anext(self.stream)
                if isinstance(item, requests.Output):
                    heard += item.data
                    self.stream.send(requests.Consumed(item.stream, item.offset + len(item.data)))
        assert heard == data

    async def end(self) -> None:
        self.stream.send(requests.Input(len(self.told), b"", True))
        assert await ended(self.stream) == 7


async def dialled(engine: Engine, other: NodeId, key: NodeId) -> None:
    """Wait until the engine's connection to `other` is one to this key of its."""
    await seen(engine, lambda: engine.node.transport._dials.open[other].keys[1] == key)


@pytest.mark.long
async def test_a_new_key_while_everything_goes_on(
    ash: Engine, birch: Engine, cedar: Engine, short: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A member's key, a keyholder's, and a member's again; its job and its guest run and talk all the while."""
    await meet(ash, birch, cedar)
    doubts = [suspected(engine, monkeypatch) for engine in (ash, birch, cedar)]
    talks = [await Talk.begin(ash, on="birch"), await Talk.begin(birch)]
    for turn, engine in enumerate((birch, ash, birch)):
        name, old = engine.node.me, engine.node.state.key
        was = engine.node.listening.addresses
        assert "key is now" in await engine.client.rotate_key(node=True)
        with pytest.raises(UsageError, match="a moment ago"):
            await engine.client.rotate_key(node=True)
        new = engine.node.state.key
        assert new != old
        assert load_node_key(engine.places.state) == new
        assert len(engine.node.listening.addresses) == 2 * len(was)
        for talk in talks:
            await talk.say(f"turn {turn}")
        for other in (ash, birch, cedar):
            if other is not engine:
                await dialled(other, name, new.id)
        await seen(engine, lambda engine=engine: not engine.node.node_key._busy)  # type: ignore[misc]
        assert engine.node.me == name
        assert was[0] in engine.node.listening.addresses  # the port that firewalls know
        with pytest.raises(PeerUnreachable):  # nobody answers to the old key
            await ask_once(was[0], old.id, new, b"", 5)
        await seen(cedar, lambda old=old: old.id not in cedar.node.transport._names)  # type: ignore[misc]
        with pytest.raises(NotTrusted):  # and nobody lets it in
            await ask_once(cedar.node.listening.addresses[0], cedar.node.state.key.id, old, b"", 5)
        for talk in talks:
            await talk.say(f"after {turn}")
    for engine in (ash, birch, cedar):
        view = await engine.names("ash", "birch", "cedar")
        assert {node.number for node in view.nodes} == {1, 2, 3}
    for talk in talks:
        await talk.end()
    assert doubts == [[], [], []]
    assert {line["event"] for line in birch.audit()} >= {"node key rotated", "node key ended"}


async def test_after_a_restart_the_node_is_the_same_under_its_new_key(ash: Engine, birch: Engine, short: None) -> None:
    await meet(ash, birch)
    name = birch.node.me
    await birch.client.rotate_key(node=True)
    key = birch.node.state.key
    for engine in (birch, ash):
        await engine.again()
    assert (birch.node.me, birch.node.state.key) == (name, key)
    for engine in (ash, birch):
        view = await engine.names("ash", "birch")
        assert {node.id: node.number for node in view.nodes}[name] == 2
    assert await birch.client.invite()
    await birch.client.leave()
    await birch.node.stopping.wait()
    await birch.again()
    assert birch.node.me not in (name, key.id)
    await birch.client.rotate_key(node=True)  # alone, and its own keyholder
    alone = birch.node.me
    await birch.client.join(await ash.client.invite())
    await birch.node.stopping.wait()  # its name is another one there
    await birch.again()
    assert birch.node.me == birch.node.state.key.id != alone
    for engine in (ash, birch):
        await engine.names("ash", "birch")


async def test_a_key_that_was_signed_for_is_taken_though_the_answer_was_lost(
    ash: Engine, birch: Engine, short: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    await meet(ash, birch)

    async def lost(question: object, but: NodeId | None = None) -> messages.RosterPage:
        await ask(question, but)
        raise PeerUnreachable("ash does not answer")

    ask = birch.node.signers.ask_keyholder
    monkeypatch.setattr(birch.node.signers, "ask_keyholder", lost)
    old = birch.node.state.key
    with pytest.raises(PeerUnreachable):
        await birch.client.rotate_key(node=True)
    await seen(birch, lambda: birch.node.state.key != old)
    assert birch.node.state.roster.key(birch.node.me) == birch.node.state.key.id
    assert own_key.asked_for(birch.places.state) is None
    for engine in (ash, birch):
        await engine.names("ash", "birch")


@pytest.mark.long
async def test_a_node_whose_key_was_replaced_while_it_slept_finds_back(
    ash: Engine, birch: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A crash between the keyholder's signature and ours: others know the new key only."""
    await meet(ash, birch)
    await birch.client.close()
    await birch.node.close()
    new = own_key.ask(birch.places.state)
    ash.node.node_key.sign_for(birch.node.me, new.id)
    await ash.node.membership.changed()
    ash.node.peers._former.clear()  # more than a minute later
    ash.node.peers.set()
    birch.node = Node(birch.places, birch.config, "user")
    await birch.node.start()
    birch.client = await connect(birch.places.socket)
    await seen(birch, lambda: birch.node.state.key == new)
    for engine in (ash, birch):
        await engine.names("ash", "birch")


async def test_a_key_that_nobody_signs_changes_nothing(ash: Engine, birch: Engine) -> None:
    await meet(ash, birch)
    key, listening = birch.node.state.key, birch.node.transport.bound
    ash.node.context.state = replace(ash.node.state, directory=birch.places.state)  # ash's cluster key is lost
    with pytest.raises(OmError, match="does not hold"):
        await birch.client.rotate_key(node=True)
    assert (birch.node.state.key, birch.node.transport.bound) == (key, listening)
    assert own_key.asked_for(birch.places.state) is None
