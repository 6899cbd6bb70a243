"""Receives packets from other nodes, checks them before decoding, and dispatches them."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

from omcore.cluster.transport.base import Packet, Transport
from omcore.common.text import clean
from omcore.engine.node.gossip_loop import GossipLoop
from omcore.errors import NotTrusted, OmError, PeerUnreachable, ProtocolError
from omcore.jobs.registry import Jobs
from omcore.keys.guard import Guard, MessageVerdict
from omcore.protocol import messages
from omcore.protocol.messages import GOSSIP_KIND, PEER, ROWS
from omcore.runtime import updates
from omcore.runtime.context import LOOK_ONLY, Context
from omcore.runtime.known_nodes import VERSION_LIMIT
from omcore.runtime.rates import BY_CONTENT, rate_of
from omcore.types import Drop, NodeId

log = logging.getLogger(__name__)

NO = {
    MessageVerdict.ROLE: "{name} gives your node read-only access.",
    MessageVerdict.SHARE: "{name} gives other nodes read-only access (share = look).",
    MessageVerdict.UNSURE: "{name} was started a moment ago and does not know yet whether its roster is current.",
}
NO_HINT = {
    MessageVerdict.ROLE: LOOK_ONLY,
    MessageVerdict.SHARE: "Its owner can change that in its config.toml.",
    MessageVerdict.UNSURE: "Try again when a keyholder is up: omview key show",
}

_FROM_RUNNER = (messages.StreamOut, messages.PieceOut, messages.Owner)
_FROM_HOME = (messages.StreamAck, messages.StreamIn, messages.PieceIn)


class Packets:
    """Receives other nodes' packets, checks the sender's rights and rate, then decodes and dispatches them."""

    def __init__(
        self,
        context: Context,
        transport: Transport,
        guard: Guard,
        *,
        gossip: GossipLoop,
        jobs: Jobs,
        joins: Callable[[Packet], None],
        dispatch: Callable[[NodeId, Any], None],
    ) -> None:
        """`joins` handles packets of invited nodes; `dispatch` handles members' messages other than calls."""
        self._context = context
        self._transport = transport
        self._guard = guard
        self._gossip = gossip
        self._jobs = jobs
        self._joins = joins
        self._dispatch = dispatch

    async def receive(self) -> None:
        """Receive and handle packets until the engine stops."""
        while True:
            packet = await self._transport.receive()
            try:
                if packet.invitation:
                    self._joins(packet)
                else:
                    self._take(packet.sender, packet.data)
            except Exception:  # a full disk, or a bug: that packet is lost, but the engine must not become deaf
                log.exception("packet failed from=%s", self._context.cluster.name(packet.sender))

    def _take(self, sender: NodeId, data: bytes) -> None:
        """Check that a member may send this kind of message now, then decode and dispatch it."""
        kind = messages.Gossip if data[:1] == bytes((GOSSIP_KIND,)) else PEER.kinds.get(data[0]) if data else None
        try:
            if kind is messages.Call:
                call = PEER.decode(data)
                if self._may_ask(sender, call):
                    self._context.calls.received(sender, call)
            elif kind is None and self._may_be_newer(sender):
                self._transport.dropped(sender, Drop.VERSION)
            elif self._guard.judge(sender, kind, self._context.now()) is not MessageVerdict.OK:
                return
            elif kind is messages.Gossip:
                self._gossip.came(sender, data[1:])
            else:
                if self._is_admitted(sender, message := PEER.decode(data)):
                    self._guard.give_back(sender, type(message))
                self._dispatch(sender, message)
        except ProtocolError as error:
            self._guard.drop(sender, MessageVerdict.MALFORMED, self._context.now())
            log.warning("bad packet from=%s error=%s", self._context.cluster.name(sender), error)

    def _is_admitted(self, sender: NodeId, message: object) -> bool:
        """Return whether we have asked for this: an answer, a start that we have reserved for, or a job's stream."""
        if isinstance(message, messages.Launch):
            return (grant := self._jobs.admission.grants.get(message.job)) is not None and grant.home == sender
        if isinstance(message, _FROM_RUNNER):
            return (home := self._jobs.homes.get(message.job)) is not None and home.runner == sender
        if isinstance(message, _FROM_HOME):
            return (copy := self._jobs.copies.get(message.job)) is not None and copy.home() == sender
        return isinstance(message, messages.Answer) and self._context.calls.awaits(sender, message)

    def _may_be_newer(self, sender: NodeId) -> bool:
        """Return whether a message of unknown kind may be a valid one from a later version."""
        info, ours = self._context.cluster.infos.get(sender), self._context.info
        other = info is not None and info.version not in ("", clean(ours.version, VERSION_LIMIT))
        return other and self._guard.judge(sender, messages.Answer, self._context.now()) is MessageVerdict.OK

    def _may_ask(self, sender: NodeId, call: messages.Call) -> bool:
        """Return whether to handle a call.  Send a refusal if the caller may be an honest engine."""
        context = self._context
        kind = PEER.kinds.get(call.body[0]) if call.body else None
        if kind is None and self._may_be_newer(sender):
            text = f"{context.info.name} has omview {context.info.version}, which does not know that request."
            hint = updates.how_to_update(context.info, context.cluster.infos[sender], system=context.kind == "system")
            self._refuse(sender, call, PeerUnreachable(text, hint))
            return False
        rate = rate_of(PEER.decode(call.body)) if kind in BY_CONTENT else None
        verdict = self._guard.judge(sender, kind, context.now(), question=True, rate=rate)
        if verdict in NO:
            self._refuse(sender, call, NotTrusted(NO[verdict].format(name=context.info.name), NO_HINT[verdict]))
        if verdict is not MessageVerdict.OK or kind is None:
            return False
        if kind is messages.Launch and self._is_admitted(sender, PEER.decode(call.body)):
            self._guard.give_back(sender, kind)
        refusal: OmError | None = context.other_release(sender) if ROWS[kind].new_work else None
        if refusal and kind is messages.Launch:
            # The engine before this one may have started the job.  A home allows for that only after this error.
            refusal = NotTrusted(refusal.text, refusal.hint, code=refusal.code)
        if refusal:
            self._refuse(sender, call, refusal)
        return refusal is None

    def _refuse(self, sender: NodeId, call: messages.Call, error: OmError) -> None:
        answer = messages.Answer(call.number, b"", type(error).__name__, error.text, error.hint, error.code)
        self._context.post(sender, answer)
