"""Joining a cluster with an invitation, letting others join, and removing them."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from typing import Any

from omcore import FULL_VERSION
from omcore.cluster.discovery.finder import Finder
from omcore.cluster.membership.greeting import Greeting
from omcore.cluster.membership.keyholder import ClusterSigner
from omcore.cluster.membership.roster_news import RosterNews
from omcore.cluster.membership.signers import Signers
from omcore.cluster.transport.base import Transport
from omcore.cluster.transport.join_request import join
from omcore.cluster.transport.listen_addresses import Listening
from omcore.common.text import clean
from omcore.errors import OmError, PeerUnreachable, RemoteProtocolError, UsageError
from omcore.keys import own_key
from omcore.keys.invites import Join, Joined, JoinRefused, NeedsKeyholder, decode_join, encode, handle_join
from omcore.keys.passes import Role
from omcore.keys.tokens import Token, parse_token
from omcore.protocol import requests
from omcore.runtime.context import Context
from omcore.runtime.handlers import Handlers
from omcore.types import NodeId, replace

log = logging.getLogger(__name__)


class Joining:
    """Handles joining with a token, on both the inviting and the joining node."""

    def __init__(
        self,
        context: Context,
        transport: Transport,
        listening: Listening,
        finder: Finder,
        signers: Signers,
        news: RosterNews,
        greeting: Greeting,
        keyholder: ClusterSigner,
        restart: Callable[[], None],
        joined: Callable[[NodeId], None],
    ) -> None:
        """`restart` restarts the engine; `joined` is told through which node this one has joined."""
        self._context = context
        self._transport = transport
        self._listening = listening
        self._finder = finder
        self._signers = signers
        self._news = news
        self._greeting = greeting
        self._keyholder = keyholder
        self._restart = restart
        self._joined = joined

    def handlers(self) -> Handlers:
        return Handlers(
            front_ends={
                requests.Invite: lambda _, request: self._invite(Role.LOOK if request.look else Role.WORK),
                requests.RevokeInvitations: lambda _, __: self._revoke(),
                requests.Join: lambda _, request: self._join(request.token),
                requests.Forget: lambda _, request: self._forget(request.node, request.with_invited),
            }
        )

    async def _invite(self, role: Role) -> str:
        context, state = self._context, self._context.state
        self._signers.refuse_without_keyholder()
        await self._listening.open()
        try:
            token = state.invites.make(state.roster, state.key.id, self._listening.addresses, time.time(), role=role)
        except OSError as error:
            text = f"The invitation cannot be saved: {error.strerror}."
            raise UsageError(text, f"Make room in {state.directory}") from error
        await self._news.heed()
        context.audit.note("invited", role=role.name.lower(), invitations=len(state.invites.live(time.time())))
        return token

    async def _revoke(self) -> str:
        state = self._context.state
        try:
            state.invites.revoke()
        except OSError as error:
            text = f"The revocation cannot be saved: {error.strerror}."
            raise UsageError(text, f"Make room in {state.directory}") from error
        await self._news.heed()
        self._context.audit.note("invitations revoked")
        return "Revoked all invitations of this node. To remove a machine that has already joined: omview forget NODE"

    async def _join(self, text: str) -> str:
        context = self._context
        token = parse_token(text, time.time())
        await self._listening.open()
        try:
            address = await self._ask_inviter(token)
        except PeerUnreachable:  # its address may have changed since it was invited
            elsewhere = await self._finder.seek(token.key.id, self._listening.addresses, token.addresses)
            if not elsewhere:
                raise
            token = replace(token, addresses=elsewhere)
            address = await self._ask_inviter(token)
        inviter = context.state.roster.name(token.inviter)
        self._joined(inviter)
        entry = context.state.roster.entry(context.state.me)
        done = f"This machine is now node {entry.number if entry else 0} of that cluster."
        if context.state.me != context.me:  # our name differs in the new cluster, so stored records must be rewritten
            await asyncio.to_thread(own_key.note_name, context.paths.state, context.me)
            self._restart()
            return done
        await self._news.heed()
        context.audit.note("joined", node=context.info.name, key=context.audit.key(context.me), via=address)
        self._greeting.met_at(inviter, (address, *(other for other in token.addresses if other != address)))
        return done

    async def _ask_inviter(self, token: Token) -> str:
        """Join the cluster through the node that issued the token; return the address at which it answered."""
        context, addresses = self._context, self._listening.addresses
        return await join(context.state, token, context.info.name, FULL_VERSION, addresses, time.time())

    async def _admitted(self, node: NodeId, addresses: tuple[str, ...]) -> None:
        await self._news.heed()
        self._context.audit.note("joined", key=self._context.audit.key(node), via=", ".join(addresses))
        self._greeting.met_at(node, addresses)

    async def _forget(self, word: str, with_invited: bool) -> str:
        context = self._context
        key = context.cluster.find(word)
        if key == context.me:
            raise UsageError("A node cannot forget itself.", "omview leave")
        names = await self._keyholder.forget(key, with_invited)
        verb = "is" if len(names) == 1 else "are"
        return f"{', '.join(names)} {verb} removed from the cluster; each node disconnects it once notified."

    def joins(self, packet: Any) -> None:
        """Handle a packet sent with an invitation key; only a Join is accepted."""
        context = self._context
        state = context.state
        try:
            question = decode_join(packet.data)
            answer = handle_join(
                state.roster,
                state.invites,
                cluster_key=state.cluster_key(),
                me=context.me,
                invitation=packet.sender,
                join=question,
                now=time.time(),
            )
        except (RemoteProtocolError, OSError) as error:  # a full disk: the invitation cannot be bound
            log.warning("join refused address=%s error=%s", packet.address, error)
            self._transport.cut(packet)
            return
        except UsageError as error:
            answer = JoinRefused(error.text[:300], error.hint[:300])
        if isinstance(answer, NeedsKeyholder):
            context.spawn(self._join_signed(packet, question, answer))
        else:
            self._answer_join(packet, question, answer)

    async def _join_signed(self, packet: Any, question: Join, need: NeedsKeyholder) -> None:
        """Have a keyholder sign a joining node's pass, then reply to that node."""
        state, me = self._context.state, self._context.me
        answer: Joined | JoinRefused = JoinRefused("the keyholder did not admit this node")
        try:
            await self._keyholder.admit(need.node, need.role)
            now = time.time()
            again = handle_join(
                state.roster, state.invites, cluster_key=None, me=me, invitation=packet.sender, join=question, now=now
            )
            if not isinstance(again, NeedsKeyholder):
                answer = again
        except OmError as error:
            answer = JoinRefused(error.text[:300], error.hint[:300])
        self._answer_join(packet, question, answer)

    def _answer_join(self, packet: Any, question: Join, answer: Joined | JoinRefused) -> None:
        context = self._context
        if isinstance(answer, Joined):
            self._news.save_now()  # before the newcomer hears that it is in
            self._transport.reply(packet, encode(answer), cut=True)
            context.spawn(self._admitted(NodeId(question.node_key), question.addresses))
            return
        context.audit.note("refused", key=context.audit.key(packet.sender), address=packet.address, why=answer.text)
        if answer.alarm:
            context.cluster.event("error", clean(question.name, 64), "used an invitation that another node had used")
        self._transport.reply(packet, encode(JoinRefused(answer.text, answer.hint)), cut=True)
