"""Inspects, signals or renices a process on any node.  The kernel of that node decides on permission."""

from __future__ import annotations

from omcore.errors import UsageError
from omcore.protocol import messages, requests
from omcore.runtime.context import Context
from omcore.runtime.handlers import Caller, Handlers
from omcore.runtime.receipts import new_receipt
from omcore.types import NodeId, ProcKey
from omcore.users.permissions import Permissions

ANSWER_S = 5.0


class OneProcess:
    """Forwards requests about a process to its node, and carries out those about local processes."""

    def __init__(self, context: Context, permissions: Permissions) -> None:
        self._context = context
        self._permissions = permissions

    def handlers(self) -> Handlers:
        return Handlers(
            nodes={
                messages.LookInside: self._look_for,
                messages.SignalHere: self._signal_for,
                messages.ReniceHere: self._renice_for,
            },
            front_ends={
                requests.AskInside: self._look,
                requests.SignalProcess: self._signal,
                requests.Renice: self._renice,
            },
        )

    async def _look(self, caller: Caller, request: requests.AskInside) -> requests.Inside:
        node = self._node_of(request.key)
        if node == self._context.me:
            return requests.Inside(await self._permissions.look_inside(caller.actor, request.key))
        question = messages.LookInside(request.key, caller.actor)
        return requests.Inside((await self._context.ask_for_user(node, question, messages.Inside, ANSWER_S)).sections)

    async def _look_for(self, sender: NodeId, question: messages.LookInside) -> messages.Inside:
        actor = self._permissions.admitted(question.actor, sender, self._context.cluster)
        return messages.Inside(await self._permissions.look_inside(actor, question.key))

    async def _signal(self, caller: Caller, request: requests.SignalProcess) -> None:
        node = self._node_of(request.key)
        if node == self._context.me:
            await self._permissions.signal(caller.actor, request.key.pid, request.key.start, request.signum)
            return
        question = messages.SignalHere(request.key, request.signum, caller.actor, new_receipt())
        await self._context.ask_for_user(node, question, messages.Nothing, ANSWER_S)

    async def _signal_for(self, sender: NodeId, question: messages.SignalHere) -> None:
        actor = self._permissions.admitted(question.actor, sender, self._context.cluster)
        await self._permissions.signal(actor, question.key.pid, question.key.start, question.signum)

    async def _renice(self, caller: Caller, request: requests.Renice) -> None:
        node = self._node_of(request.key)
        if node == self._context.me:
            await self._permissions.renice(caller.actor, request.key, request.nice)
            return
        question = messages.ReniceHere(request.key, request.nice, caller.actor)
        await self._context.ask_for_user(node, question, messages.Nothing, ANSWER_S)

    async def _renice_for(self, sender: NodeId, question: messages.ReniceHere) -> None:
        actor = self._permissions.admitted(question.actor, sender, self._context.cluster)
        await self._permissions.renice(actor, question.key, question.nice)

    def _node_of(self, key: ProcKey) -> NodeId:
        node = self._context.cluster.numbers.get(key.node)
        if node is None:
            raise UsageError(f"There is no node {key.node}.")
        return node
