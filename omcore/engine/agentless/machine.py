"""One watched machine: its load each second, and new attempts after an interruption."""

from __future__ import annotations

import asyncio
import itertools
import random
import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Collection, Mapping

from omcore.common.text import COMMAND_LIMIT, NODE_LIMIT, USER_LIMIT, clean
from omcore.engine.agentless import parse
from omcore.engine.agentless.login import Login
from omcore.errors import OmError, PeerUnreachable
from omcore.host.linux.proc import TICKS_PER_S
from omcore.host.linux.procfs import Stat
from omcore.host.sensors.host import HostSensor
from omcore.host.sensors.node_limits import Limits
from omcore.host.sensors.process_scan import differs, row_of
from omcore.host.sensors.session_changes import SessionChange, SessionTracker
from omcore.host.sensors.session_scan import SessionSensor, parse_connection
from omcore.types import (
    VIEW_ONLY,
    Connection,
    LoadSample,
    NodeId,
    NodeInfo,
    NodeState,
    NodeView,
    ProcDelta,
    ProcKey,
    ProcView,
    SessionEvent,
    SessionView,
    replace,
)

LOAD_S = 1.0
SOON_S = 0.3  # delay of the second sample: percentages need two
LIST_S = 2.0
STALE_S = 3.5
AGAIN_S = (1.0, 30.0)
"""First pause before a machine is tried again, doubled each time up to the second."""
KEPT_EVENTS = 100
MOST_ROWS = 1000  # in one difference: a frame to a front end has a limit
NONSENSE = (ValueError, KeyError, IndexError, OverflowError)


class WatchedMachine:
    """A machine watched over ssh at `host`.  Calls `tell` with events: "lost" (and why), "back" and "session"."""

    def __init__(self, number: int, host: str, name: str, tell: Callable[[str, str], None]) -> None:
        self.number, self.host, self.name = number, host, clean(name, NODE_LIMIT)
        self.tried = asyncio.Event()
        """Set once the machine has answered or failed, so that its state is worth showing."""
        self._tell = tell
        self._login: Login | None = None
        self._facts: parse.MachineFacts | None = None
        self._sample, self._heard_at = LoadSample(), 0.0
        self._trouble = ""
        self._sessions = SessionSensor()
        self._session_tracker = SessionTracker()
        self._past: deque[SessionChange] = deque(maxlen=KEPT_EVENTS)
        self._ours: set[Connection] = set()  # our logins; that machine may not know yet that one is cut
        self._reading = asyncio.Lock()

    async def run(self) -> None:
        """Watch the machine until cancelled.  After an interruption it is tried again, at growing intervals."""
        pause = AGAIN_S[0]
        while True:
            before, reported = self._heard_at, self._trouble
            try:
                await self._watch()
            except OmError as error:
                self._trouble = clean(". ".join(part.strip(" .") for part in (error.text, error.hint) if part), 300)
            self.tried.set()
            if self._heard_at > before:
                pause, reported = AGAIN_S[0], ""
            if self._trouble != reported:
                self._tell("lost", self._trouble)
            await asyncio.sleep(pause * random.uniform(0.7, 1.0))  # jitter, so that machines do not reconnect together
            pause = min(2 * pause, AGAIN_S[1])

    async def _watch(self) -> None:
        """Log in, then sample the machine's load and sessions until the ssh connection fails."""
        login = await Login.open(self.host)
        try:
            facts = await understood(login, "machine", parse.machine)
            gauge = Gauge(facts)
            for count in itertools.count():
                self._sample = await understood(login, "load", gauge.read)
                self._heard_at = time.monotonic()
                if count == 0:
                    if self._trouble:
                        self._tell("back", "it answers again")
                    self._facts, self._login, self._trouble = facts, login, ""
                    await asyncio.sleep(SOON_S)
                    continue
                if count == 1:
                    self.tried.set()
                if self._session_tracker.due(gauge.terminals, time.monotonic()):
                    await self._logins(login, facts)
                await asyncio.sleep(LOAD_S)
        finally:
            self._login = None
            await login.close()

    def view(self) -> NodeView:
        """Return the machine as a read-only node."""
        age_s = time.monotonic() - self._heard_at if self._heard_at else None
        lost = self._login is None and self.tried.is_set()
        trouble = self._trouble if lost else "" if self._heard_at else "no answer yet"
        state = NodeState.LOST if lost else NodeState.UP if age_s and age_s < STALE_S else NodeState.STALE
        why = f"{VIEW_ONLY}: {trouble}" if trouble else VIEW_ONLY
        _, kernel, arch = (*self._facts.system.split(), "", "", "")[:3] if self._facts else ("", "", "")
        line = parse_connection(self._facts.came) if self._facts else None
        there = (
            (f"[{line.address}]:{line.port}" if ":" in line.address else f"{line.address}:{line.port}",) if line else ()
        )
        key = NodeId(self.host)
        info = NodeInfo(key, self.number, self.name, addresses=there, kernel=kernel, arch=arch)
        return NodeView(
            id=key,
            number=self.number,
            name=self.name,
            state=state,
            me=False,
            age_s=age_s,
            sample=self._sample,
            info=info,
            can_guest=False,
            why_not=why,
            view_only=True,
        )

    # -- queries on behalf of a front end

    def _current_login(self) -> tuple[Login, parse.MachineFacts]:
        if self._login is None or self._facts is None:
            raise PeerUnreachable(f"{self.name} does not answer: {self._trouble or 'not yet'}")
        return self._login, self._facts

    async def _stats(self, login: Login, facts: parse.MachineFacts) -> dict[int, Stat]:
        return await understood(login, "processes", lambda lines: parse.processes(lines, facts.page_bytes))

    async def processes(self) -> AsyncIterator[ProcDelta]:
        """Yield the process list every two seconds, first in full, then as deltas.  Raises OmError if disconnected."""
        login, facts = self._current_login()
        rows = Rows(self.number)
        full = True
        while True:
            stats = await self._stats(login, facts)
            unknown = rows.unknown(stats)
            names = await named(login, unknown)
            changed, gone = rows.update(stats, names, time.monotonic())
            for start in range(0, max(1, len(changed)), MOST_ROWS):
                yield ProcDelta((self.number,), changed[start : start + MOST_ROWS], gone, full)
                gone, full = (), False
            await asyncio.sleep(LIST_S)

    async def sessions(self) -> tuple[SessionView, ...]:
        """Return the machine's login sessions.  Raises OmError if disconnected."""
        login, facts = self._current_login()
        if not self._sessions.members:  # percentages need two readings
            await self._logins(login, facts)
            await asyncio.sleep(SOON_S)
        return await self._logins(login, facts)

    def past(self) -> tuple[SessionEvent, ...]:
        """Return logins and logouts since watching began, newest first."""
        now = time.monotonic()
        return tuple(change.event(self.number, now) for change in reversed(self._past))

    async def _logins(self, login: Login, facts: parse.MachineFacts) -> tuple[SessionView, ...]:
        """Return the machine's sessions without our own, and report new ones."""
        if ours := parse_connection(facts.came):
            self._ours.add(ours)
        async with self._reading:  # an older reading must not overwrite a newer one
            stats = await self._stats(login, facts)
            to_name, to_ask = parse.of_logins(stats)
            host = parse.ToldHost(stats, await named(login, to_name), facts.order, self._sample.uptime_s)
            if to_ask:
                await understood(login, f"logins {' '.join(map(str, sorted(to_ask)))}", host.hear)
            self._sessions.host = host
            now = time.monotonic()
            views = tuple(view for view in self._sessions.read(self.number, now) if view.came_by not in self._ours)
            for change in self._session_tracker.compare(views, now):
                self._past.append(change)
                self._tell("session", f"{change.view.user} {change.words()} (seen from outside)")
        return views


async def understood[T](login: Login, question: str, read: Callable[[list[str]], T]) -> T:
    """Send a query to the remote script and parse its reply with `read`; raises PeerUnreachable if it is invalid."""
    lines = await login.ask(question)
    try:
        return read(lines)
    except NONSENSE as error:
        raise PeerUnreachable("The machine sent an invalid answer.") from error


async def named(login: Login, pids: Collection[int]) -> parse.ProcessNames:
    """Return user and command line of these processes."""
    if not pids:
        return parse.ProcessNames()
    return await understood(login, f"names {' '.join(map(str, sorted(pids)))}", parse.names)


class Gauge:
    """Computes load samples from a machine's answers, like an engine there would."""

    def __init__(self, facts: parse.MachineFacts) -> None:
        self._texts: dict[str, str] = {}
        self._cores = float(facts.cores)
        self.terminals: frozenset[str] = frozenset()
        """The pseudo-terminals that were there at the last answer."""
        self._sensor = HostSensor(Limits("machine", "machine", self._cores, 0), lambda path: self._texts.get(path, ""))

    def read(self, lines: list[str]) -> LoadSample:
        """Compute a load sample from the remote /proc files in `lines`; malformed input raises one of `NONSENSE`."""
        self._texts = parse.texts(lines)
        self.terminals = frozenset(self._texts.pop("/dev/pts", "").split())
        self._texts["/proc/self/net/dev"] = self._texts.get("/proc/net/dev", "")
        total = int(self._texts["/proc/meminfo"].partition("MemTotal:")[2].split()[0]) * 1024
        self._sensor.limits = Limits("machine", "machine", self._cores, total)
        return parse.bounded(self._sensor.sample(time.monotonic()))


class Rows:
    """Tracks the process list of a watched machine, so that one front end is sent only the changes."""

    def __init__(self, node: int) -> None:
        self._node = node
        self._at = 0.0
        self._rows: dict[int, tuple[Stat, ProcView]] = {}

    def unknown(self, stats: Mapping[int, Stat]) -> list[int]:
        """Return the processes that are new, or run another program than before."""
        return [pid for pid, one in stats.items() if not self._same(pid, one)]

    def _same(self, pid: int, one: Stat) -> bool:
        known = self._rows.get(pid)
        return known is not None and (known[0].start, known[0].name) == (one.start, one.name)

    def update(
        self, stats: Mapping[int, Stat], names: parse.ProcessNames, now: float
    ) -> tuple[tuple[ProcView, ...], tuple[ProcKey, ...]]:
        """Return processes that changed visibly, and those that ended."""
        gone = [
            view.key for pid, (one, view) in self._rows.items() if pid not in stats or stats[pid].start != one.start
        ]
        span, self._at = now - self._at, now
        rows: dict[int, tuple[Stat, ProcView]] = {}
        changed: list[ProcView] = []
        for pid, one in stats.items():
            before = self._rows.get(pid)
            if before is None or before[0].start != one.start:
                view = row_of(ProcKey(self._node, pid, one.start), one, 0.0)
            else:
                used = one.utime + one.stime - before[0].utime - before[0].stime
                view = before[1]
                cpu = max(0.0, 100.0 * used / TICKS_PER_S / span)
                if one.name != before[0].name or differs(view, one, cpu):
                    view = replace(row_of(view.key, one, cpu), user=view.user, command=view.command)
            if pid in names.uids:
                view = _named(view, names)
            rows[pid] = one, view
            if before is None or view is not before[1]:
                changed.append(view)
        self._rows = rows
        return tuple(changed), tuple(gone)


def _named(view: ProcView, names: parse.ProcessNames) -> ProcView:
    pid = view.key.pid
    words = names.words.get(pid, b"").rstrip(b"\0").replace(b"\0", b" ").decode(errors="surrogateescape")
    user = names.users.get(names.uids[pid], "?")
    return replace(view, user=clean(user, USER_LIMIT), command=clean(words, COMMAND_LIMIT) or f"[{view.name}]")
