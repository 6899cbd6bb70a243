"""Checks members' messages against their roles and rate limits, and bans members that send many invalid ones.

Pure: the time is an argument.  Limits apply per member, so a flood from one does not affect the others.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterable
from enum import StrEnum

from omcore.keys.passes import Role
from omcore.protocol.messages import ROWS, Rate, Who
from omcore.types import NodeId

BAD_LIMIT = 20
BAD_WINDOW_S = 60.0
CUT_S = 60.0


class MessageVerdict(StrEnum):
    """The result for a message; all but OK are reasons to drop it."""

    OK = "ok"
    UNKNOWN = "unknown kind"
    MALFORMED = "malformed"
    ROLE = "role"
    SHARE = "share = look"
    UNSURE = "roster not confirmed"
    RATE = "rate"


_BAD = (MessageVerdict.UNKNOWN, MessageVerdict.MALFORMED, MessageVerdict.ROLE)
"""Verdicts that an honest engine never causes; exceeding a rate or being unaware of `share` can be innocent."""


_ROLES = {Who.ALL: frozenset((Role.LOOK, Role.WORK)), Who.WORK: frozenset((Role.WORK,))}


class _Key:
    """Rate limit and ban state of one key."""

    __slots__ = ("bad", "cut_until", "left")

    def __init__(self) -> None:
        self.left: dict[Rate, tuple[float, float]] = {}  # tokens, and when they were counted
        self.bad: deque[float] = deque(maxlen=BAD_LIMIT)
        self.cut_until = float("-inf")


class Guard:
    """Authorizes members' messages.  `role` looks up the roster; `share` is the most that this node permits.

    `sure`: the roster was confirmed since the start; until then nothing new is obeyed.  `on_drop` is called for each
    message that is not taken, `on_cut` with a key that was just cut off.
    """

    def __init__(self, role: Callable[[NodeId], Role | None], share: Role = Role.WORK) -> None:
        self.sure = True
        self.dropped: Counter[tuple[NodeId, MessageVerdict]] = Counter()
        self.on_drop: Callable[[NodeId, MessageVerdict], None] = lambda node, why: None
        self.on_cut: Callable[[NodeId], None] = lambda node: None
        self._role = role
        self._share = share
        self._keys: dict[NodeId, _Key] = {}

    def judge(
        self, sender: NodeId, kind: type | None, now: float, question: bool = False, rate: Rate | None = None
    ) -> MessageVerdict:
        """Return whether to accept a message of `kind` (None: unknown) from `sender`, and count refusals.

        A `question` beyond the sender's role may be a user's honest mistake, unless it comes faster than people type.
        `rate` replaces that of the kind's row.
        """
        verdict = self._judge(sender, kind, now, rate)
        if verdict is not MessageVerdict.OK:
            honest = question and verdict is MessageVerdict.ROLE and self._take(sender, Rate.TALK, now)
            self.drop(sender, verdict, now, honest)
        return verdict

    def _judge(self, sender: NodeId, kind: type | None, now: float, rate: Rate | None) -> MessageVerdict:
        row = ROWS.get(kind) if kind is not None else None
        if row is None:
            return MessageVerdict.UNKNOWN
        roles = _ROLES[row.who]
        if self._role(sender) not in roles:
            return MessageVerdict.ROLE
        if self._share not in roles:
            return MessageVerdict.SHARE
        if row.begins and not self.sure:
            return MessageVerdict.UNSURE
        return MessageVerdict.OK if self._take(sender, rate or row.rate, now) else MessageVerdict.RATE

    def _take(self, sender: NodeId, rate: Rate, now: float) -> bool:
        burst, per_s = rate.value
        key = self._keys.setdefault(sender, _Key())
        tokens, at = key.left.get(rate, (burst, now))
        tokens = min(burst, tokens + max(0.0, now - at) * per_s)
        taken = tokens >= 1.0
        key.left[rate] = (tokens - taken, max(at, now))
        return taken

    def give_back(self, sender: NodeId, kind: type) -> None:
        """Do not count an accepted message against its rate, because it belongs to work that was admitted."""
        left, rate = self._keys[sender].left, ROWS[kind].rate
        tokens, at = left[rate]
        left[rate] = tokens + 1.0, at

    def drop(self, sender: NodeId, why: MessageVerdict, now: float, honest: bool = False) -> None:
        """Count a dropped message.  Twenty unknown, malformed or forbidden ones in a minute ban the sender.

        Messages marked `honest` do not count toward the ban, which lasts a minute.
        """
        self.dropped[sender, why] += 1
        self.on_drop(sender, why)
        if honest or why not in _BAD:
            return
        key = self._keys.setdefault(sender, _Key())
        key.bad.append(now)
        if len(key.bad) == BAD_LIMIT and now - key.bad[0] <= BAD_WINDOW_S and not self.is_cut(sender, now):
            key.bad.clear()
            key.cut_until = now + CUT_S
            self.on_cut(sender)

    def is_cut(self, node: NodeId, now: float) -> bool:
        """Return True if the node is currently banned for sending bad messages."""
        key = self._keys.get(node)
        return key is not None and now < key.cut_until

    def next_end(self, now: float) -> float | None:
        """Return the time at which the next ban of a node ends; None if no node is banned."""
        return min((key.cut_until for key in self._keys.values() if now < key.cut_until), default=None)

    def keep(self, members: Iterable[NodeId]) -> None:
        """Discard the rate limit and ban state of all nodes but these, after a roster change."""
        wanted = set(members)
        for node in self._keys.keys() - wanted:
            del self._keys[node]
        for pair in [pair for pair in self.dropped if pair[0] not in wanted]:
            del self.dropped[pair]
