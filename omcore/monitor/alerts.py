"""Alert rules of this node's config.toml: checks them, reports what matches, and moves or locks jobs if allowed.

Rules see all nodes, the jobs whose home is here, and the processes of this machine.  So one engine with a rule is
enough; if all have it, no job moves twice, because only its home moves it.  Without `alerts_act` changes are reported
and not made.  At most one move runs at a time and twenty an hour; the balancer's rules, locks and settings hold.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Container, Iterable, Sequence

from omcore.config import Config
from omcore.errors import ConfigError, OmError, UsageError
from omcore.jobs.registry import Jobs
from omcore.language.alert_rules import About, AlertSubject, Rule, Watch, parse_rule, past_alerts
from omcore.language.fields import Seen, root_of
from omcore.monitor.history import Figures, HistoryFile
from omcore.monitor.overview import Overview
from omcore.moves.driver.migrate import Migrator
from omcore.protocol import requests
from omcore.runtime.context import Context
from omcore.runtime.handlers import Caller, Handlers
from omcore.types import (
    AlertView,
    JobId,
    JobState,
    JobView,
    NodeState,
    NodeView,
    ProcDelta,
    ProcKey,
    ProcView,
    ProposedMove,
    RuleView,
    replace,
)
from omcore.users.visibility import Sight, alerts_seen, seen

LOOK_S: dict[About, float] = {"nodes": 2.0, "jobs": 5.0, "processes": 5.0}
MOVES_HOUR = 20
HOUR_S = 3600.0
NAMED = 3  # names listed in one message
SHOWN = 50  # matches listed in a view
PAST_S = 24 * HOUR_S
PAST_SHOWN = 50


class Alerting:
    """Evaluates the alert rules periodically and carries out their actions."""

    def __init__(
        self,
        context: Context,
        rules: Iterable[Rule],
        jobs: Jobs,
        migrator: Migrator,
        overview: Overview,
        past: HistoryFile,
        follow: Callable[[tuple[int, ...], bool], AsyncIterator[ProcDelta]],
        best_of: Callable[[Sequence[NodeView], Sequence[JobView], Container[JobId]], ProposedMove | None],
    ) -> None:
        """`follow` lists processes of nodes (see `ProcessLists`); `best_of` names the move that helps most."""
        self._context = context
        self._jobs = jobs
        self._migrator = migrator
        self._overview = overview
        self._past = past
        self._follow = follow
        self._best_of = best_of
        self._watches = [Watch(rule) for rule in rules]
        self._next: dict[About, float] = dict.fromkeys(LOOK_S, 0.0)
        self._looking: asyncio.Task[None] | None = None
        self._listing: asyncio.Task[None] | None = None
        self._processes: dict[ProcKey, ProcView] = {}
        self._said: dict[tuple[str, AlertSubject], str] = {}
        self._moved: deque[float] = deque(maxlen=MOVES_HOUR)
        self._move_running = False

    def handlers(self) -> Handlers:
        return Handlers(front_ends={requests.AskAlerts: self._answer})

    async def _answer(self, caller: Caller, request: requests.AskAlerts) -> requests.Alerts:
        if request.rule:
            return requests.Alerts((await self.tried(request.rule, caller.sight),))
        rules = self.rules()
        if not caller.sight.whole:
            rules = tuple(replace(rule, holds=alerts_seen(rule.holds)) for rule in rules)
        return requests.Alerts(rules)

    def tick(self, now: float) -> None:
        """Check the rules if it is time; costs nothing without rules."""
        if not self._watches or (self._looking is not None and not self._looking.done()):
            return
        due = [about for about in {watch.rule.about for watch in self._watches} if now >= self._next[about]]
        if due:
            self._next.update((about, now + LOOK_S[about]) for about in due)
            self._looking = self._context.spawn(self._look(due))

    async def _look(self, due: Sequence[About]) -> None:
        if "processes" in due and (self._listing is None or self._listing.done()):
            self._listing = self._context.spawn(self._list())
        if "jobs" in due and any(job.runner != self._context.me for job in self._jobs.homes.values()):
            await self._overview.poll()  # fetch the usage of our jobs on other nodes
        for watch in self._watches:
            if watch.rule.about in due:
                new, again = watch.judge(self._matches(watch.rule, Sight()), self._context.now())
                if new or again:
                    await self._fire(watch.rule, new, again)
        alive = {(watch.rule.text, subject) for watch in self._watches for subject, _, _ in watch.holding()}
        self._said = {key: text for key, text in self._said.items() if key in alive}

    async def _list(self) -> None:
        """Follow this machine's processes as long as the engine runs, because CPU figures need two readings."""
        async for delta in self._follow((self._context.info.number,), False):
            if delta.full:
                self._processes = {}
            self._processes.update((row.key, row) for row in delta.changed)
            for key in delta.gone:
                self._processes.pop(key, None)

    # -- facts

    def _matches(self, rule: Rule, sight: Sight) -> list[AlertSubject]:
        """Return what a rule matches among the data that a user may see (`sight`), so that nothing hidden leaks."""
        if rule.of_node is not None:
            return [
                AlertSubject("", 0, node.number, node.name, node.number)
                for node in self._overview.nodes()
                if rule.of_node(node)
            ]
        assert rule.of_process is not None
        jobs = sight.jobs(self._at_home())
        if rule.about == "jobs":
            return [
                AlertSubject(job.id, 0, 0, job.name, job.node)
                for job in jobs
                if rule.of_process(self._seen(root_of(job), job))
            ]
        by_id = {job.id: job for job in jobs}
        processes = seen(sight.eye, self._processes.values())
        rows = [self._seen(row, by_id.get(row.job) if row.job else None) for row in processes]
        here = self._context.info.number
        return [AlertSubject("", row.proc.key.pid, here, row.proc.name, here) for row in rows if rule.of_process(row)]

    def _at_home(self) -> list[JobView]:
        """Return the jobs whose home is here."""
        here = self._context.info.number
        return [
            job
            for job in self._overview.jobs()
            if job.home == here and job.state is not JobState.ENDED and not job.queue
        ]

    def _seen(self, proc: ProcView, job: JobView | None) -> Seen:
        return Seen(proc, job, self._name(proc.key.node), self._name(job.home) if job else "")

    def _name(self, number: int) -> str:
        key = self._context.cluster.numbers.get(number)
        return self._context.cluster.name(key) if key is not None else f"node {number}"

    # -- actions

    async def _fire(self, rule: Rule, new: Sequence[AlertSubject], again: Sequence[AlertSubject]) -> None:
        if new:
            self._tell(rule, new, "")
        for action in rule.deeds:
            if action == "lock" and new:
                self._lock(rule, new)
            elif action == "migrate best":
                self._context.spawn(self._move(rule, (*new, *again)))

    def _tell(self, rule: Rule, subjects: Sequence[AlertSubject], said: str) -> None:
        """Report matches: as an event, in the audit log, and in the view."""
        names = ", ".join(subject.name for subject in subjects[:NAMED])
        more = f" and {len(subjects) - NAMED} more" if len(subjects) > NAMED else ""
        self._said.update(
            ((rule.text, subject), said) for subject in subjects if said or (rule.text, subject) not in self._said
        )
        text = f"{rule.text}{': ' if said else ''}{said}"
        self._context.cluster.event("alert", names + more, text, private=rule.about != "nodes")
        self._context.audit.note("alert", rule=rule.text, target=names + more, said=said)
        self._context.changed()

    def _affected_jobs(self, subjects: Iterable[AlertSubject]) -> list[JobView]:
        """Return the jobs a rule is about: the matching job, or our jobs on the matching node."""
        chosen = {subject.job for subject in subjects if subject.job}
        nodes = {subject.number for subject in subjects if not subject.job}
        return [job for job in self._at_home() if job.id in chosen or job.node in nodes]

    def _lock(self, rule: Rule, subjects: Sequence[AlertSubject]) -> None:
        jobs = [job for job in self._affected_jobs(subjects) if not job.locked]
        if not jobs:
            return
        names = ", ".join(job.name for job in jobs[:NAMED]) + (f" and {len(jobs) - NAMED} more" if jobs[NAMED:] else "")
        if not self._context.config.alerts_act:
            self._tell(rule, subjects, f"would lock {names} (alerts_act is false)")
            return
        for job in jobs:
            try:
                self._jobs.lock(job.id, True)
            except (OmError, OSError) as error:
                self._tell(rule, subjects, f"{job.name} is not locked: {error}")
                return
        self._tell(rule, subjects, f"locked {names}")

    async def _move(self, rule: Rule, subjects: Sequence[AlertSubject]) -> None:
        """Move the job, of those an alert concerns, that improves the balance most, if the balancer's rules allow."""
        if self._move_running:
            return
        overview, now = self._overview, self._context.now()
        jobs = overview.jobs()
        move = self._best_of(overview.nodes(jobs), jobs, {job.id for job in self._affected_jobs(subjects)})
        if move is None:
            return
        what = f"{move.name} to {self._name(move.dest)}"
        if not self._context.config.alerts_act:
            self._tell(rule, subjects, f"would move {what} (alerts_act is false)")
            return
        if len(self._moved) == MOVES_HOUR and now - self._moved[0] < HOUR_S:
            self._tell(rule, subjects, f"would move {what}, but moved {MOVES_HOUR} jobs in this hour")
            return
        self._moved.append(now)
        self._move_running = True
        try:
            await self._migrator.migrate(
                requests.Migrate(move.job, self._context.cluster.numbers[move.dest]), by="alert"
            )
            self._tell(rule, subjects, f"moved {what}")
        except OmError as error:
            self._tell(rule, subjects, f"did not move {what}: {error.text}")
        finally:
            self._move_running = False

    # -- views

    def holding(self) -> tuple[AlertView, ...]:
        """Return the alerts that have fired and still match."""
        return tuple(view for watch in self._watches for view in self._views(watch) if view.told)[:SHOWN]

    def _views(self, watch: Watch) -> list[AlertView]:
        now, rule = self._context.now(), watch.rule
        return [
            AlertView(
                rule=rule.text,
                node=subject.node,
                name=subject.name,
                age_s=max(0.0, now - since),
                deeds=rule.deeds,
                job=subject.job or None,
                pid=subject.pid,
                told=told,
                said=self._said.get((rule.text, subject), ""),
            )
            for subject, since, told in watch.holding()
        ]

    def rules(self) -> tuple[RuleView, ...]:
        """Return all rules with what they match."""
        acts = self._context.config.alerts_act
        return tuple(
            RuleView(watch.rule.text, watch.rule.about, watch.rule.deeds, acts, tuple(self._views(watch)[:SHOWN]))
            for watch in self._watches
        )

    async def tried(self, text: str, sight: Sight) -> RuleView:
        """Dry-run an alert rule: return what it matches now, and when it would have fired in the last day.

        Nothing is changed.  The history has only load, CPU, memory, jobs and guests of nodes.
        """
        rule = parse_rule(text)
        if rule.about == "processes" and (self._listing is None or not self._processes):
            await self._once()
        watch = Watch(rule)
        watch.judge(self._matches(rule, sight), self._context.now())
        holds = tuple(self._views(watch)[:SHOWN])
        if rule.about != "nodes":
            return RuleView(rule.text, rule.about, rule.deeds, False, holds)
        nodes = {node.number: node for node in self._overview.nodes()}
        until = time.time()
        minutes = await asyncio.to_thread(self._past.minutes, until - PAST_S, until)
        then = ((at, [_then(nodes[one.node], one) for one in figures if one.node in nodes]) for at, figures in minutes)
        return RuleView(
            rule=rule.text,
            about=rule.about,
            deeds=rule.deeds,
            acts=False,
            holds=holds,
            past=past_alerts(rule, then)[:PAST_SHOWN],
            past_s=PAST_S,
        )

    async def _once(self) -> None:
        deltas = self._follow((self._context.info.number,), True)
        self._processes = {row.key: row async for delta in deltas for row in delta.changed}


def configured_rules(config: Config) -> tuple[Rule, ...]:
    """Parse the rules of config.toml.  Raises `ConfigError` for an invalid one."""
    try:
        return tuple(map(parse_rule, config.alerts))
    except UsageError as error:
        raise ConfigError(f"config.toml: alerts: {error.text}", error.hint) from error


def _then(node: NodeView, figures: Figures) -> NodeView:
    """Return a node's view with the load, CPU, memory and job counts of a past minute.

    CPU wait is unknown; all other figures keep their current values.
    """
    total = node.sample.mem_total_bytes
    sample = replace(
        node.sample,
        load=figures.load or 0.0,
        cpu_percent=figures.cpu_percent,
        wait_percent=None,
        mem_used_bytes=int(total * figures.mem_percent / 100),
        jobs_here=figures.jobs,
        jobs_guest=figures.guests,
    )
    heard = figures.load is not None
    return replace(node, state=NodeState.UP if heard else NodeState.LOST, age_s=0.0 if heard else None, sample=sample)
