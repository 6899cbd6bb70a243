"""Which end of a stream dials: its source, or else its destination, behind NAT or a closed port."""

from __future__ import annotations

from omcore.config import move_ports
from omcore.errors import Refused
from omcore.protocol.messages import CallBack, Nothing
from omcore.runtime.context import Context
from omcore.runtime.handlers import Handlers
from omcore.transfer.workers import ForkServer
from omcore.trust.tokens import join_address, split_address
from omcore.types import NodeId

ASK_S = 3.0


class Way:
    """From this node to another one."""

    def __init__(self, context: Context, node: NodeId) -> None:
        self.closed = False  # when it was last tried
        self._context = context
        self._node = node

    def opening(self) -> str:
        """Return what opens the other node's ports."""
        return self._context.cluster.opening(self._node)

    def door(self) -> tuple[str, list[int]]:
        """Return the host and the ports at which this node can await the other's call."""
        return self._context.cluster.host_towards(self._node), list(move_ports(self._context.config))

    async def ask_to_call(self, transfer: bytes, host: str, port: int) -> None:
        """Have the other node dial for this transfer; raises `OmError`."""
        await self._context.ask(self._node, CallBack(transfer, join_address(host, port)), Nothing, ASK_S)


class Ways:
    """The ways to all other nodes; it also calls those back that cannot dial this one."""

    def __init__(self, context: Context, fork_server: ForkServer) -> None:
        self._context = context
        self._fork_server = fork_server
        self._ways: dict[NodeId, Way] = {}

    def handlers(self) -> Handlers:
        return Handlers(nodes={CallBack: self._call_back})

    def to(self, node: NodeId) -> Way:
        return self._ways.setdefault(node, Way(self._context, node))

    async def _call_back(self, sender: NodeId, question: CallBack) -> Nothing:
        if not self._context.cluster.is_at(sender, question.address):
            raise Refused("That is no address of the node that asks.")
        worker = self._fork_server.waiting.pop(question.transfer, None)
        if worker is None:
            raise Refused("No such stream is awaited.")
        await worker.tell({"call": split_address(question.address)})
        return Nothing()
