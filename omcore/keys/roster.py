"""The roster: the set of signed passes and removals that every node of a cluster stores and forwards.

Merging is commutative, associative and idempotent, so any gossip order gives the same roster.  Each rotation (turn) of
the cluster key re-signs all entries; while it is `open`, entries of the previous epoch remain valid.

A node's name is always its first key.  A new key adds a HEIR entry and a removal of the old key; the node keeps its
number, job records and peers.  Methods take and return names, whereas signed entries contain keys.
"""

from __future__ import annotations

import hashlib
import hmac
import threading
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from omcore.errors import NotTrusted, RemoteProtocolError, UsageError
from omcore.keys.key_chain import Rotation
from omcore.keys.key_handover import Turn, sign_turn
from omcore.keys.keys import ClusterKey, short_id
from omcore.keys.passes import (
    ENTRY_BYTES,
    HEIR,
    KEYHOLDER,
    REPLACED,
    Grant,
    Role,
    RosterEntry,
    cluster_id,
    parse,
    sign,
    verify,
)
from omcore.keys.private_files import read_private, replace_private
from omcore.types import NodeId, replace

ROSTER = "roster"
VERIFIED = "roster.ok"  # digest of the roster file last verified; trusted because the directory is 0700 and ours
_MAGIC = b"OMVROST1"
_HEADER_BYTES = 8 + 16 + 32
MAX_ENTRIES = 20_000
PAGE_ENTRIES = 1_000  # 164 KiB: one message
AHEAD_S = 24 * 3600


class Member(NamedTuple):
    """A current member.  `number` is 0 while it clashes with another node's, until a keyholder assigns a new one."""

    id: NodeId
    number: int
    role: Role


class Roster:
    """The verified passes and removals of one cluster.  `first_public` is the cluster's first public key."""

    def __init__(self, cluster: bytes, first_public: bytes) -> None:
        self.cluster = cluster
        self.rotation = Rotation(cluster, first_public)
        self._entries: dict[NodeId, RosterEntry] = {}  # by key
        self._current: dict[NodeId, RosterEntry] = {}  # by name: the one that counts
        self._names: dict[NodeId, NodeId] = {}  # later key -> node name
        self._digest: bytes | None = None
        self.max_serial = 0  # the newest entry's
        self.life_s = 0  # lifetime of passes signed here; 0: unlimited
        self._changing = threading.Lock()

    @classmethod
    def new(cls, cluster_public: bytes) -> Roster:
        """Return an empty roster of the cluster that begins with this key."""
        return cls(cluster_id(cluster_public), cluster_public)

    def __len__(self) -> int:
        return len(self._entries)

    @property
    def first_public(self) -> bytes:
        """The cluster's first public key, from which its id is derived."""
        return self.rotation.publics[0]

    @property
    def cluster_public(self) -> bytes:
        """The public half of the current cluster key."""
        return self.rotation.publics[-1]

    def name(self, key: NodeId) -> NodeId:
        """Return the permanent id (the first key) of the node that has or had this key."""
        return self._names.get(key, key)

    def key(self, node: NodeId) -> NodeId:
        """Return the key that `node` has now."""
        entry = self.entry(node)
        return entry.node if entry else node

    def inviter(self, node: NodeId) -> bytes:
        """Return the short id of the node that invited `node`."""
        return self._entries[self.name(node)].inviter

    def entry(self, node: NodeId) -> RosterEntry | None:
        """Return the current pass or removal of `node`; the entry's `node` field is its current key."""
        return self._current.get(self.name(node))

    def members(self, now: float) -> tuple[Member, ...]:
        """Return the nodes admitted at wall-clock time `now` (seconds), by number."""
        holder: dict[int, RosterEntry] = {}
        live = [entry for entry in self._current.values() if self._admits(entry, now)]
        for entry in live:
            other = holder.get(entry.number)
            if other is None or (entry.serial, entry.node) < (other.serial, other.node):
                holder[entry.number] = entry
        return tuple(
            sorted(
                (Member(self.name(e.node), e.number if holder[e.number] is e else 0, e.role) for e in live),
                key=lambda member: (member.number or MAX_ENTRIES**2, member.id),
            )
        )

    def is_member(self, node: NodeId, now: float) -> bool:
        """Return whether `node` is admitted at wall-clock time `now`."""
        entry = self.entry(node)
        return entry is not None and self._admits(entry, now)

    def keyholders(self, now: float) -> tuple[NodeId, ...]:
        """Return the members that hold the cluster key."""
        found = self._current.items()
        return tuple(name for name, entry in found if entry.flags & KEYHOLDER and self._admits(entry, now))

    @property
    def epoch(self) -> int:
        """The number of times that the cluster key has been rotated."""
        return self.rotation.epoch

    @property
    def open(self) -> bool:
        """Whether a key rotation is unfinished, so that entries signed with the previous key are still valid."""
        return self.rotation.open

    @property
    def removals(self) -> int:
        """The number of removed nodes."""
        return sum(entry.gone for entry in self._current.values())

    def digest(self) -> bytes:
        """Return a 16-byte digest for comparing rosters."""
        if self._digest is None:
            state = hashlib.blake2b(self.rotation.export(), digest_size=16, person=b"omview-roster")
            for raw in self._sorted():  # skip entries of the previous epoch, which are about to be dropped
                if parse(raw).epoch == self.epoch:
                    state.update(raw)
            self._digest = state.digest()
        return self._digest

    def export(self) -> bytes:
        """Return all entries, 168 bytes each, for a file or another node's stdin."""
        return b"".join(self._sorted())

    def pages(self) -> Iterator[bytes]:
        """Yield all entries in pages that each fit a message and can be merged independently."""
        entries = self._sorted()
        for start in range(0, len(entries), PAGE_ENTRIES):
            yield b"".join(entries[start : start + PAGE_ENTRIES])

    def merge(self, data: bytes) -> tuple[RosterEntry, ...]:
        """Merge entries from any source, all or none; return those that changed the roster.

        Entries signed with a retired cluster key are ignored, and so are all entries while two key rotations conflict.
        Only entries that would change something are verified. Raises RemoteProtocolError for bad bytes, NotTrusted
        for an entry the cluster key did not sign or that is of another cluster; then nothing has changed.
        """
        if len(data) % ENTRY_BYTES or len(data) > MAX_ENTRIES * ENTRY_BYTES:
            raise RemoteProtocolError(f"roster entries of {len(data)} bytes in all")
        newest: dict[NodeId, RosterEntry] = {}
        for start in range(0, len(data), ENTRY_BYTES):
            entry = parse(data[start : start + ENTRY_BYTES])
            if entry.cluster != self.cluster:
                raise NotTrusted("a roster entry of another cluster")
            if self.rotation.rival is not None or entry.epoch < self.rotation.oldest:
                continue
            known = self._entries.get(entry.node)
            if (known is None or entry.raw != known.raw) and entry.beats(known) and entry.beats(newest.get(entry.node)):
                newest[entry.node] = entry
        changed = list(newest.values())
        if len(self._entries | newest) > MAX_ENTRIES:
            raise RemoteProtocolError(f"a roster of more than {MAX_ENTRIES} entries")
        for epoch in {entry.epoch for entry in changed}:
            if epoch > self.epoch:
                raise NotTrusted("a roster entry under a cluster key that this node has not heard of")
            verify([e for e in changed if e.epoch == epoch], self.cluster, self.rotation.publics[epoch])
        self._take(changed)
        return tuple(changed)

    # -- turns of the cluster key

    def merge_turns(self, data: bytes, now: float) -> bool:
        """Merge key rotations; return True if any was new.  Two conflicting rotations block all roster changes.

        Raises RemoteProtocolError or NotTrusted for anything but a rotation of this cluster's key.
        """
        with self._changing:  # a turn that arrives from two nodes at once must not conflict with itself
            news = self.rotation.merge(data, self.export(), now)
            if news:
                self._digest = None
        return news

    def rotate(self, old: ClusterKey, new: ClusterKey, me: NodeId, now: float) -> Turn:
        """Rotate the cluster key and re-sign every entry; `me` is initially the only keyholder."""
        self._check_key(old)
        turn = sign_turn(old, new, self.cluster, self.epoch + 1, now)
        self.merge_turns(turn.raw, now)
        serial = self.max_serial
        grants = [
            replace(self._grant(entry, now, flags=self._flags(entry, me)), serial=serial + number)
            for number, entry in enumerate(sorted(self._entries.values(), key=lambda entry: entry.serial), 1)
        ]
        self._take([sign(new, self.cluster, grant) for grant in grants])
        return turn

    def close_turn(self) -> bool:
        """Finish a rotation by dropping entries that only the previous key signed; False if none was open."""
        with self._changing:
            if not self.rotation.open:
                return False
            self.rotation.open = False
            self._set({node: entry for node, entry in self._entries.items() if entry.epoch == self.epoch})
            return True

    def accept_turn(self, word: str, now: float) -> Turn:
        """Choose between two conflicting cluster key rotations by the new key's fingerprint.  Raises UsageError.

        Choosing the rotation that this node did not follow rolls the entries back to before the conflict.
        """
        turn, before = self.rotation.accept(word, now)
        if before is not None:
            self._set({})
            self._take([parse(before[at : at + ENTRY_BYTES]) for at in range(0, len(before), ENTRY_BYTES)])
        self._digest = None
        return turn

    def rekey(self, key: ClusterKey, old: NodeId, new: NodeId, now: float) -> tuple[RosterEntry, RosterEntry]:
        """Replace a member's key: sign and return a removal of its old key and a HEIR pass for `new`.

        Idempotent.  Raises UsageError if `old` is not a member or `new` has ever been in the roster.
        """
        entry = self.entry(old)
        name = self.name(old)
        if entry is not None and entry.node == new and not entry.gone and entry.flags & HEIR:
            replaced = [e for e in self._entries.values() if e.flags & REPLACED and self.name(e.node) == name]
            return max(replaced, key=lambda e: (e.epoch, e.serial)), entry
        if entry is None or entry.gone or new in self._entries:
            raise UsageError("the key cannot be replaced: the node is not a member, or the new key was used before")
        serial = self._next_serial()
        gone = replace(self._grant(entry, now), gone=True, flags=entry.flags & HEIR | REPLACED, expires=0)
        heir = Grant(
            new, entry.number, entry.role, serial + 1, int(now), short_id(bytes.fromhex(name)),
            flags=entry.flags | HEIR, epoch=self.epoch, expires=self._until(now, entry.expires),
        )  # fmt: skip
        self._check_key(key)
        signed = sign(key, self.cluster, replace(gone, serial=serial)), sign(key, self.cluster, heir)
        self._take(signed)
        return signed

    def admit(
        self,
        key: ClusterKey,
        node: NodeId,
        inviter: NodeId,
        now: float,
        role: Role = Role.WORK,
        *,
        keyholder: bool = False,
    ) -> RosterEntry:
        """Sign and add a pass for `node`; a returning node gets its old number if that is free.

        Raises UsageError for a replaced key, which no longer identifies its node.
        """
        old = self.entry(node)
        if old is not None and old.node != node:
            raise UsageError("that key was replaced by another one", "run omview leave, then join again")
        taken = {entry.number for entry in self._entries.values() if self.name(entry.node) != self.name(node)}
        heir = old.flags & HEIR if old else 0
        number = old.number if old and old.number not in taken else max(taken, default=0) + 1
        return self._issue(
            key,
            Grant(
                node,
                number,
                role,
                self._next_serial(),
                int(now),
                old.inviter if old and heir else short_id(bytes.fromhex(inviter)),
                flags=heir | (KEYHOLDER if keyholder else 0),
                epoch=self.epoch,
                expires=self._until(now),
            ),
        )

    def forget(self, key: ClusterKey, node: NodeId, by: NodeId, now: float) -> RosterEntry:
        """Sign and add the removal of `node`.  Raises UsageError if it is not in the roster."""
        old = self._pass_of(node)
        heir = old.flags & HEIR
        inviter = old.inviter if heir else short_id(bytes.fromhex(by))
        return self._issue(key, replace(self._grant(old, now, flags=heir), gone=True, inviter=inviter, expires=0))

    def reissue(self, key: ClusterKey, node: NodeId, now: float, *, flags: int) -> RosterEntry:
        """Re-sign a member's pass with different flags.  Raises UsageError if it is not in the roster."""
        old = self._pass_of(node)
        return self._issue(key, self._grant(old, now, flags=flags))

    def renew(self, key: ClusterKey, node: NodeId, now: float) -> RosterEntry:
        """Renew a member's pass for `life_s` from now, or permanently if that is 0.  Raises UsageError."""
        old = self._pass_of(node)
        return self._issue(key, replace(self._grant(old, now), expires=self._until(now, old.expires)))

    def _pass_of(self, node: NodeId) -> RosterEntry:
        entry = self.entry(node)
        if entry is None or entry.gone:
            raise UsageError("that node is not in the roster")
        return entry

    def _until(self, now: float, before: int = 0) -> int:
        """Return when a pass signed now expires; never earlier than `before`, whatever this node's clock says.

        The lifetime counts from the roster's newest signature if that is ahead of our clock, by at most a day.
        """
        if not self.life_s:
            return 0
        newest = max((entry.issued for entry in self._entries.values() if entry.issued <= now + AHEAD_S), default=0)
        return max(max(int(now), newest) + self.life_s, before)

    def _flags(self, entry: RosterEntry, holder: NodeId) -> int:
        """Return an entry's flags, adjusted so that `holder` is the only keyholder."""
        holds = self.name(entry.node) == holder and not entry.gone
        return entry.flags & ~KEYHOLDER | (KEYHOLDER if holds else 0)

    def _grant(self, old: RosterEntry, now: float, *, flags: int | None = None, number: int | None = None) -> Grant:
        return Grant(
            old.node,
            old.number if number is None else number,
            old.role,
            self._next_serial(),
            int(now),
            old.inviter,
            gone=old.gone,
            flags=old.flags if flags is None else flags,
            epoch=self.epoch,
            expires=old.expires,
        )

    def renumber(self, key: ClusterKey, now: float) -> tuple[RosterEntry, ...]:
        """Give every node whose number is taken by an older one a new number (a keyholder's duty)."""
        issued = []
        for member in self.members(now):
            if member.number == 0:
                old = self._current[member.id]
                number = max(entry.number for entry in self._entries.values()) + 1
                issued.append(self._issue(key, self._grant(old, now, number=number)))
        return tuple(issued)

    def save(self, directory: Path) -> None:
        """Write the roster to its file, whole or not at all, and note that it is verified."""
        self.rotation.save(directory)
        data = _MAGIC + self.cluster + self.first_public + self.export()
        replace_private(directory / ROSTER, data)
        replace_private(directory / VERIFIED, _file_digest(data))

    @classmethod
    def load(cls, directory: Path) -> Roster:
        """Read the roster; signatures are checked only if the file is not the one verified last.

        Raises FileNotFoundError before the first run, NotTrusted if the file is damaged or not ours.
        """
        path = directory / ROSTER
        data = read_private(path, _HEADER_BYTES + MAX_ENTRIES * ENTRY_BYTES)
        if len(data) < _HEADER_BYTES or data[:8] != _MAGIC or (len(data) - _HEADER_BYTES) % ENTRY_BYTES:
            raise NotTrusted(f"{path} is damaged or cut short", "restore it from a backup, or join again")
        roster = cls(data[8:24], data[24:_HEADER_BYTES])
        body = data[_HEADER_BYTES:]
        roster.rotation.load(directory)
        try:
            known = read_private(directory / VERIFIED, 32)
        except FileNotFoundError:
            known = b""
        if hmac.compare_digest(known, _file_digest(data)):
            roster._take([parse(body[start : start + ENTRY_BYTES]) for start in range(0, len(body), ENTRY_BYTES)])
            return roster
        try:
            roster.merge(body)
        except (NotTrusted, RemoteProtocolError) as error:
            raise NotTrusted(f"{path} was altered: {error.text}", "restore it from a backup, or join again") from error
        replace_private(directory / VERIFIED, _file_digest(data))
        return roster

    def _issue(self, key: ClusterKey, grant: Grant) -> RosterEntry:
        self._check_key(key)
        entry = sign(key, self.cluster, grant)
        self._take([entry])
        return entry

    def _check_key(self, key: ClusterKey) -> None:
        if key.public != self.cluster_public:
            raise NotTrusted("the cluster key here is not this cluster's", "ask a keyholder")
        if self.rotation.rival is not None:
            raise UsageError(
                "Two new cluster keys were announced, so the membership is frozen.",
                "Find out which is right (omview key show), then on every node: omview key accept FINGERPRINT",
            )

    def _take(self, entries: Iterable[RosterEntry]) -> None:
        with self._changing:  # pages are merged in threads while others read
            found = dict(self._entries)
            for entry in entries:
                if entry.beats(found.get(entry.node)):
                    found[entry.node] = entry
                self.max_serial = max(self.max_serial, entry.serial)
            self._set(found)

    def _set(self, entries: dict[NodeId, RosterEntry]) -> None:
        """Replace all entries, and rebuild the indexes of node names and of each node's current entry."""
        successors = [entry for entry in entries.values() if entry.flags & HEIR]
        first = {short_id(bytes.fromhex(key)): key for key in entries} if successors else {}
        names = {entry.node: first[entry.inviter] for entry in successors if entry.inviter in first}
        current = {key: entry for key, entry in entries.items() if not entry.flags & HEIR}
        for key, name in names.items():
            if _rank(entries[key]) > _rank(current.get(name)):
                current[name] = entries[key]
        self._entries, self._names, self._current = entries, names, current
        self._digest = None

    def _next_serial(self) -> int:
        return self.max_serial + 1

    def _admits(self, entry: RosterEntry, now: float) -> bool:
        return not entry.gone and entry.epoch >= self.rotation.oldest and (entry.expires == 0 or now < entry.expires)

    def _sorted(self) -> list[bytes]:
        return [self._entries[node].raw for node in sorted(self._entries)]


def _rank(entry: RosterEntry | None) -> tuple[bool, int, int]:
    """Return a sort key for a node's entries that prefers keys that were not replaced, then the newest."""
    return (not entry.flags & REPLACED, entry.epoch, entry.serial) if entry else (False, -1, 0)


def _file_digest(data: bytes) -> bytes:
    return hashlib.blake2b(data, digest_size=32, person=b"omview-verified").digest()
