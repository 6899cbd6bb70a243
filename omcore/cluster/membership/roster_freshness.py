"""Tracks whether the roster is current.  After a start, requests that begin new work are refused until it is.

A node that was offline while another was removed would otherwise obey the removed node if it met that one first.  So a
keyholder (which does so every minute) or three members (all others, if fewer) must confirm the roster.  An engine that
was down for at most two minutes needs no confirmation.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import time

from omcore.cluster.membership.greeting import Greeting
from omcore.cluster.membership.roster_news import RosterNews
from omcore.errors import NotTrusted, RemoteProtocolError
from omcore.keys.guard import Guard
from omcore.keys.key_chain import OPEN_S
from omcore.keys.private_files import replace_private
from omcore.keys.roster_head import Head, parse_head, sign_head, verify_head
from omcore.runtime.context import Context
from omcore.types import NodeId

HEAD_S = 60.0
RECENT_S = 120.0
ENOUGH = 3
AHEAD_S = 24 * 3600
MARK = "confirmed"
"""File whose time says until when the roster was known to be current."""


class RosterFreshness:
    """Collects confirmations of this node's roster from keyholders and members."""

    def __init__(self, context: Context, guard: Guard, news: RosterNews, greeting: Greeting) -> None:
        self._context = context
        self._guard = guard
        self._news = news
        self._greeting = greeting
        self._head: Head | None = None
        self._told: dict[NodeId, bytes] = {}  # digest of each member's roster
        self._confirmed: float | None = None  # monotonic
        self._next_head = 0.0
        self._next_mark = 0.0

    @property
    def head(self) -> bytes:
        """The newest roster summary that a keyholder has signed, to forward to other members."""
        return self._head.raw if self._head else b""

    @property
    def age_s(self) -> float | None:
        """Seconds since a keyholder last confirmed the roster; None: not since the start."""
        return None if self._confirmed is None else self._context.now() - self._confirmed

    def start(self) -> None:
        """Trust the roster at once if this node is alone, is a keyholder, or was down only briefly."""
        context = self._context
        alone = len(context.state.roster.members(time.time())) < 2
        self._guard.sure = alone or context.state.cluster_key() is not None or self._recent()

    def _recent(self) -> bool:
        try:
            away_s = time.time() - (self._context.paths.state / MARK).stat().st_mtime
        except OSError:
            return False
        return 0 <= away_s <= RECENT_S

    def heard(self, sender: NodeId, digest: bytes, head: bytes) -> None:
        """Record a member's roster digest and signed summary.  Raises RemoteProtocolError if malformed or forged."""
        self._told[sender] = digest
        if head and (self._head is None or head != self._head.raw):
            self._head_came(sender, parse_head(head))
        if digest == self._context.state.roster.digest():
            self._agrees(sender)

    def _agrees(self, sender: NodeId) -> None:
        context = self._context
        roster = context.state.roster
        if sender in roster.keyholders(time.time()):
            self._sure()
            self._confirmed = context.now()
            return
        others = {member.id for member in roster.members(time.time())} - {context.me}
        digest = roster.digest()
        agreed = sum(self._told.get(other) == digest for other in others)
        if agreed >= min(ENOUGH, len(others)):
            self._sure()

    def _sure(self) -> None:
        if not self._guard.sure:
            self._guard.sure = True
            self._next_mark = 0.0

    def _head_came(self, sender: NodeId, head: Head) -> None:
        roster = self._context.state.roster
        newer = self._head is None or _order(head) > _order(self._head)
        if head.cluster != roster.cluster or head.epoch != roster.epoch or not newer:
            return
        if head.time > time.time() + AHEAD_S:
            return
        if sender not in roster.keyholders(time.time()):  # the connection already authenticates a keyholder
            try:
                verify_head(head, roster.cluster_public)
            except NotTrusted as error:
                raise RemoteProtocolError(error.text) from error
        self._head = head
        self._count_head()

    def _count_head(self) -> None:
        """Confirm the roster if it matches the newest signed summary, which after a start must also be recent."""
        context = self._context
        roster = context.state.roster
        if self._head is None or self._head.epoch != roster.epoch or self._head.digest != roster.digest():
            return
        self._confirmed = context.now()
        # An old head also matches our old roster, and a node that was removed since could replay it.
        if abs(time.time() - self._head.time) <= RECENT_S:
            self._sure()
        if self._head.closed and roster.open:
            self._close()

    # -- once a second

    def tick(self, now: float) -> None:
        """Sign a roster summary every minute, finish a key rotation that all have seen, and update the marker file."""
        context = self._context
        roster = context.state.roster
        others = len(roster.members(time.time())) > 1
        if others and now >= self._next_head:
            self._next_head = now + HEAD_S
            self._sign()
        if roster.open and self._turn_is_over():
            self._close()
            self._sign()
            self._greeting.greet(list(context.cluster.infos.keys() - {context.me}))
        if self._guard.sure and others and now >= self._next_mark:
            self._next_mark = now + HEAD_S
            context.spawn(asyncio.to_thread(self.mark))

    def mark(self) -> None:
        """Touch the file whose mtime tells the next engine start when the roster was last known to be current."""
        with contextlib.suppress(OSError):  # a full disk: then the next start asks
            path = self._context.paths.state / MARK
            if not path.exists():
                replace_private(path, b"")
            os.utime(path)

    def _sign(self) -> None:
        context = self._context
        key = context.state.cluster_key()
        roster = context.state.roster
        if key is None or roster.rotation.rival is not None:
            return
        head = Head(
            roster.cluster,
            roster.epoch,
            closed=not roster.open,
            serial=roster.max_serial,
            count=len(roster),
            digest=roster.digest(),
            time=int(time.time()),
        )
        self._head = sign_head(key, head)

    def _turn_is_over(self) -> bool:
        """Return True if this keyholder sees the new roster on every running node, or a day has passed."""
        context = self._context
        roster = context.state.roster
        if roster.rotation.rival is not None:
            return False
        if time.time() - roster.rotation.opened > OPEN_S:
            return True
        if context.state.cluster_key() is None:
            return False
        digest = roster.digest()
        return all(
            self._told.get(other) == digest
            for other in context.cluster.infos
            if other != context.me and not self._context.is_lost(other)
        )

    def _close(self) -> None:
        if self._context.state.roster.close_turn():
            self._context.audit.note("turn over", epoch=self._context.state.roster.epoch)
            self._context.spawn(self._news.changed())


def _order(head: Head) -> tuple[int, int, int, bool]:
    return head.epoch, head.time, head.serial, head.closed
