"""The load board: the newest known load figure of every node, each with its age.

After MOSIX (Amar, Barak, Drezner & Okun 2009): once per interval, at a fixed phase drawn at random, every node
sends its own entry and the newest others it holds (a fixed window) to one other node.  The receiver keeps the newer
of two entries.  Because phase and window are fixed, the age of figures follows a known formula: see `formulas`.

Of two entries about a node, that node's serial number tells which is newer.  Ages cannot: they leave out the time
spent on the way, so every copy seems a little younger than it is.  Only if two ages differ by more than RESTART_S do
they decide, because a node that started again counts from another serial.

Times inside are milliseconds of this node's clock; messages carry ages.  State takes about 80 bytes a node, in
columns.  The cost of a message depends on the window, not on the number of nodes: see `_newest`.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Sequence
from heapq import nlargest
from itertools import repeat
from math import inf
from operator import itemgetter, sub
from random import Random

from omcore.errors import LocalProtocolError
from omcore.gossip import codec, formulas
from omcore.gossip.clock import EPSILON_S, InnerClock
from omcore.gossip.config import GossipConfig
from omcore.gossip.member_numbers import MemberNumbers, cast_with
from omcore.gossip.outputs import Output, Send
from omcore.gossip.roster import Roster
from omcore.types import LoadSample

RESTART_MS = 5000
EMPTIED_CORES = 4.0  # when a node with this many cores becomes idle, its entry is spread as urgent
BUSY_LOAD, EMPTY_LOAD = 0.5, 0.1  # thresholds for busy and idle, in tasks per core
RESENDS = 3  # after failed connects, per interval
PULL_PAUSE_S = 0.2  # rate limit: minimum time between replies to pulls
REST_MORE = 10  # intervals; after these plus twice the urgent sends, an urgent entry has stopped circulating
KEEP_LEAST_S = 60.0  # entries older than this, and than KEEP_AGES average ages, are neither sent nor taken
KEEP_AGES = 12.0
NEVER = -(1 << 62)  # ms; before all times
NOBODY = 1 << 62  # ms; timestamp of the extra last slot, used for unknown nodes so that no entry is ever newer


class Board:
    """The load board of one node.  Call `refresh` right before `tick`, so that the own figure is fresh.

    `roster` is shared with the failure detector, which marks nodes as running or down in it.  Without a roster all
    nodes count as running.
    """

    def __init__(self, me: int, config: GossipConfig, rng: Random, roster: Roster | None = None) -> None:
        self.me = me
        self._config = config
        self._rng = rng
        self._owns_roster = roster is None
        self._roster = Roster() if roster is None else roster
        self._clock = InnerClock()
        self._next = -inf
        self._cast = MemberNumbers((me,))
        self._own = 0  # slot
        self._born = array("q", [NEVER, NOBODY])
        self._serials = array("H", [rng.getrandbits(16), 0])
        self._figures: list[bytes] = [b"", b""]
        self._top: list[int] = []  # slots of the newest entries but one's own, newest first, as of the last send
        self._heard: set[int] = set()  # slots heard of since
        self._urgent: dict[int, int] = {}  # slot -> sends left
        self._muted_until: dict[int, int] = {}  # slot -> until when no urgent news of it is passed on again (ms)
        self._last_load = 0.0
        self._target: int | None = None
        self._resends = 0
        self._pull_ready = -inf

    @property
    def deadline(self) -> float:
        """When `tick` next has work, in the caller's time."""
        return self._clock.outer(self._next)

    @property
    def window(self) -> int:
        """The number of load entries per gossip message (W); an average if they are selected by age."""
        n, config = len(self._cast), self._config
        if config.window_age_s and n > 1:
            return max(1, min(n, round(formulas.entries_within(n, config.window_age_s / config.interval_s))))
        return formulas.window_size(n, config.window_min, config.window_max)

    @property
    def _most(self) -> int:
        """The maximum number of load entries in one gossip message."""
        return min(len(self._cast), codec.WINDOW_LIMIT) if self._config.window_age_s else self.window

    @property
    def stale_after_s(self) -> float:
        """The age in seconds after which a sample is stale."""
        running, config = self._roster.running, self._config
        return formulas.stale_after(running, self.window, config.interval_s, config.stale_least_s)

    @property
    def numbers(self) -> tuple[int, ...]:
        """All nodes on the board, oneself first, then in order."""
        numbers, own = self._cast.numbers, self._own
        return (self.me, *numbers[:own], *numbers[own + 1 :])

    def set_members(self, numbers: Iterable[int] | MemberNumbers) -> None:
        """Set which nodes the board holds; figures of all others are forgotten."""
        old, born, serials, figures = self._cast.slots, self._born, self._serials, self._figures
        cast = cast_with(self.me, numbers)
        self._cast, self._own = cast, cast.slots[self.me]
        slots = [old.get(number) for number in cast.numbers]
        self._born = array("q", [NEVER if at is None else born[at] for at in slots])
        self._born.append(NOBODY)
        self._serials = array("H", [0 if at is None else serials[at] for at in slots])
        self._serials.append(0)
        self._figures = [b"" if at is None else figures[at] for at in slots]
        self._figures.append(b"")
        self._urgent = {new: self._urgent[at] for new, at in enumerate(slots) if at in self._urgent}
        self._muted_until = {new: self._muted_until[at] for new, at in enumerate(slots) if at in self._muted_until}
        self._rebuild_newest()
        if self._owns_roster:
            for number in [number for number in self._roster.alive if number not in cast]:
                self._roster.remove(number)
            for number in cast.numbers:
                if number != self.me:
                    self._roster.raise_up(number)

    def fill(
        self, cast: MemberNumbers, born_ms: array[int], serials: array[int], sample: LoadSample, next_s: float
    ) -> None:
        """Preload the board from arrays in the order of the member numbers `cast`.  Only the simulator uses this.

        Call it once, instead of `set_members` and before the clock is read.  The next message goes out at `next_s`.
        """
        self._cast, self._own, self._next = cast, cast.slots[self.me], next_s
        self._born, self._serials = array("q", born_ms), array("H", serials)
        self._born.append(NOBODY)
        self._serials.append(0)
        self._figures = [codec.pack_figures(sample)] * (len(cast) + 1)
        self._rebuild_newest()

    def refresh(self, sample: LoadSample, now: float) -> None:
        """Store the load that this node just measured of itself."""
        own = self._own
        self._figures[own] = codec.pack_figures(sample)
        self._serials[own] = (self._serials[own] + 1) & 0xFFFF
        self._born[own] = self._ms(self._time(now))
        if sample.cores >= EMPTIED_CORES and self._last_load >= BUSY_LOAD and sample.load <= EMPTY_LOAD:
            self.urge(self.me)
        if not EMPTY_LOAD < sample.load < BUSY_LOAD:  # in between neither busy nor empty: wait and see
            self._last_load = sample.load

    def urge(self, number: int) -> None:
        """Mark a node's load entry as urgent, so that it goes first in enough messages to reach every node."""
        slot = self._cast.slots.get(number)
        if slot is None:
            raise LocalProtocolError(f"node {number} is not on the board")
        self._urgent[slot] = formulas.urgent_sends(len(self._cast))

    def tick(self, now: float) -> list[Output]:
        """Send the newest load entries to one other node, once per gossip interval."""
        t = self._time(now)
        interval = self._config.interval_s
        if self._next == -inf:
            self._next = t + self._rng.random() * interval
        if t < self._next - EPSILON_S:
            return []
        self._next += interval * (1 + (t - self._next + EPSILON_S) // interval)  # keep the phase
        self._resends = 0
        self._target = self._roster.target(self._rng)
        return self._send(self._target, t, spend=True)

    def failed(self, number: int, now: float) -> list[Output]:
        """Gossip to another node at once, because a connection or message to node `number` failed."""
        t = self._time(now)
        if number != self._target or self._resends >= RESENDS:
            return []
        self._resends += 1
        other = self._roster.alive.draw(self._rng, 1, without=number)
        self._target = other[0] if other else None
        return self._send(self._target, t, spend=False)

    def pull(self, number: int) -> list[Output]:
        """Ask node `number` for its newest load entries, after joining or when a network partition has healed."""
        return [Send(number, codec.pack_pull())]

    def receive(self, data: bytes, sender: int, now: float) -> list[Output]:
        """Store the entries of a message.  An invalid one raises RemoteProtocolError and changes nothing."""
        window = codec.unpack_message(data, sender)
        t = self._time(now)
        if sender == self.me or sender not in self._cast:
            return []
        if window is not None:
            self._merge(window, t)
            return []
        if t < self._pull_ready:
            return []
        self._pull_ready = t + PULL_PAUSE_S
        return self._send(sender, t, spend=False)

    def age(self, number: int, now: float) -> float | None:
        """Return the age in seconds of a node's latest sample; None if there is none."""
        slot = self._cast.slots.get(number)
        if slot is None or self._born[slot] == NEVER:
            return None
        return self._clock.peek(now) - self._born[slot] / 1000

    def sample(self, number: int) -> LoadSample | None:
        """Return the last known figures of `number`; None: never heard."""
        slot = self._cast.slots.get(number)
        return codec.unpack_figures(self._figures[slot]) if slot is not None and self._figures[slot] else None

    def entries(self, now: float) -> tuple[tuple[int, LoadSample, float], ...]:
        """Return (number, sample, age in seconds) for every node with a sample, including this one."""
        t = self._clock.peek(now)
        return tuple(
            (number, codec.unpack_figures(figures), t - born / 1000)
            for number, figures, born in zip(self._cast.numbers, self._figures, self._born, strict=False)
            if figures
        )

    def ages(self, now: float) -> list[float]:
        """Return the age in seconds of each other node's entry, by node number; infinite if there is none.  Cheap."""
        t, own = self._clock.peek(now), self._own
        others = self._born[:own] + self._born[own + 1 : -1]
        return [t - born * 0.001 if born != NEVER else inf for born in others]

    def _time(self, now: float) -> float:
        self._clock.read(now)
        return self._clock.t

    @staticmethod
    def _ms(t: float) -> int:
        return round(t * 1000)

    def _send(self, to: int | None, t: float, *, spend: bool) -> list[Output]:
        if to is None or not self._figures[self._own]:
            return []
        now = self._ms(t)
        chosen, urgent, own_urgent = self._choose(now, spend)
        if len(chosen) > 1:
            take = itemgetter(*chosen)  # twice as fast as a loop for a thousand entries
            born, numbers, serials = take(self._born), take(self._cast.numbers), take(self._serials)
            figures = take(self._figures)
        else:
            slot = chosen[0]
            born, numbers, serials = (self._born[slot],), (self._cast.numbers[slot],), (self._serials[slot],)
            figures = (self._figures[slot],)
        data = codec.pack_window(map(sub, repeat(now), born), numbers, serials, figures, urgent, own_urgent)
        return [Send(to, data)]

    def _choose(self, now: int, spend: bool) -> tuple[Sequence[int], int, bool]:
        """Return the indexes of the entries to send, how many of other nodes are urgent, and whether ours is."""
        size, born, own = self._most, self._born, self._own
        oldest = now - self._keep_ms()
        if self._config.window_age_s:
            oldest = max(oldest, now - self._ms(self._config.window_age_s))
        newest = self._newest(size)
        end = len(newest)
        while end and born[newest[end - 1]] < oldest:
            end -= 1
        urgent: list[int] = []
        if self._urgent:
            urgent = [slot for slot in self._urgent if slot != own and born[slot] >= oldest]
            urgent.sort(key=born.__getitem__, reverse=True)
            del urgent[max(0, size // 2) :]
        own_urgent = own in self._urgent
        if spend and self._urgent:
            self._spend([own, *urgent])
        taken = set(urgent)
        rest = [slot for slot in newest[:end] if slot not in taken] if taken else newest[:end]
        return [own, *urgent, *rest][:size], len(urgent), own_urgent

    def _newest(self, size: int) -> list[int]:
        """Return the indexes of the `size` newest load entries of other nodes, newest first.

        Entries only get newer, so the newest are among the last result and the entries heard since: there is no need to
        look at all.  (An entry that a newer serial made seem older may stay in place for up to RESTART_MS.)
        """
        if self._heard:
            self._heard.update(self._top)
            self._heard.discard(self._own)
            self._top = sorted(self._heard, key=self._born.__getitem__, reverse=True)
            self._heard.clear()
            del self._top[size:]
        return self._top

    def _rebuild_newest(self) -> None:
        """Recompute the newest entries after the members or the window changed."""
        born, own = self._born, self._own
        known = [slot for slot in range(len(self._cast)) if born[slot] != NEVER and slot != own]
        self._top = nlargest(self._most, known, key=born.__getitem__)
        self._heard = set()

    def _spend(self, slots: Sequence[int]) -> None:
        for slot in slots:
            left = self._urgent.get(slot, 0) - 1
            if left > 0:
                self._urgent[slot] = left
            else:
                self._urgent.pop(slot, None)

    def _keep_ms(self) -> int:
        n = max(2, len(self._cast))
        age_s = formulas.average_age(n, self.window) * self._config.interval_s
        return int(max(KEEP_LEAST_S, KEEP_AGES * age_s) * 1000)

    def _merge(self, window: codec.Window, t: float) -> None:
        born, serials, figures, heard = self._born, self._serials, self._figures, self._heard.add
        now, own = self._ms(t), self._own
        oldest = now - self._keep_ms()
        slots, whens = map(self._cast.slots.get, window.numbers, repeat(-1)), map(sub, repeat(now), window.ages_ms)
        told = codec.split_figures(window)
        for slot, serial, when, new in zip(slots, window.serials, whens, told, strict=True):
            held = born[slot]
            step = serial - serials[slot] & 0xFFFF
            if 0 < step < 0x8000:
                if when <= held - RESTART_MS:
                    continue
            elif held != NEVER and (not step or when <= held + RESTART_MS):
                continue
            if when < oldest or slot == own:
                continue
            born[slot], serials[slot] = when, serial
            heard(slot)
            if figures[slot] != new:  # else the old object stays: equal ones are kept once
                figures[slot] = new
        if window.urgent or window.own_urgent:
            self._pass_on(window.numbers[0 if window.own_urgent else 1 : window.urgent + 1], now)

    def _pass_on(self, numbers: Sequence[int], now: int) -> None:
        """Mark received urgent load entries as urgent here too, so that they are forwarded first.

        A node is then not marked again for a while.  Serial numbers cannot tell a new urgent event
        from the echo of an old one, because newer entries of the same node inherit the mark.
        """
        sends = formulas.urgent_sends(len(self._cast))
        rest_ms = round(1000 * self._config.interval_s) * (2 * sends + REST_MORE)
        for number in numbers:
            slot = self._cast.slots.get(number, self._own)
            if slot != self._own and self._born[slot] != NEVER and now >= self._muted_until.get(slot, NEVER):
                self._urgent[slot] = sends
                self._muted_until[slot] = now + rest_ms
