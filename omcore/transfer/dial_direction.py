"""Decides which end of a stream dials: the source, or the destination if it is behind NAT or a closed port."""

from __future__ import annotations

import asyncio
import secrets
import socket

from omcore.common.listen import listen_first
from omcore.config import move_ports
from omcore.errors import PeerUnreachable, Refused
from omcore.keys.tokens import join_address, split_address
from omcore.protocol.messages import CallBack, CallForDoor, Nothing
from omcore.runtime.context import Context
from omcore.runtime.handlers import Handlers
from omcore.transfer.callers import caller_with
from omcore.transfer.workers import ForkServer
from omcore.types import JobId, NodeId

ASK_S = 3.0
_TOKEN = 16
_CALLERS = 8


class Way:
    """The route for data connections from this node to one other node."""

    def __init__(self, context: Context, node: NodeId) -> None:
        self.closed = False  # True if the other node last had to connect to us instead
        self._context = context
        self._node = node

    def opening(self) -> str:
        """Return a hint on how to open the other node's ports."""
        return self._context.cluster.opening(self._node)

    def listen_address(self) -> tuple[str, list[int]]:
        """Return the host and the ports at which this node can await the other's call."""
        return self._context.cluster.host_towards(self._node), list(move_ports(self._context.config))

    async def ask_to_call(self, transfer: bytes, host: str, port: int) -> None:
        """Ask the other node to open this transfer's connection to `host` and `port`; raises `OmError`."""
        await self._context.ask(self._node, CallBack(transfer, join_address(host, port)), Nothing, ASK_S)

    async def called(self, job: JobId, files: bytes = b"") -> socket.socket:
        """Ask the job's home to connect back for its files or network (`CallForDoor`); raises `OmError`."""
        (host, ports), token = self.listen_address(), secrets.token_bytes(_TOKEN)
        self.closed = False  # if this fails too, the next try begins with dialling
        try:
            with listen_first(host, ports, _CALLERS) as listener:
                question = CallForDoor(job, join_address(host, listener.getsockname()[1]), token, files)
                await self._context.ask(self._node, question, Nothing, 2 * ASK_S)
                async with asyncio.timeout(ASK_S * self._context.patience(self._node)):
                    connection = await caller_with(token, listener, _CALLERS)
        except OSError as error:
            raise PeerUnreachable(
                "its connection does not arrive", self._context.cluster.opening(self._context.me)
            ) from error
        self.closed = True
        return connection

    async def call(self, address: str, token: bytes) -> socket.socket:
        """Connect to a node that cannot reach us, and send the `token` that it awaits; raises `Refused`, OSError."""
        self.check_is_at(address)
        loop, (host, port) = asyncio.get_running_loop(), split_address(address)
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as connection:
            connection.setblocking(False)
            async with asyncio.timeout(ASK_S):
                await loop.sock_connect(connection, (host, port))
                await loop.sock_sendall(connection, token[:_TOKEN])
            return connection.dup()

    def check_is_at(self, address: str) -> None:
        """Raise `Refused` unless this address belongs to the other node."""
        if not self._context.cluster.is_at(self._node, address):
            raise Refused("That address does not belong to the requesting node.")


class Ways:
    """The routes to all other nodes.  Also connects back to nodes that cannot dial this one."""

    def __init__(self, context: Context, fork_server: ForkServer) -> None:
        self._context = context
        self._fork_server = fork_server
        self._ways: dict[NodeId, Way] = {}

    def handlers(self) -> Handlers:
        return Handlers(nodes={CallBack: self._call_back})

    def to(self, node: NodeId) -> Way:
        return self._ways.setdefault(node, Way(self._context, node))

    async def _call_back(self, sender: NodeId, question: CallBack) -> Nothing:
        self.to(sender).check_is_at(question.address)
        worker = self._fork_server.waiting.pop(question.transfer, None)
        if worker is None:
            raise Refused("No such stream is awaited.")
        await worker.tell({"call": split_address(question.address)})
        return Nothing()
