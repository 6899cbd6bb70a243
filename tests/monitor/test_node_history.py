"""What a node keeps of its own past, asked of it by another engine."""

from __future__ import annotations

import os
import time

import pytest

from omcore.common.paths import SHARED_MEMORY
from omcore.errors import RemoteProtocolError
from omcore.monitor.busiest import checked
from omcore.types import NodeThen, PastProgram, replace
from tests.support.engines.kit import Engine, pair

pytestmark = pytest.mark.io

GCC = PastProgram("gcc", "ana", 80.0, 100)


@pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs")
async def test_each_node_tells_its_own_and_who_does_not_answer_is_named(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    minute = int(time.time()) // 60 * 60 - 600
    for engine, name in ((ash, "make"), (birch, "gcc")):
        engine.node.past.write(minute, [], [], [replace(GCC, name=name)])
    one, two = ash.node.info.number, birch.node.info.number
    told = await ash.client.then((one, two, 99), time.time() - minute - 60, 60.0)
    assert told.silent == (99,)
    assert told.nodes == (NodeThen(one, (replace(GCC, name="make"),)), NodeThen(two, (GCC,)))


@pytest.mark.parametrize(
    "lie",
    [
        NodeThen(2, (GCC,)),
        NodeThen(1, (GCC,) * 11),
        NodeThen(1, (replace(GCC, cpu_percent=-1.0),)),
        NodeThen(1, (replace(GCC, rss_bytes=2**61),)),
    ],
)
def test_a_past_that_cannot_be_is_refused(lie: NodeThen) -> None:
    with pytest.raises(RemoteProtocolError):
        checked(lie, 1)


def test_a_foreign_name_commands_no_terminal() -> None:
    told = checked(NodeThen(1, (replace(GCC, name="\x1b[2Jgcc"),)), 1).programs
    assert told is not None
    assert told[0].name == "\\x1b[2Jgcc"
