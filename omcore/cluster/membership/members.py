"""Applies the roster on this node, and keeps it in sync through members' greetings."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable

from omcore.cluster.membership.greeting import Greeting
from omcore.cluster.membership.node_key import NodeKeyRenewal
from omcore.cluster.membership.peers import Peers
from omcore.cluster.membership.roster_freshness import RosterFreshness
from omcore.cluster.membership.roster_news import RosterNews
from omcore.cluster.transport.listen_addresses import Listening
from omcore.errors import OmError, RemoteProtocolError, UsageError
from omcore.keys.pass_expiry import expired
from omcore.keys.passes import Role
from omcore.protocol import messages
from omcore.runtime.context import Context
from omcore.runtime.handlers import Handlers
from omcore.types import NodeId, NodeInfo

log = logging.getLogger(__name__)


class Membership:
    """Applies roster changes to the transport and gossip, and fetches members' rosters that differ."""

    def __init__(
        self,
        context: Context,
        listening: Listening,
        peers: Peers,
        greeting: Greeting,
        news: RosterNews,
        freshness: RosterFreshness,
        node_key: NodeKeyRenewal,
        numbered: Callable[[], None],
        heard_of_me: Callable[[NodeId, NodeInfo], None],
    ) -> None:
        """`numbered` is called when this node's number may have changed, `heard_of_me` with reports about this node."""
        self._context = context
        self._listening = listening
        self._peers = peers
        self._greeting = greeting
        self._news = news
        self._freshness = freshness
        self._node_key = node_key
        self._numbered = numbered
        self._heard_of_me = heard_of_me
        self._fetching: set[NodeId] = set()
        self._fetch_again: set[NodeId] = set()

    def handlers(self) -> Handlers:
        return Handlers(nodes={messages.AskRoster: lambda _, question: self.roster_page(question.page)})

    async def changed(self) -> None:
        """Apply a change of roster or invitations: listen if necessary, and accept and dial exactly the members."""
        context = self._context
        await self._node_key.follow()
        now = time.time()
        members = context.state.roster.members(now)
        invitations = context.state.invites.live(now)
        if len(members) > 1 or invitations:
            await self._listening.open()
        self._numbered()
        self._report_expired(now)
        context.cluster.set_members((member.id, member.number) for member in members if member.number)
        context.gossip.set_members([member.number for member in members if member.number])
        others = [member.id for member in members if member.id != context.me and member.number]
        self._peers.follow(frozenset(others), invitations)
        self._greeting.greet(others)
        context.changed()

    def _report_expired(self, now: float) -> None:
        """Report members whose passes have expired, while their names are still known."""
        context = self._context
        for key in context.cluster.infos:
            if key != context.me and expired(context.state.roster, key, now):
                name = context.cluster.name(key)
                context.cluster.event("left", name, "its pass ran out; a new invitation brings it back")
                context.audit.note("expired", node=name, key=context.audit.key(key))

    def addressed(self, node: NodeId) -> None:
        """Greet a member at its newly learned address, since it may not know ours."""
        self._peers.set()
        if node != self._context.me:
            self._greeting.greet([node])

    def hello(self, sender: NodeId, message: messages.Hello) -> None:
        """Handle a Hello: learn names and addresses, and fetch the sender's roster if it differs from ours."""
        if message.info.id != sender:
            raise RemoteProtocolError("a Hello in another's name")
        cluster = self._context.cluster
        news = cluster.learn(message.info, itself=True)
        for info in (info for info in message.known[:256] if info.id == self._context.me):
            self._heard_of_me(sender, info)
        for info in message.known[:256] if self._context.role(sender) is Role.WORK else ():
            news = cluster.learn(info) or news
        if message.want:
            self._greeting.greet([sender], want=False)
        self._freshness.heard(sender, message.roster, message.head)
        if message.roster != self._context.state.roster.digest():
            self._fetch_from(sender)
        if news:
            self._context.changed()

    def _fetch_from(self, node: NodeId) -> None:
        """Start fetching a node's roster; if a fetch is in progress, queue another to pick up newer changes."""
        if node in self._fetching:
            self._fetch_again.add(node)
        else:
            self._fetching.add(node)
            self._context.spawn(self._fetch(node))

    async def _fetch(self, node: NodeId) -> None:
        """Fetch, verify and merge all pages of a node's roster."""
        try:
            page, pages = 0, 1
            while page < pages:
                answer = await self._context.ask(node, messages.AskRoster(page), messages.RosterPage, 10)
                pages = min(answer.pages, 100)
                await self._news.take(answer)
                page += 1
        except OmError as error:
            log.info("roster not fetched from=%s error=%s", self._context.cluster.name(node), error)
        finally:
            self._fetching.discard(node)
        if node in self._fetch_again:
            self._fetch_again.discard(node)
            self._fetch_from(node)

    def roster_page(self, page: int) -> messages.RosterPage:
        """Return one page of our roster; raises `UsageError`."""
        pages = list(self._context.state.roster.pages())
        if not 0 <= page < len(pages):
            raise UsageError("There is no such page.")
        return messages.RosterPage(pages[page], len(pages), self._context.state.roster.rotation.export())
