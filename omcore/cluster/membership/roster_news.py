"""Merges, saves, applies and announces roster changes.  Entries are signed, so any node may deliver them."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Coroutine
from typing import Any

from omcore.cluster.membership.signers import ASK_S, Signers
from omcore.errors import NotTrusted, OmError
from omcore.keys.keys import fingerprint
from omcore.keys.passes import ENTRY_BYTES
from omcore.keys.roster import PAGE_ENTRIES
from omcore.protocol import messages
from omcore.runtime.context import Context
from omcore.types import NodeId

log = logging.getLogger(__name__)

SPREAD = 64
"""Nodes that hear news directly; the others hear it from these."""
SAVE_AGAIN_S = 60.0
FROZEN = "two new cluster keys were announced: nobody is admitted or removed until you decide. See: omview key show"


class RosterNews:
    """The single path for roster changes; `heed` applies the result (`Membership.changed`)."""

    def __init__(self, context: Context, signers: Signers, heed: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self._context = context
        self._signers = signers
        self.heed = heed
        self._unsaved: float | None = None  # when writing the roster down failed

    async def take(self, page: messages.RosterPage | messages.TakeEntries) -> bool:
        """Merge key rotations and roster entries from any node; return True if anything changed."""
        context = self._context
        roster = context.state.roster
        turned = bool(page.turns) and await asyncio.to_thread(roster.merge_turns, page.turns, time.time())
        if turned:
            self._heard_turn()
        try:
            changed = bool(await asyncio.to_thread(roster.merge, page.entries))
        except NotTrusted:
            if not turned or roster.rotation.rival is None:
                raise
            # The rival cluster key signed these entries; the conflict must still be reported.
            changed = False
        if turned or changed:
            await self.changed()
            await self._renumber()
        return turned or changed

    def _heard_turn(self) -> None:
        """Log a received key rotation, and raise an alarm if it conflicts with another."""
        context = self._context
        rotation = context.state.roster.rotation
        if rotation.rival is None:
            context.audit.note("rotated", key=fingerprint(rotation.publics[-1]), epoch=rotation.epoch)
            return
        if FROZEN not in context.warnings:
            context.warnings += (FROZEN,)
            context.cluster.event("error", "cluster key", FROZEN)
        context.audit.note("frozen", keys=", ".join(turn.fingerprint for turn in rotation.choice))

    def warn(self) -> None:
        """Warn at startup about an unresolved conflict between cluster keys."""
        if self._context.state.roster.rotation.rival is not None:
            self._context.warnings += (FROZEN,)

    async def _renumber(self) -> None:
        """Fix node numbers that two keyholders assigned twice; only the first running keyholder does this."""
        context = self._context
        roster = context.state.roster
        if all(member.number for member in roster.members(time.time())) or roster.rotation.rival is not None:
            return
        key = context.state.cluster_key()
        living = (one for one in self._signers.keyholders() if not context.is_lost(one))
        if key is not None and context.me == min([context.me, *living]):
            entries = roster.renumber(key, time.time())
            for entry in entries:
                context.audit.note("renumbered", key=context.audit.key(entry.node), number=entry.number)
            await self.signed(b"".join(entry.raw for entry in entries))

    async def changed(self) -> None:
        """Save and apply the changed roster."""
        await self.save()
        await self.heed()

    async def signed(self, entries: bytes) -> None:
        """Save and apply newly signed entries, and send them to the running members at once."""
        await self.changed()
        for key in self._running_members():
            self._context.spawn(self._tell(key, entries))

    async def tell_all(self, entries: bytes) -> None:
        """Send entries to the running members, and wait a few seconds at most for their replies."""
        await asyncio.gather(*(self._tell(key, entries) for key in self._running_members()))

    def _running_members(self) -> list[NodeId]:
        return [node for node in self._context.others() if not self._context.is_lost(node)][:SPREAD]

    async def _tell(self, key: NodeId, entries: bytes) -> None:
        if len(entries) > PAGE_ENTRIES * ENTRY_BYTES:
            return  # too much for one message: it hears from our greeting that there is news, and asks for it
        news = messages.TakeEntries(entries, self._context.state.roster.rotation.export())
        try:
            await self._context.ask(key, news, messages.Nothing, ASK_S)
        except OmError as error:
            log.info("news not told to=%s error=%s", self._context.cluster.name(key), error)

    # -- on the disk

    async def save(self) -> None:
        """Save the roster in a thread.  On failure it stays in effect, and saving is retried every minute."""
        await asyncio.to_thread(self.save_now)

    def save_now(self) -> None:
        """Save the roster, blocking until it is on disk."""
        try:
            self._context.state.roster.save(self._context.paths.state)
            self._unsaved = None
        except OSError as error:
            log.warning("roster not saved error=%s", error)
            self._unsaved = time.monotonic()

    def tick(self) -> None:
        """Retry a failed save of the roster when due; called once a second."""
        if self._unsaved is not None and time.monotonic() - self._unsaved > SAVE_AGAIN_S:
            self._unsaved = None
            self._context.spawn(self.save())
