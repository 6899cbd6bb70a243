"""Rotates the cluster key without downtime."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable

from omcore.cluster.membership.roster_news import FROZEN, RosterNews
from omcore.cluster.membership.signers import Signers
from omcore.errors import OmError
from omcore.keys.keys import ClusterKey, generate_cluster_key, store_next_cluster_key
from omcore.keys.passes import KEYHOLDER
from omcore.protocol import messages
from omcore.runtime.context import Context
from omcore.types import NodeId

SHARE_S = 5.0


class ClusterKeyRotation:
    """Rotates the cluster key, and resolves conflicts between rotations."""

    def __init__(self, context: Context, signers: Signers, news: RosterNews) -> None:
        self._context = context
        self._signers = signers
        self._news = news

    async def rotate(self, without: Iterable[NodeId] = ()) -> str:
        """Replace the cluster key and hand the new one to the keyholders, but not to those `without`.

        A crash at any point leaves a key that signs: the new one is stored before it is announced.
        """
        context = self._context
        old = self._signers.my_key()
        roster = context.state.roster
        holders = [key for key in roster.keyholders(time.time()) if key not in (context.me, *without)]
        new = await asyncio.to_thread(generate_cluster_key)
        await asyncio.to_thread(store_next_cluster_key, context.paths.state, new)
        turn = await asyncio.to_thread(roster.rotate, old, new, context.me, time.time())
        context.audit.note("rotated", key=turn.fingerprint, epoch=roster.epoch)
        await self._news.signed(roster.export())
        missing = [context.cluster.name(key) for key in holders if not await self._hand_over(key, new)]
        text = f"The cluster key is now {turn.fingerprint}."
        if missing:
            verb = "does" if len(missing) == 1 else "do"
            text += f" {', '.join(missing)} {verb} not hold it: omview key share NODE, when it is up."
        return text

    async def _hand_over(self, key: NodeId, new: ClusterKey) -> bool:
        context = self._context
        question = messages.TakeKey(new.public, new.secret, context.state.roster.rotation.export())
        try:
            await context.ask(key, question, messages.Nothing, SHARE_S)
        except OmError:
            return False
        await self.mark_keyholder(key)
        context.audit.note("key shared", node=context.cluster.name(key), key=context.audit.key(key))
        return True

    async def accept(self, word: str) -> str:
        """Apply the user's choice between two conflicting new cluster keys."""
        context = self._context
        turn = await asyncio.to_thread(context.state.roster.accept_turn, word, time.time())
        context.warnings = tuple(text for text in context.warnings if text != FROZEN)
        context.audit.note("accepted", key=turn.fingerprint)
        await self._news.changed()
        return f"This node follows the cluster key {turn.fingerprint}. Do the same on every node."

    async def mark_keyholder(self, holder: NodeId) -> None:
        """Flag a node as a keyholder in the roster, so that members can ask it to sign and notice when it is down."""
        roster = self._context.state.roster
        entry = roster.entry(holder)
        if entry is not None and not entry.flags & KEYHOLDER:
            new = roster.reissue(self._signers.my_key(), holder, time.time(), flags=entry.flags | KEYHOLDER)
            await self._news.signed(new.raw)
