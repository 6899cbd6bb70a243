"""Says which rate limit applies to a question between nodes.  One that changes nothing is no order."""

from __future__ import annotations

from omcore.protocol import messages, requests
from omcore.protocol.messages import ROWS, Rate

BY_CONTENT = (messages.Forward, messages.AskDrain)
"""The questions whose row has only their strictest rate."""
READS = (requests.AskTasks, requests.AskTaskOutput, requests.AskOutput, requests.AskLife)
"""The cheap requests that one command repeats, page by page."""


def rate_of(question: object) -> Rate:
    """Return the limit against which a question counts, for its sender and for its receiver."""
    if isinstance(question, messages.Forward) and question.request:
        kind = requests.CONTROL.kinds.get(question.request[0])
        if kind in READS:
            return Rate.READ
        if kind in (requests.AskPlan, requests.AskPart):
            return Rate.TALK
    if isinstance(question, messages.AskDrain) and question.what == "look":
        return Rate.READ
    return ROWS[type(question)].rate
