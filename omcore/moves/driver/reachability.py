"""Tests whether other nodes can reach this node's ports, by asking them to connect.

A port is opened briefly, as for an incoming job.  If the other node cannot make the attempt, the result is unknown and
does not block a move.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import socket

from omcore.cluster.transport.base import Transport
from omcore.common.listen import listen_first
from omcore.config import move_ports
from omcore.errors import OmError, PeerUnreachable
from omcore.keys.tokens import join_address, split_address
from omcore.protocol.messages import AskMachine, MachineTold
from omcore.runtime.context import Context
from omcore.types import Check, LinkState, NodeId, NodeState

DIAL_S = 1.5
"""Connect timeout.  A filtered port never answers, and a lost first packet is resent after a second."""
ASK_S = 3.0
GREET_S = 6.0
"""Time allowed for a node that has just discovered this one to connect."""
SILENT_S = 20.0
"""A node that has been silent for this long has no connection to this one."""
GOOD_S = 60.0
"""How long a success is cached.  Failures are not cached, because the port may have been opened since."""
ASKED = 3
"""The number of nodes asked to test the connection; any will do."""
_OURS = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM, errno.EADDRNOTAVAIL)


class Reachability:
    """Tests and remembers which nodes can connect to this one."""

    def __init__(self, context: Context, transport: Transport) -> None:
        self._context = context
        self._transport = transport
        self._good: dict[NodeId, float] = {}  # when one of the two last got through to the other
        self._open: dict[NodeId, tuple[socket.socket, asyncio.TimerHandle]] = {}

    async def why_no_stream(self, caller: NodeId) -> tuple[Check, ...]:
        """Return a fatal check if neither `caller` nor this node can reach the other's ports for moves."""
        if caller == self._context.me or self._context.now() - self._good.get(caller, -GOOD_S) < GOOD_S:
            return ()
        with contextlib.suppress(OmError, OSError):  # what does not answer is no proof of a closed port
            port, through, back = await self._dialled(caller, ASK_S)
            if through or back:
                self._good[caller] = self._context.now()
            elif through is False:
                return (self._check(caller, port),)
        return ()

    def forget(self, caller: NodeId) -> None:
        """Forget that `caller` could connect to this node, after a transfer broke: a port may be closed now."""
        self._good.pop(caller, None)

    async def _dialled(self, caller: NodeId, patience: float) -> tuple[int, bool | None, bool]:
        """Open a test port; return it, whether `caller` reached it (None: not tried), and if we reached `caller`.

        Raises `OmError`, `OSError`.
        """
        context = self._context
        host = context.cluster.host_towards(caller)
        with listen_first(host, move_ports(context.config), 8) as listener:  # the kernel answers for it
            port = int(listener.getsockname()[1])
            question = AskMachine(dial=join_address(host, port))
            told = await context.ask(caller, question, MachineTold, patience)
        return port, told.dialled, bool(told.back and await self.dial(caller, told.back))

    def open_for(self, node: NodeId) -> str:
        """Open a port for a moment, so that a node can try to dial it; return its address, or ""."""
        context = self._context
        if node in self._open:
            listener, closing = self._open[node]
            closing.cancel()
        else:
            try:
                listener = listen_first(context.cluster.host_towards(node), move_ports(context.config), 64)
            except OmError, OSError:
                return ""
        open_s = ASK_S * context.patience(node)
        self._open[node] = listener, asyncio.get_running_loop().call_later(open_s, self._close, node)
        return join_address(*listener.getsockname()[:2])

    def _close(self, node: NodeId) -> None:
        self._open.pop(node)[0].close()

    def _check(self, caller: NodeId, port: int) -> Check:
        context = self._context
        text = f"{context.cluster.name(caller)} does not get through to {context.info.name} at TCP port {port}"
        return Check.refusal("port_closed", text, self._context.cluster.opening(context.me))

    async def dial(self, sender: NodeId, address: str) -> bool | None:
        """Return whether this node can connect to an address of `sender`; None if that cannot be tested."""
        host, port = split_address(address)
        if not self._context.cluster.is_at(sender, address):
            return None
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        with socket.socket(family) as caller:
            caller.setblocking(False)
            try:
                async with asyncio.timeout(DIAL_S):
                    await asyncio.get_running_loop().sock_connect(caller, (host, port))
            except TimeoutError:
                pass
            except OSError as error:
                return None if error.errno in _OURS else False
            try:
                caller.getpeername()  # it may have connected although we timed out
            except OSError:
                return False
            return True

    # -- diagnostics

    async def look(self) -> tuple[Check, ...]:
        """Check whether a few other nodes can reach this one.  The result is empty if there are none."""
        context = self._context
        states = {number: state for number, state, _, _ in context.gossip.view(context.now())}
        others = [key for _, key in sorted(context.cluster.numbers.items()) if key != context.me]
        up = [key for key in others if states.get(context.cluster.number(key)) is NodeState.UP]
        if up:
            return tuple(await asyncio.gather(*(self._look(key, ASK_S) for key in up[:ASKED])))
        # This node is new or cut off: one node that reaches it is enough, even if others are down.
        asked = [asyncio.create_task(self._look(key, GREET_S)) for key in others[:ASKED]]
        found = []
        try:
            for answer in asyncio.as_completed(asked):
                found.append(await answer)
                if found[-1].code in ("port_open", "one_way"):
                    return (found[-1],)
        finally:
            for task in asked:
                task.cancel()
        return tuple(found)

    async def _look(self, caller: NodeId, patience: float) -> Check:
        context = self._context
        name = context.cluster.name(caller)
        try:
            port, through, back = await self._dialled(caller, patience)
        except PeerUnreachable:
            link = self._transport.links().get(caller)
            if link is not None and link.state is LinkState.UP and (link.heard_s is None or link.heard_s > SILENT_S):
                return self._check(
                    caller, split_address(context.info.addresses[0])[1]
                )  # it hears us, we do not hear it
            text = f"{name} does not answer"
            return Check.warning("no_answer", text, f"If it is up: {self._context.cluster.opening(caller)}")
        except (OmError, OSError) as error:
            return Check.warning("not_tried", f"{name} did not try: {error}")
        if through is None:
            return Check.passed("not_tried", f"{name} did not report a result")
        if back:
            text = f"{name} does not get through to {context.info.name}, so {context.info.name} opens the connections"
            return Check.warning("one_way", text, context.cluster.opening(context.me))
        return Check.passed("port_open", f"{name} gets through") if through else self._check(caller, port)
