"""Operations that need the cluster key: performed here if this node holds it, otherwise requested from a keyholder.

A keyholder signs for its own user, and for other members a few times an hour.  Signed entries go to all running members
at once, which verify them.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable

from omcore.cluster.membership.cluster_key import ClusterKeyRotation
from omcore.cluster.membership.node_key import NodeKeyRenewal
from omcore.cluster.membership.roster_freshness import RosterFreshness
from omcore.cluster.membership.roster_news import RosterNews
from omcore.cluster.membership.signers import ASK_S, Signers
from omcore.errors import NotTrusted, OmError, PeerUnreachable, RemoteProtocolError, UsageError
from omcore.keys import own_key
from omcore.keys.backup import Backup, check_pair, seal, unseal
from omcore.keys.guard import Guard, MessageVerdict
from omcore.keys.keys import ClusterKey, fingerprint, short_id, store_next_cluster_key
from omcore.keys.passes import Role
from omcore.keys.private_files import replace_private
from omcore.protocol import messages, requests
from omcore.runtime.context import Context
from omcore.runtime.handlers import Caller, Handlers
from omcore.types import Keyholder, KeysView, NodeId

FAREWELL_S = 0.3
"""Time for a leaving node to receive the confirmation before it is disconnected."""
PER_HOUR = 5
BACKUP_MARK = "backup"
"""File that says which cluster key was exported here."""


class ClusterSigner:
    """Handles requests that need the cluster key."""

    def __init__(
        self,
        context: Context,
        guard: Guard,
        signers: Signers,
        news: RosterNews,
        freshness: RosterFreshness,
        node_key: NodeKeyRenewal,
        cluster_key: ClusterKeyRotation,
        counts: Callable[[], tuple[int, int, int]],
        restart: Callable[[], None],
    ) -> None:
        """`counts`: jobs of this node here, guests, jobs of this node elsewhere; `restart`: restarts the engine."""
        self._context = context
        self._guard = guard
        self._signers = signers
        self._news = news
        self._freshness = freshness
        self._node_key = node_key
        self._cluster_key = cluster_key
        self._counts = counts
        self._restart = restart
        self._asked: dict[NodeId, deque[float]] = {}
        self._rekeyed: dict[NodeId, deque[float]] = {}

    def handlers(self) -> Handlers:
        return Handlers(
            nodes={
                messages.AskAdmit: self._admit_for,
                messages.AskForget: self._forget_for,
                messages.AskLeave: self._leave_for,
                messages.AskRekey: self._rekey_for,
                messages.TakeEntries: self._told,
                messages.TakeKey: self._offered,
            },
            front_ends={
                requests.Leave: lambda _, request: self._leave(request.anyway),
                requests.AskKeys: lambda _, request: self.view(request.member),
                requests.ExportKey: self._export,
                requests.ImportKey: lambda _, request: self._import(request.data, request.passphrase),
                requests.ShareKey: lambda _, request: self._share(request.node),
                requests.RotateKey: lambda _, request: (self._node_key if request.node else self._cluster_key).rotate(),
                requests.AcceptKey: lambda _, request: self._cluster_key.accept(request.fingerprint),
            },
        )

    def view(self, member: str = "") -> KeysView:
        """Return the key fingerprints, keyholders and roster counts for `omview key show`."""
        context = self._context
        roster = context.state.roster
        now = time.time()
        holders = roster.keyholders(now)
        mine = roster.entry(context.me)
        return KeysView(
            node=fingerprint(context.state.key.public),
            cluster=fingerprint(roster.cluster_public),
            epoch=roster.epoch,
            keyholders=tuple(
                Keyholder(
                    context.cluster.name(key), context.audit.key(key), not context.is_lost(key), key == context.me
                )
                for key in sorted(holders, key=context.cluster.number)
            ),
            members=len(roster.members(now)),
            removals=roster.removals,
            invitations=len(context.state.invites.live(now)),
            backup=self._has_backup(),
            roster_age_s=self._freshness.age_s,
            turns=tuple(turn.fingerprint for turn in roster.rotation.choice),
            pass_days=context.config.pass_days,
            pass_left_s=mine.expires - now if mine and mine.expires else None,
            member=context.audit.key(context.cluster.find(member)) if member else "",
        )

    # -- what the owner asks

    async def admit(self, node: NodeId, role: Role) -> None:
        """Have a keyholder sign a pass for a node that used an invitation of ours."""
        await self._news.take(await self._signers.ask_keyholder(messages.AskAdmit(node, int(role))))

    async def forget(self, key: NodeId, with_invited: bool) -> list[str]:
        """Remove a node permanently; return the names of all removed nodes."""
        context = self._context
        before = {member.id: context.cluster.name(member.id) for member in context.state.roster.members(time.time())}
        if context.state.cluster_key() is None:
            self._refuse_last_keyholder([key])
            await self._news.take(await self._signers.ask_keyholder(messages.AskForget(key, with_invited), but=key))
        else:
            await self._news.signed(await self._sign_removals(self._removal_targets(key, with_invited), context.me))
        gone = [key for key in before if not context.state.roster.is_member(key, time.time())]
        for key in gone:
            context.cluster.event("left", before[key], "was removed from the cluster")
            context.audit.note("forgotten", node=before[key], key=context.audit.key(key))
        return [before[key] for key in gone]

    def _removal_targets(self, key: NodeId, with_invited: bool) -> list[NodeId]:
        """Return the node and, with `with_invited`, all that it invited directly or indirectly, except this node."""
        roster = self._context.state.roster
        found = [key]
        for inviter in found if with_invited else ():
            mark = short_id(bytes.fromhex(inviter))
            for member in roster.members(time.time()):
                if roster.inviter(member.id) == mark and member.id not in (*found, self._context.me):
                    found.append(member.id)
        return found

    def _refuse_last_keyholder(self, going: list[NodeId]) -> None:
        context = self._context
        if not set(context.state.roster.keyholders(time.time())) - set(going):
            raise UsageError(
                f"{context.cluster.name(going[0])} alone holds the cluster key: without it nobody can be admitted or"
                " removed.",
                "Run there: omview key share NODE",
            )

    async def _sign_removals(self, going: list[NodeId], by: NodeId) -> bytes:
        """Sign removals.  If they include a keyholder, first rotate the cluster key, because it knows the old one."""
        context = self._context
        self._signers.my_key()
        self._refuse_last_keyholder(going)
        if set(going) & set(self._signers.keyholders()):
            await self._cluster_key.rotate(without=going)
        return b"".join(context.state.roster.forget(self._signers.my_key(), one, by, time.time()).raw for one in going)

    # -- leaving

    async def _leave(self, anyway: bool) -> str:
        context = self._context
        roster = context.state.roster
        if len(roster.members(time.time())) < 2:
            raise UsageError("This machine is alone in its cluster already.")
        _, guests, away = self._counts()
        if (guests or away) and not anyway:
            raise UsageError(
                f"{guests} guest(s) run here and {away} job(s) of this machine elsewhere.",
                "Send them home first, or lose them: omview leave --anyway",
            )
        await asyncio.to_thread(own_key.prepare, context.paths.state)
        refusing, closed = self._signers.refusing, False
        accepting = [key for key in self._signers.keyholders() if context.is_up(key) and not refusing.get(key)]
        try:
            granted = await self._announce_leave(anyway)
        except OmError as error:
            # A keyholder that has signed refuses this node's key, so it cannot repeat a lost answer.
            granted, closed = False, isinstance(error, PeerUnreachable) and any(map(refusing.get, accepting))
            if not closed:
                own_key.drop(context.paths.state)
                raise
        own_key.commit(context.paths.state)
        context.audit.note("left", key=context.audit.key(context.me), granted=granted)
        self._restart()
        if granted:
            return "This machine has left; it starts again, alone, with new keys."
        if closed:
            return "This machine starts again, alone, with new keys. If the others still list it, forget it there."
        return "This machine starts again, alone, with new keys. The others were not notified: forget it there."

    async def _announce_leave(self, anyway: bool) -> bool:
        """Have this node's removal signed and announced; return False if nobody signed it and `anyway` is set."""
        context = self._context
        try:
            if not self._signers.keyholders() and context.state.cluster_key() is not None:
                self._refuse_last_keyholder([context.me])
            await self._signers.ask_keyholder(messages.AskLeave())
        except OmError:
            if not anyway:
                raise
        else:
            return True
        key = context.state.cluster_key()
        if key is None:
            return False
        entry = context.state.roster.forget(key, context.me, context.me, time.time())  # the key's last act
        await self._news.tell_all(entry.raw)
        return True

    # -- copies of the cluster key

    async def _export(self, _: Caller, request: requests.ExportKey) -> requests.Sealed:
        context = self._context
        key = self._signers.my_key()
        data = await asyncio.to_thread(seal, Backup(context.state.roster.cluster, key), request.passphrase)
        replace_private(context.paths.state / BACKUP_MARK, short_id(key.public))
        context.audit.note("key exported", key=fingerprint(key.public))
        return requests.Sealed(data)

    def _has_backup(self) -> bool:
        try:
            mark = (self._context.paths.state / BACKUP_MARK).read_bytes()
        except OSError:
            return False
        return mark == short_id(self._context.state.roster.cluster_public)

    async def _import(self, data: bytes, passphrase: str) -> str:
        backup = await asyncio.to_thread(unseal, data, passphrase)
        roster = self._context.state.roster
        if backup.cluster != roster.cluster:
            raise UsageError("That is the key of another cluster.", "Become a member of it first: omview join")
        if backup.key.public != roster.cluster_public:
            raise UsageError("That key was replaced by a newer one since.", "omview key show")
        if self._context.state.cluster_key() is not None:
            raise UsageError("This node holds the cluster key already.")
        await self._hold(backup.key, "imported")
        await self._cluster_key.mark_keyholder(self._context.me)
        return "This node holds the cluster key now."

    async def _hold(self, key: ClusterKey, how: str) -> None:
        context = self._context
        check_pair(key)
        await asyncio.to_thread(store_next_cluster_key, context.paths.state, key)
        if context.state.cluster_key() is None:  # it is not the cluster's, or not any more
            raise UsageError(f"{context.info.name} cannot use that cluster key.")
        context.audit.note("key taken", key=fingerprint(key.public), how=how)

    async def _share(self, word: str) -> str:
        context = self._context
        key = self._signers.my_key()
        other = context.cluster.find(word)
        name = context.cluster.name(other)
        if other == context.me or other in self._signers.keyholders():
            raise UsageError(f"{name} holds the cluster key already.")
        if context.role(other) is not Role.WORK:
            raise UsageError(f"{name} is read-only and cannot hold the cluster key.")
        await context.ask_for_user(other, messages.TakeKey(key.public, key.secret), messages.Nothing, ASK_S)
        await self._cluster_key.mark_keyholder(other)
        context.audit.note("key shared", node=name, key=context.audit.key(other))
        return f"{name} holds the cluster key too."

    # -- what other nodes ask

    def _page(self, entries: bytes) -> messages.RosterPage:
        return messages.RosterPage(entries, 1, self._context.state.roster.rotation.export())

    async def _leave_for(self, sender: NodeId, _: messages.AskLeave) -> messages.RosterPage:
        entries = await self._sign_removals([sender], sender)
        self._context.spawn(self._gone(sender, entries))
        return self._page(entries)

    def _rekey_for(self, sender: NodeId, question: messages.AskRekey) -> messages.RosterPage:
        self._count(sender, self._rekeyed)
        entries = self._node_key.sign_for(sender, _checked(question.node))
        self._context.spawn(self._spread(entries))
        return self._page(entries)

    async def _told(self, sender: NodeId, news: messages.TakeEntries) -> None:
        """Merge pushed roster entries.  Invalid ones count against the sender, since honest nodes verify first."""
        try:
            await self._news.take(news)
        except NotTrusted, RemoteProtocolError:
            self._guard.drop(sender, MessageVerdict.MALFORMED, self._context.now())
            raise

    async def _offered(self, sender: NodeId, offer: messages.TakeKey) -> None:
        await self._news.take(messages.TakeEntries(b"", offer.turns))
        roster = self._context.state.roster
        if sender not in roster.keyholders(time.time()) or offer.public != roster.cluster_public:
            raise NotTrusted("Only a keyholder can share the cluster key.")
        if self._context.state.cluster_key() is None:
            await self._hold(ClusterKey(offer.public, offer.secret), f"from {self._context.cluster.name(sender)}")

    def _allow(self, sender: NodeId) -> None:
        """Raise UsageError unless the `invites` setting and the hourly limit allow signing for `sender`."""
        context = self._context
        if context.config.invites != "members":
            context.audit.note(
                "limit", node=context.cluster.name(sender), key=context.audit.key(sender), what="invites"
            )
            raise UsageError(
                f"{context.info.name} does not admit or remove nodes on behalf of others.",
                "Run it on a keyholder: omview key show",
            )
        self._count(sender, self._asked)

    def _count(self, sender: NodeId, signed: dict[NodeId, deque[float]]) -> None:
        context = self._context
        asked = signed.setdefault(sender, deque(maxlen=PER_HOUR))
        now = context.now()
        if len(asked) == PER_HOUR and now - asked[0] < 3600:
            context.audit.note(
                "limit", node=context.cluster.name(sender), key=context.audit.key(sender), what="signing"
            )
            raise UsageError(
                f"{context.info.name} has signed {PER_HOUR} times for that node within the hour.",
                f"Run it on {context.info.name} itself, or wait.",
            )
        asked.append(now)

    async def _admit_for(self, sender: NodeId, question: messages.AskAdmit) -> messages.RosterPage:
        context = self._context
        roster = context.state.roster
        key = self._signers.my_key()
        entry = roster.entry(_checked(question.node))
        if entry is None or not roster.is_member(question.node, time.time()):
            self._allow(sender)
            entry = roster.admit(key, question.node, sender, time.time(), _role(question.role))
            self._asked[question.node] = self._asked[sender]  # share the quota, or each invited node would add five
            await self._news.signed(entry.raw)
            context.audit.note("joined", key=context.audit.key(question.node), via=context.cluster.name(sender))
        return self._page(entry.raw)

    async def _forget_for(self, sender: NodeId, question: messages.AskForget) -> messages.RosterPage:
        context = self._context
        key = _checked(question.node)
        if sender == key:
            raise UsageError("A node cannot forget itself.", "omview leave")
        self._signers.my_key()
        entry = context.state.roster.entry(key)
        if entry is not None and entry.gone:
            return self._page(entry.raw)
        if key == context.me:
            raise UsageError(
                f"{context.info.name} does not remove itself.", f"Run on {context.info.name}: omview leave"
            )
        name = context.cluster.name(key)
        if self._removal_targets(key, question.with_invited) != [key]:
            raise NotTrusted(
                "Only a keyholder removes a node together with those that it invited.",
                f"Run on {context.info.name}: omview forget --with-invited {context.cluster.number(key)}",
            )
        self._allow(sender)
        entries = await self._sign_removals([key], sender)
        await self._news.signed(entries)
        context.cluster.event("left", name, f"was removed by {context.cluster.name(sender)}")
        context.audit.note("forgotten", node=name, key=context.audit.key(key), via=context.cluster.name(sender))
        return self._page(entries)

    async def _spread(self, entries: bytes) -> None:
        """Announce signed entries after a delay that lets the reply reach the requester first."""
        await asyncio.sleep(FAREWELL_S)
        await self._news.signed(entries)

    async def _gone(self, leaver: NodeId, entries: bytes) -> None:
        """Announce and log a node's departure, once the reply has had time to reach it."""
        context = self._context
        name = context.cluster.name(leaver)
        await self._spread(entries)
        context.cluster.event("left", name, "has left the cluster")
        context.audit.note("forgotten", node=name, key=context.audit.key(leaver), via="itself")


def _checked(node: NodeId) -> NodeId:
    if len(node) != 64 or any(char not in "0123456789abcdef" for char in node):
        raise RemoteProtocolError("invalid node key")
    return node


def _role(number: int) -> Role:
    if number not in Role._value2member_map_:
        raise RemoteProtocolError("invalid role")
    return Role(number)
