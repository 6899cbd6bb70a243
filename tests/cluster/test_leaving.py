"""`omview leave` when the keyholder's answer does not arrive."""

import pytest

from omcore.errors import PeerUnreachable
from omcore.protocol import messages
from tests.support.engines.faults import lose
from tests.support.engines.kit import pair

pytestmark = [pytest.mark.io, pytest.mark.slow]


async def test_a_node_that_was_removed_as_it_asked_starts_again(ash, birch):
    await pair(ash, birch)
    lost = lose(ash, messages.RosterPage)
    assert "starts again" in await birch.client.leave()
    assert lost
    assert ash.node.state.roster.entry(birch.node.me).gone
    await birch.node.stopping.wait()


async def test_a_node_whose_question_was_lost_keeps_its_keys(ash, birch, monkeypatch):
    await pair(ash, birch)
    monkeypatch.setattr("omcore.cluster.membership.signers.ASK_S", 1)
    ash.node.calls.received = lambda *_: None
    with pytest.raises(PeerUnreachable):
        await birch.client.leave()
    assert not birch.node.restarting
