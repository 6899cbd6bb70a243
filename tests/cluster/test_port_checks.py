"""Whether one engine gets through to another's ports: it is asked to dial, and only what it found counts."""

from __future__ import annotations

import socket

import pytest

from omcore.errors import Refused
from omcore.protocol.messages import AskMachine, CallBack, MachineTold, Nothing
from omcore.types import NodeId
from tests.support.engines.kit import Engine, pair

pytestmark = pytest.mark.io


async def test_a_port_of_the_one_that_asks_is_dialled_and_no_other(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    host = ash.node.info.addresses[0].rpartition(":")[0]
    with socket.create_server((host, 0)) as listener:
        address = f"{host}:{listener.getsockname()[1]}"
        assert await birch.node.reachability.dial(ash.node.me, address) is True
    assert await birch.node.reachability.dial(ash.node.me, address) is False
    with socket.create_server(("127.0.0.77", 0)) as other:  # no address of ash
        assert await birch.node.reachability.dial(ash.node.me, f"127.0.0.77:{other.getsockname()[1]}") is None
    assert await birch.node.reachability.dial(NodeId("0" * 64), address) is None


async def test_a_closed_port_is_told_and_silence_or_no_attempt_is_no_proof(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    caller = birch.node.me
    assert await ash.node.reachability.why_no_stream(caller) == ()
    assert [(way.ok, way.code) for way in await ash.client.ways()] == [(True, "port_open")]
    ash.node.reachability.forget(caller)
    answers: list[bool | None] = []

    async def answer(sender: NodeId, question: AskMachine) -> MachineTold:
        return MachineTold(await birch.node.jobs.jobs.machine(), answers[-1])

    birch.node.answers.nodes[AskMachine] = answer
    answers.append(False)
    (check,) = await ash.node.reachability.why_no_stream(caller)
    assert (check.ok, check.fatal, check.code) == (False, True, "port_closed")
    assert check.text.startswith("birch does not get through to ash at TCP port ")
    assert check.hint
    answers.append(None)  # it could not make the attempt
    assert await ash.node.reachability.why_no_stream(caller) == ()
    assert [way.text for way in await ash.client.ways()] == ["birch did not report a result"]


async def test_only_an_awaited_stream_is_called_back_and_only_at_the_asker(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    for address, words in (("127.9.9.9:9", "does not belong"), (ash.node.info.addresses[0], "No such stream")):
        with pytest.raises(Refused, match=words):
            await ash.node.context.ask(birch.node.me, CallBack(bytes(16), address), Nothing, 10)
