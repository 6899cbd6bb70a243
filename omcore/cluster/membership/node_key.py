"""Rotates a node's key without downtime.

A node's name is its first key, so a new key changes only how it authenticates; jobs, their records and the load board
are unaffected.  For one minute the node listens with both keys, and the others accept and dial both.  Each old
connection stays in use until its replacement with the new key is up.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable

from omcore.cluster.membership.greeting import Greeting
from omcore.cluster.membership.peers import OVERLAP_S
from omcore.cluster.membership.roster_news import RosterNews
from omcore.cluster.membership.signers import Signers
from omcore.cluster.transport.base import Transport
from omcore.cluster.transport.listen_addresses import Listening
from omcore.errors import NotTrusted, OmError, PeerUnreachable, UsageError
from omcore.keys import own_key
from omcore.keys.keys import NodeKey, fingerprint
from omcore.keys.passes import Role
from omcore.protocol import messages
from omcore.runtime.context import Context
from omcore.types import NodeId

log = logging.getLogger(__name__)

TRY_S = 2.0


class NodeKeyRenewal:
    """Rotates this node's key and, on a keyholder, signs the new keys of other members."""

    def __init__(
        self,
        context: Context,
        transport: Transport,
        listening: Listening,
        signers: Signers,
        news: RosterNews,
        greeting: Greeting,
        numbered: Callable[[], None],
    ) -> None:
        """`numbered` is called to announce this node's changed details to the other members."""
        self._context = context
        self._transport = transport
        self._listening = listening
        self._signers = signers
        self._news = news
        self._greeting = greeting
        self._numbered = numbered
        self._busy = False  # our key is being rotated, until the old one is retired
        self._refused = self._trying = False

    def sign_for(self, sender: NodeId, new: NodeId) -> bytes:
        """Sign a member's new key as a keyholder, and return the roster entries.  Raises UsageError."""
        context = self._context
        if context.role(sender) not in (Role.WORK, Role.LOOK):
            raise UsageError("That node is not a member.")
        old = context.audit.key(sender)
        gone, entry = context.state.roster.rekey(self._signers.my_key(), sender, new, time.time())
        context.audit.note(
            "node key rotated", node=context.cluster.name(sender), old=old, key=context.audit.key(sender)
        )
        return gone.raw + entry.raw

    # -- ourselves

    async def rotate(self) -> str:
        """Rotate this node's key: listen with a new one, have it signed, announce it; the old one lasts a minute."""
        context = self._context
        if self._busy:
            raise UsageError("This node's key was replaced a moment ago.", "Try again in a minute.")
        self._busy, replaced = True, False
        try:
            down = [context.cluster.name(key) for key in context.cluster.infos if self._context.is_lost(key)]
            await self._replace()
            replaced = True
        except OSError as error:
            raise UsageError(f"The new key cannot be saved: {error.strerror}.") from error
        finally:
            self._busy = replaced
        text = f"This node's key is now {context.audit.key(context.me)}; the old one ends in a minute."
        if context.state.invites.live(time.time()):
            text += " So do the open invitations: make new ones."
        if down:
            verb = "was" if len(down) == 1 else "were"
            text += f" {', '.join(down)} {verb} down and must hear of it from others."
        return text

    async def _replace(self) -> None:
        context = self._context
        new = await asyncio.to_thread(own_key.ask, context.paths.state)
        await self._transport.add_key(new)
        try:
            entries = await self._signed(new.id)
        except OmError as error:
            await self._transport.drop_key(new.id)
            if not isinstance(error, PeerUnreachable):  # else it may have been signed: `follow` will see
                own_key.drop(context.paths.state)
            raise
        await self._take(new, entries)

    async def _signed(self, new: NodeId) -> bytes:
        context = self._context
        roster = context.state.roster
        if context.state.cluster_key() is not None:
            return self.sign_for(context.me, new)
        page = await self._signers.ask_keyholder(messages.AskRekey(new))
        await asyncio.to_thread(roster.merge, page.entries)
        if roster.key(context.me) != new:
            raise UsageError("The keyholder did not sign for the new key.")
        return page.entries

    async def _take(self, new: NodeKey, entries: bytes) -> None:
        """Switch to a new key that the roster already contains: first on disk, then on the network."""
        context = self._context
        old = context.state.key
        await asyncio.to_thread(context.state.roster.save, context.paths.state)
        await asyncio.to_thread(own_key.take, context.paths.state)
        context.state.key = new
        self._transport.use_key(new)
        self._listening.addresses = self._transport.bound
        context.audit.note("node key rotated", old=fingerprint(old.public), key=context.audit.key(context.me))
        context.spawn(self._retire(old))
        await self._news.signed(entries)

    async def _retire(self, old: NodeKey) -> None:
        await asyncio.sleep(OVERLAP_S)
        context = self._context
        self._listening.addresses = await self._transport.drop_key(old.id)
        self._busy = False
        context.audit.note("node key ended", key=fingerprint(old.public))
        await self._news.heed()

    async def follow(self) -> None:
        """Switch to our pending key if the roster shows that it was signed although the reply was lost."""
        context = self._context
        if self._busy or context.state.roster.key(context.me) == context.state.key.id:
            return
        new = await asyncio.to_thread(self._asked_for)
        if new is None or new.id != context.state.roster.key(context.me) or self._busy:
            return
        self._busy = True
        try:
            await self._transport.add_key(new)
            await self._take(new, b"")
        except (OmError, OSError) as error:  # disk full or no free port: retry at the next roster change
            self._busy = False
            log.warning("new key not taken error=%s", error)

    def refused(self) -> None:
        """Try our pending key after a member refused the current one; it may have been signed without our knowing."""
        self._refused = True
        new = None if self._busy or self._trying else self._asked_for()
        if new is not None:
            self._trying = True
            self._context.spawn(self._try(new))

    async def _try(self, new: NodeKey) -> None:
        """Listen with both keys for a minute, and dial with each in turn to learn whether the new one is valid."""
        try:
            await self._try_both(new)
        except OmError as error:
            log.warning("new key not tried error=%s", error)
        finally:
            self._trying = False

    async def _try_both(self, new: NodeKey) -> None:
        context = self._context
        self._listening.addresses = await self._transport.add_key(new)
        self._numbered()
        dialled = context.state.key
        end = context.now() + OVERLAP_S
        while context.now() < end and not self._busy:
            if self._refused:
                self._refused = False
                dialled = context.state.key if dialled is new else new
                self._transport.use_key(dialled)
            await asyncio.sleep(TRY_S)
            self._greeting.greet([key for key in context.cluster.infos if key != context.me])
        if not self._busy:
            self._transport.use_key(context.state.key)
            self._listening.addresses = await self._transport.drop_key(new.id)
            self._numbered()

    def _asked_for(self) -> NodeKey | None:
        try:
            return own_key.asked_for(self._context.paths.state)
        except NotTrusted:
            return None
