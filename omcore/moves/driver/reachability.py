"""Do other nodes get through to the ports of this one?  Only they can tell, so one of them is asked to dial.

For that a port is opened as for a job that comes, and closed again at once.  A node that does not know the question
dials nothing: then nothing is known, and nothing is held against a move.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import socket

from omcore.cluster.keys.tokens import join_address, split_address
from omcore.cluster.protocol.messages import AskMachine, MachineTold
from omcore.cluster.transport.base import Transport
from omcore.config import move_ports
from omcore.engine.runtime.context import Context
from omcore.errors import OmError, PeerUnreachable
from omcore.moves.transfer.listen import listen_first
from omcore.types import Check, LinkState, NodeId, NodeState

DIAL_S = 1.5
"""A port whose packets are dropped never answers. A first packet that is lost is sent again after a second."""
ASK_S = 3.0
GREET_S = 6.0
"""Until a node that has just heard of this one has dialled it."""
SILENT_S = 20.0
"""A node of which nothing came for so long has no connection to this one."""
GOOD_S = 60.0
"""So long a yes holds. A no is asked again: somebody may have opened the port meanwhile."""
ASKED = 3
"""Nodes that are asked whether they get through; each is as good a witness as the next."""
_OURS = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM, errno.EADDRNOTAVAIL)


class Reachability:
    """What is known of the ways from other nodes to this one."""

    def __init__(self, context: Context, transport: Transport) -> None:
        self._context = context
        self._transport = transport
        self._good: dict[NodeId, float] = {}  # when one of the two last got through to the other
        self._open: dict[NodeId, tuple[socket.socket, asyncio.TimerHandle]] = {}

    async def why_no_stream(self, caller: NodeId) -> tuple[Check, ...]:
        """A fatal check where neither that node nor this one gets through to what the other opens for jobs."""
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
        """Forget that a node got through: its stream broke, and a port may be closed now."""
        self._good.pop(caller, None)

    async def _dialled(self, caller: NodeId, patience: float) -> tuple[int, bool | None, bool]:
        """A port, whether that node got through to it (None: it did not try), and whether this one can call back.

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
            except (OmError, OSError):
                return ""
        open_s = ASK_S * context.patience(node)
        self._open[node] = listener, asyncio.get_running_loop().call_later(open_s, self._close, node)
        return join_address(*listener.getsockname()[:2])

    def _close(self, node: NodeId) -> None:
        self._open.pop(node)[0].close()

    def _check(self, caller: NodeId, port: int) -> Check:
        context = self._context
        text = f"{context.cluster.name(caller)} does not get through to {context.info.name} at TCP port {port}"
        return Check(False, True, "port_closed", text, self._context.cluster.opening(context.me))

    async def dial(self, sender: NodeId, address: str) -> bool | None:
        """Whether this node gets through to an address of the one that asks; None: it cannot be tried."""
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
                caller.getpeername()  # it may be through, and we were late to look
            except OSError:
                return False
            return True

    # -- for people

    async def look(self) -> tuple[Check, ...]:
        """How some of the others get through to this node; nothing: it is alone."""
        context = self._context
        states = {number: state for number, state, _, _ in context.gossip.view(context.now())}
        others = [key for _, key in sorted(context.cluster.numbers.items()) if key != context.me]
        up = [key for key in others if states.get(context.cluster.number(key)) is NodeState.UP]
        if up:
            return tuple(await asyncio.gather(*(self._look(key, ASK_S) for key in up[:ASKED])))
        # Just here, or cut off: any one that gets through will do, whoever else may be down.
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
            return Check(False, False, "no_answer", text, f"If it is up: {self._context.cluster.opening(caller)}")
        except (OmError, OSError) as error:
            return Check(False, False, "not_tried", f"{name} did not try: {error}")
        if through is None:
            return Check(True, False, "not_tried", f"{name} does not tell")
        if back:
            text = f"{name} does not get through to {context.info.name}, so {context.info.name} does the dialling"
            return Check(False, False, "one_way", text, context.cluster.opening(context.me))
        return Check(True, False, "port_open", f"{name} gets through") if through else self._check(caller, port)
