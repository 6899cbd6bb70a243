"""Every row of the tables has somebody who answers it."""

from __future__ import annotations

import pytest

from omcore.handoff import messages as handoff
from omcore.protocol import messages, requests
from tests.support.engines.kit import Engine

pytestmark = pytest.mark.io

NOT_ASKED = {messages.AskOwner, handoff.Ask}
"""Said without a `Call`, as all that goes between the two ends of a job."""


async def test_all_that_may_be_asked_is_answered_by_some_part(ash: Engine) -> None:
    answers = ash.node.answers
    assert answers.front_ends.keys() == requests.ROWS.keys()
    assert answers.nodes.keys() <= messages.ROWS.keys()
    asked = {kind for kind in messages.ROWS if kind.__name__.startswith("Ask")}
    assert asked - NOT_ASKED <= answers.nodes.keys()
