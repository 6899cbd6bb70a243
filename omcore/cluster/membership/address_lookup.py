"""Asks reachable members for the names and addresses of members that this node has not heard from.

Greetings go only to known addresses, so a member that joined later or is on another network would otherwise remain a
number without a name.  While any member is unknown, one node is asked every two seconds.
"""

from __future__ import annotations

import random

from omcore.errors import OmError
from omcore.protocol import messages
from omcore.runtime.context import Context
from omcore.runtime.handlers import Handlers
from omcore.types import NodeId

EVERY_S = 2.0
MOST = 64
"""Nodes asked for in one question; also the most infos in an answer (about 300 bytes each)."""


class AddressLookup:
    """Requests and serves the `NodeInfo` of members."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._next = 0.0
        self._asking = False

    def handlers(self) -> Handlers:
        return Handlers(nodes={messages.AskInfos: lambda _, question: self.answer(question)})

    def tick(self, now: float) -> None:
        """Ask a random known node about unknown members, if a request is due."""
        if now < self._next or self._asking:
            return
        self._next = now + EVERY_S
        context = self._context
        unheard = [info.number for info in context.cluster.infos.values() if not info.serial and info.id != context.me]
        known = [key for key, info in context.cluster.infos.items() if info.serial and key != context.me]
        if unheard and known:
            self._asking = True
            asked = random.sample(unheard, min(MOST, len(unheard)))
            context.spawn(self._ask(random.choice(known), tuple(asked)))

    async def _ask(self, whom: NodeId, numbers: tuple[int, ...]) -> None:
        context = self._context
        try:
            answer = await context.ask(whom, messages.AskInfos(numbers), messages.Infos, EVERY_S)
            for info in answer.infos[:MOST]:
                if context.cluster.learn(info):
                    context.changed()
        except OmError:
            pass  # the next one is asked soon
        finally:
            self._asking = False

    def answer(self, question: messages.AskInfos) -> messages.Infos:
        """Return the known `NodeInfo` of the requested nodes."""
        cluster = self._context.cluster
        keys = [cluster.numbers.get(number) for number in question.numbers[:MOST]]
        infos = [cluster.infos[key] for key in keys if key is not None and key in cluster.infos]
        return messages.Infos(tuple(info for info in infos if info.serial))
