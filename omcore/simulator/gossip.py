"""A complete gossip simulation: measures the age of load information and how quickly crashes are detected.

The stages: warm up; optionally crash some nodes and wait until all others know; measure ages and traffic; optionally
partition the network into halves and heal it.  The state machines, and all settings but the window, are the engine's.
"""

from __future__ import annotations

from collections.abc import Callable
from math import ceil, inf, log2
from statistics import fmean

import msgspec

from omcore.errors import UsageError
from omcore.gossip import formulas
from omcore.gossip.codec import KIND
from omcore.gossip.config import GossipConfig
from omcore.gossip.gossip import Gossip
from omcore.gossip.outputs import NodeLost, NodeSuspected, Output
from omcore.gossip.suspicion import Suspicion, least_s
from omcore.simulator.ages import Ages, measure
from omcore.simulator.clusters import fixed, gossips
from omcore.simulator.net import SimNet
from omcore.simulator.ranges import within

MOST_NODES = 20_000
MOST_ROUNDS = 100_000
MOST_LOSS = 0.9
MOST_DEAD = 0.9
MOST_SPLIT_S = 36_000.0
PATIENCE = 1.5  # wait for crash detection for this multiple of the longest suspicion timeout
WARM_S = 10.0  # plus n/W; the initial ages are drawn from the distribution in `steady_ages`
HEAL_STEP_S = 0.5
HEAL_WITHIN_S = 300.0
AFTER_HEAL_S = 10.0
SUSPECTED_S = 2.0  # after a crash, with the default probe of 1 s

Say = Callable[[str, float], None]


class GossipScenario(msgspec.Struct, frozen=True):
    """The parameters of a gossip simulation; raises UsageError for invalid values.  One interval is one second."""

    nodes: int
    window: int | None = None  # None: as the engine chooses
    rounds: int = 30  # measured
    seed: int = 1
    loss: float = 0.0  # share of the messages
    dead: float = 0.0  # share of the nodes that crash
    split_s: float = 0.0  # how long the network is cut in halves

    def __post_init__(self) -> None:
        within("-n", self.nodes, 2, MOST_NODES)
        if self.window is not None:
            within("-w", self.window, 1, min(self.nodes, 4096))
        within("--rounds", self.rounds, 1, MOST_ROUNDS)
        within("--loss", self.loss, 0.0, MOST_LOSS)
        within("--dead", self.dead, 0.0, MOST_DEAD)
        within("--split", self.split_s, 0.0, MOST_SPLIT_S)
        if self.dead and self.nodes - self.crashes < 2:
            raise UsageError(f"--dead {self.dead:g} leaves fewer than 2 of {self.nodes} nodes.")
        if self.split_s and self.nodes - self.crashes < 3:
            raise UsageError("--split needs at least 3 nodes that do not crash.")

    @property
    def crashes(self) -> int:
        """How many nodes crash."""
        return max(1, round(self.dead * self.nodes)) if self.dead else 0


class Detection(msgspec.Struct, frozen=True):
    """Crash detection times, in seconds after the crash; means are over the crashed nodes."""

    crashed: int
    suspected_s: float  # by the first node, mean
    first_s: float  # first verdict, mean
    first_p95_s: float
    everybody_s: float  # last node's verdict, mean
    everybody_most_s: float
    predicted_first_s: float  # the shortest suspicion timeout, plus 2 s until enough nodes suspect it
    missed: int  # pairs (node, crashed node) without a verdict when we stopped waiting


class Split(msgspec.Struct, frozen=True):
    """The result of a network partition; ages are measured within one side, in the second half of the time."""

    for_s: float
    ages: Ages
    predicted: Expected  # for a cluster of half the size
    heal_s: float | None  # until every node sees all others up again; None: not within HEAL_WITHIN_S


class Traffic(msgspec.Struct, frozen=True):
    """What one node sends in a second, on average; bytes of messages, without what the transport adds."""

    messages: float
    bytes: float
    board_messages: float
    board_bytes: float


class Expected(msgspec.Struct, frozen=True):
    """Entry ages predicted by the formulas, or None where none applies.  Loss scales all ages by 1/(1-loss)."""

    average: float | None
    greatest: float | None


class Report(msgspec.Struct, frozen=True):
    """The result of a gossip simulation."""

    plan: GossipScenario
    window: int
    ages: Ages
    predicted: Expected  # own formulas
    published: Expected  # the formulas of Amar et al. (2009)
    traffic: Traffic
    detection: Detection | None
    split: Split | None
    false_suspicions: int  # of nodes that ran and could be reached, counted at each node
    false_deaths: int


def predicted(n: int, window: int, loss: float = 0.0) -> Expected:
    """Predict mean and greatest board entry age by our fit; log2 n for a full window (simulated: +0.0 to 0.35)."""
    window, scale = min(window, n), 1 / (1 - loss)
    greatest = (
        log2(n) + 0.2 if window == n else formulas.greatest_age(n, window) if n > 2 and window <= 0.6 * n else None
    )
    return Expected(scale * formulas.average_age(n, window), None if greatest is None else scale * greatest)


def published(n: int, window: int, loss: float = 0.0) -> Expected:
    """Predict mean and greatest board entry age by Amar et al. (2009); valid for W <= 0.2 n, not a full window."""
    if window >= n or n < 3:
        return Expected(None, None)
    scale = 1 / (1 - loss)
    return Expected(
        scale * formulas.published_average_age(n, window), scale * formulas.published_greatest_age(n, window)
    )


def simulate(plan: GossipScenario, say: Say = lambda what, part: None) -> Report:
    """Run a gossip simulation.  `say` receives the stage and the fraction completed."""
    return _Run(plan, say).report()


class _Run:
    def __init__(self, plan: GossipScenario, say: Say) -> None:
        config = GossipConfig() if plan.window is None else fixed(plan.window)
        self.plan = plan
        self.window = formulas.window_size(plan.nodes, config.window_min, config.window_max)
        self._say = say
        say("making the nodes", 0.0)
        self.net: SimNet = gossips(plan.nodes, seed=plan.seed, loss=plan.loss, config=config, filled=True)
        self._suspicions = 0
        self._deaths = 0

    def report(self) -> Report:
        plan, net = self.plan, self.net
        self._pass("warming up", WARM_S + plan.nodes / self.window)
        self._judge()
        detection = self._crash() if plan.crashes else None
        messages, octets = net.messages.copy(), net.octets.copy()
        began, live = net.t, len(net.live())
        ages = self._measure("measuring", plan.rounds)
        self._judge()
        messages.subtract(net.messages)
        octets.subtract(net.octets)
        each = -1 / (live * (net.t - began))
        traffic = Traffic(each * messages.total(), each * octets.total(), each * messages[KIND], each * octets[KIND])
        split = self._cut() if plan.split_s else None
        law = (live, self.window, plan.loss)
        return Report(
            plan=plan,
            window=self.window,
            ages=ages,
            predicted=predicted(*law),
            published=published(*law),
            traffic=traffic,
            detection=detection,
            split=split,
            false_suspicions=self._suspicions,
            false_deaths=self._deaths,
        )

    def _measure(self, what: str, for_s: float, among: list[int] | None = None) -> Ages:
        return measure(self.net, for_s, among, lambda part: self._say(what, part))

    def _pass(self, what: str, for_s: float) -> None:
        steps = max(1, ceil(for_s))
        for step in range(steps):
            self._say(what, step / steps)
            self.net.run(self.net.t + for_s / steps)

    def _judge(self) -> list[tuple[float, int, Output]]:
        """Count the events that wrongly call a node suspected or lost, and return those that do so rightly."""
        right = []
        part = self.net.part
        for event in self.net.events:
            _, by, what = event
            if not isinstance(what, NodeSuspected | NodeLost):
                continue
            crashed = not self.net.nodes[what.number].alive
            if crashed or (part is not None and part(by) != part(what.number)):
                right.append(event)
            elif isinstance(what, NodeLost):
                self._deaths += 1
            else:
                self._suspicions += 1
        self.net.events.clear()
        return right

    def _crash(self) -> Detection:
        net, plan = self.net, self.plan
        began, config = net.t, GossipConfig()
        crashed = net.rng.sample(range(plan.nodes), plan.crashes)
        for number in crashed:
            net.crash(number)
        first: dict[int, float] = {}
        last: dict[int, float] = {}
        suspected: dict[int, float] = {}
        left = verdicts = plan.crashes * len(net.live())
        until = began + PATIENCE * Suspicion(0, 0.0, plan.nodes, config).deadline
        while left > 0 and net.t < until:
            self._say("waiting until all know of the crashes", 1 - left / verdicts)
            net.run(net.t + 1.0)
            for t, _, what in self._judge():
                if isinstance(what, NodeSuspected):
                    suspected.setdefault(what.number, t - began)
                elif isinstance(what, NodeLost):
                    first.setdefault(what.number, t - began)
                    last[what.number] = t - began
                    left -= 1
        ordered = sorted(first.values()) or [inf]
        return Detection(
            crashed=plan.crashes,
            suspected_s=fmean(suspected.values()) if suspected else inf,
            first_s=fmean(ordered),
            first_p95_s=ordered[min(len(ordered) - 1, int(0.95 * len(ordered)))],
            everybody_s=fmean(last.values()) if last else inf,
            everybody_most_s=max(last.values(), default=inf),
            predicted_first_s=least_s(plan.nodes, config) + SUSPECTED_S,
            missed=left,
        )

    def _cut(self) -> Split:
        net, plan = self.net, self.plan
        middle = plan.nodes // 2
        net.part = lambda number: int(number < middle)
        half = plan.split_s / 2
        self._pass("cut in two", half)
        sides = (
            [number for number in net.live() if number < middle],
            [number for number in net.live() if number >= middle],
        )
        side = max(sides, key=len)
        ages = self._measure("cut in two, measuring", half, side)
        self._judge()
        net.part = None
        healed, heal_s = net.t, None
        live = net.live()
        while net.t < healed + HEAL_WITHIN_S:
            if all(self._running(number) >= len(live) for number in live):
                heal_s = net.t - healed
                break
            self._say("healing", 0.0)
            net.run(net.t + HEAL_STEP_S)
        net.events.clear()  # suspicions still in flight from the partition do not count as false
        self._pass("healed", AFTER_HEAL_S)
        self._judge()
        return Split(plan.split_s, ages, predicted(len(side), self.window, plan.loss), heal_s)

    def _running(self, number: int) -> int:
        core = self.net.nodes[number].core
        assert isinstance(core, Gossip)
        return core.members.running
