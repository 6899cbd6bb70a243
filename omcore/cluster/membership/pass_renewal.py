"""Renews expiring passes if this node is a keyholder, and detects expired ones (`pass_days`)."""

from __future__ import annotations

import logging
import time

from omcore.cluster.membership.roster_news import RosterNews
from omcore.cluster.membership.signers import Signers
from omcore.errors import OmError
from omcore.keys.pass_expiry import DAY_S, due, expired
from omcore.runtime.context import Context
from omcore.types import NodeId

log = logging.getLogger(__name__)

LOOK_S = 20.0


class PassRenewal:
    """Periodically renews passes and reports expired ones."""

    def __init__(self, context: Context, signers: Signers, news: RosterNews) -> None:
        self._context = context
        self._signers = signers
        self._news = news
        self._next = 0.0
        self._said = ""
        self._out: frozenset[NodeId] = frozenset()

    def start(self) -> None:
        """Apply `pass_days` to all passes that this node signs from now on."""
        self._context.state.roster.life_s = self._context.config.pass_days * DAY_S

    def tick(self, now: float) -> None:
        """Check for expiring and expired passes every 20 seconds."""
        if now < self._next:
            return
        self._next = now + LOOK_S
        wall = time.time()
        self._notice(wall)
        self._context.spawn(self._renew(wall))

    async def _renew(self, wall: float) -> None:
        context = self._context
        roster = context.state.roster
        if roster.rotation.rival is not None:
            return
        holders = [key for key in (context.me, *self._signers.keyholders()) if not self._context.is_lost(key)]
        mine = expired(roster, context.me, wall)  # nobody else may have been there to renew it
        nodes = [
            *due(roster, lambda node: not context.is_lost(node), wall, context.me == min(holders)),
            *([context.me] if mine else []),
        ]
        key = context.state.cluster_key() if nodes else None
        if key is None:
            return
        try:
            await self._news.signed(b"".join(roster.renew(key, one, wall).raw for one in nodes))
            for one in nodes:
                context.audit.note("renewed", node=context.cluster.name(one), key=context.audit.key(one))
        except OmError as error:
            log.warning("passes not renewed error=%s", error)

    def _notice(self, wall: float) -> None:
        context = self._context
        out = frozenset(key for key in context.cluster.infos if expired(context.state.roster, key, wall))
        if out != self._out:
            self._out = out
            context.spawn(self._news.heed())
        self._warn(expired(context.state.roster, context.me, wall))

    def _warn(self, ended: int) -> None:
        context = self._context
        date = time.strftime("%Y-%m-%d %H:%M", time.localtime(ended))
        text = f"this node's pass ran out at {date}: others refuse it. Is the clock right? Then: omview join"
        text = text if ended else ""
        if text != self._said:
            context.warnings = tuple(old for old in context.warnings if old != self._said) + ((text,) if text else ())
            self._said = text
            context.changed()
