"""Adds members over ssh: one end admits the new node's public key, and the other installs the signed roster.

ssh has authenticated the machine and its user; here only public keys and signatures come along.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

from omcore.cluster.membership.greeting import Greeting
from omcore.cluster.membership.keyholder import ClusterSigner
from omcore.cluster.membership.roster_news import FROZEN, RosterNews
from omcore.cluster.membership.signers import Signers
from omcore.cluster.transport.listen_addresses import Listening
from omcore.errors import UsageError
from omcore.keys import own_key
from omcore.keys.passes import Role
from omcore.keys.provision import MAX_SEAT_BYTES, pack_seat, take_seat
from omcore.protocol import requests
from omcore.runtime.context import Context
from omcore.runtime.handlers import Handlers
from omcore.runtime.known_nodes import MAX_ADDRESSES, save_known
from omcore.types import NodeId, NodeInfo

_DIGITS = frozenset("0123456789abcdef")


class SshJoin:
    """The node's part in `omview add`, at either end."""

    def __init__(
        self,
        context: Context,
        listening: Listening,
        signers: Signers,
        news: RosterNews,
        greeting: Greeting,
        keyholder: ClusterSigner,
        restart: Callable[[], None],
        joined: Callable[[NodeId], None],
    ) -> None:
        """`restart` restarts the engine; `joined` is told through which node this one has joined."""
        self._context = context
        self._listening = listening
        self._signers = signers
        self._news = news
        self._greeting = greeting
        self._keyholder = keyholder
        self._restart = restart
        self._joined = joined
        self._taking = asyncio.Lock()  # two people may add this machine at once: the second finds it taken

    def handlers(self) -> Handlers:
        return Handlers(
            front_ends={
                requests.AdmitKey: lambda _, request: self.admit(request),
                requests.TakeSeat: lambda _, request: self.take(request),
            }
        )

    async def admit(self, message: requests.AdmitKey) -> requests.Admitted:
        """Sign a pass for a machine, or have a keyholder sign it; return what the machine needs to join."""
        context = self._context
        key = NodeId(message.key)
        if len(key) != 64 or not set(key) <= _DIGITS:
            raise UsageError("That is not a node's public key.")
        if context.state.roster.name(key) == context.me:
            raise UsageError("That is this machine.", "Name another one.")
        self._signers.refuse_without_keyholder()
        await self._listening.open()
        role = Role.LOOK if message.look else Role.WORK
        roster = context.state.roster
        if not roster.is_member(key, time.time()):
            signer = context.state.cluster_key()
            if signer is None:
                await self._keyholder.admit(key, role)
            else:
                await self._news.signed(roster.admit(signer, key, context.me, time.time(), role).raw)
        if roster.key(key) != key:
            raise UsageError("That machine uses a key that was replaced.", "Run omview leave there, then try again.")
        context.audit.note("joined", key=context.audit.key(key), via="ssh")
        bundle = await asyncio.to_thread(pack_seat, roster, key)
        return requests.Admitted(bundle, context.me, self._listening.addresses[:MAX_ADDRESSES])

    async def take(self, message: requests.TakeSeat) -> str:
        """Join the cluster whose roster came over ssh, and greet the node that admitted this one."""
        context = self._context
        if len(message.bundle) > MAX_SEAT_BYTES or len(message.addresses) > MAX_ADDRESSES:
            raise UsageError("The membership bundle is too big.")
        await self._listening.open()
        async with self._taking:
            roster = await asyncio.to_thread(take_seat, context.state, message.bundle, time.time(), message.again)
        context.audit.note("joined", node=context.info.name, key=context.audit.key(context.me), via="ssh")
        self._joined(roster.name(message.inviter))
        entry = roster.entry(context.state.me)
        done = f"it is now node {entry.number if entry else 0} of this cluster."
        if context.state.me != context.me:  # the node's name changed, so its records must be rewritten
            await asyncio.to_thread(own_key.note_name, context.paths.state, context.me)
            inviter = roster.entry(message.inviter)
            number = inviter.number if inviter else 0
            known = NodeInfo(roster.name(message.inviter), number, f"node {number}", addresses=message.addresses)
            save_known(context.paths.state, (known,))
            self._restart()
            return done
        if roster.rotation.rival is None:
            context.warnings = tuple(text for text in context.warnings if text != FROZEN)
        await self._news.heed()
        self._greeting.met_at(roster.name(message.inviter), message.addresses)
        return done
