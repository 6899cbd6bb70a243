"""Builds the cluster view for front ends: nodes from the load board, jobs and moves by polling their homes."""

from __future__ import annotations

import asyncio
import logging
import os
from collections import defaultdict
from collections.abc import Iterable, Sequence, Set

from omcore.common import build, stored
from omcore.common.file_server import Stalled, bounded
from omcore.errors import OmError
from omcore.jobs.home.doubts import homeless_view
from omcore.jobs.registry import Jobs
from omcore.keys.passes import Role
from omcore.moves.driver.migrate import Migrator
from omcore.moves.driver.preflight import Preflight
from omcore.moves.driver.takeover import Takeovers
from omcore.protocol import messages
from omcore.runtime.context import Context
from omcore.runtime.handlers import Handlers
from omcore.runtime.node_views import node_views, update_warnings
from omcore.runtime.user_shares import working_for
from omcore.types import (
    ClusterView,
    JobId,
    JobState,
    JobView,
    Movable,
    MoveView,
    NodeId,
    NodeView,
    QueueView,
    replace,
)
from omcore.types.queue import STALLED
from omcore.users.visibility import FIGURES, Sight, withheld

log = logging.getLogger(__name__)

MOVES_SILENT_S = 10.0  # a move without an update for this long is no longer shown as running
WATCH_MOVES_S = 0.15
MOVES_TOLD = 20  # the newest this many are sent to other nodes
HOME_SILENT_S = 10.0
"""A home that reported its jobs within this time counts as reachable, whatever other nodes say."""

NOWHERE = (JobState.DOUBT, JobState.ENDED, JobState.LOST)
"""Job states in which the last measurements are out of date."""


class Overview:
    """The engine's picture of all nodes and their jobs."""

    def __init__(
        self, context: Context, jobs: Jobs, preflight: Preflight, migrator: Migrator, takeovers: Takeovers
    ) -> None:
        self._context = context
        self._jobs = jobs
        self._preflight = preflight
        self._migrator = migrator
        self._takeovers = takeovers
        self._remote_jobs: dict[NodeId, messages.Jobs] = {}
        self._told_at: dict[NodeId, float] = {}  # when each of those answers arrived
        self._asking: defaultdict[NodeId, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._fresh_at: dict[NodeId, float] = {}  # polls requested before this time are already answered
        self._serial = 0

    def handlers(self) -> Handlers:
        return Handlers(nodes={messages.AskJobs: self._answer})

    def sight_of(self, asker: NodeId) -> Sight:
        """Return what another node may see of this home's jobs."""
        works = self._context.role(asker) is Role.WORK and self._context.config.share == "work"
        return self._jobs.permissions.sight(None) if works else FIGURES

    def _answer(self, asker: NodeId, _: messages.AskJobs) -> messages.Jobs:
        context, sight = self._context, self.sight_of(asker)
        return messages.Jobs(
            sight.jobs(self._jobs.views_for_peers()),
            tuple(self._figures_for(asker, sight, one) for one in self._preflight.figures()),
            sight.moves(self._migrator.moves(context.now())[:MOVES_TOLD]),
            sight.jobs(self._takeovers.orphans()),
        )

    def _figures_for(self, asker: NodeId, sight: Sight, figures: messages.Figures) -> messages.Figures:
        """Return a job's metrics as `asker` may see them.  The job's home gets all, on behalf of the owner."""
        copy = self._jobs.copies.get(figures.job)
        if sight.whole or (copy is not None and copy.home() == asker):
            return figures
        return replace(figures, pid=0 if sight.hides else figures.pid, why_not=withheld(figures.why_not), staying=())

    async def poll(self) -> None:
        """Ask every live node for its jobs; called while a client is watching."""
        alive = set(self._context.others()) - self._context.lost()
        for node in [node for node in self._remote_jobs if node not in self._context.cluster.infos]:
            del self._remote_jobs[node], self._told_at[node]
        await asyncio.gather(*(self.poll_one(node) for node in alive))

    async def poll_one(self, node: NodeId) -> None:
        """Fetch a node's jobs with a request sent no earlier than now.  Concurrent callers share requests."""
        wanted_at = self._context.now()
        # The answer serves all users, so a throttled user must wait before others depend on the request.
        await self._context.wait_turn(node, messages.AskJobs())
        async with self._asking[node]:
            if self._fresh_at.get(node, wanted_at) > wanted_at:
                return
            asked_at = self._context.now()
            try:
                with working_for(None):
                    self._remote_jobs[node] = await self._context.ask(node, messages.AskJobs(), messages.Jobs, 3)
                self._fresh_at[node], self._told_at[node] = asked_at, self._context.now()
            except OmError as error:  # remote errors too: one node's failure must not hide the others' jobs
                self._fresh_at[node] = self._context.now()
                log.info("no jobs told by=%s error=%s", self._context.cluster.name(node), error)

    async def watch_moves(self, home: NodeId) -> None:
        """Poll a home frequently during a move that was requested on this node."""
        while True:
            await self.ask(home)
            await asyncio.sleep(WATCH_MOVES_S)

    async def ask(self, node: NodeId) -> None:
        """Ask one node for its jobs now, and show them."""
        if not self._asking[node].locked():
            await self.poll_one(node)
            self._context.changed()

    def moves(self, now: float) -> tuple[MoveView, ...]:
        """Return the moves of all homes, newest first; for an unresponsive home, only finished moves."""
        moves = list(self._migrator.moves(now))
        for node, answer in self._remote_jobs.items():
            age = now - self._told_at[node]
            moves += (
                replace(move, started_age_s=move.started_age_s + age)
                for move in answer.moves
                if move.total_s is not None or age < MOVES_SILENT_S
            )
        return tuple(sorted(moves, key=lambda move: move.started_age_s))

    def homes_of(self, jobs: Set[JobId]) -> set[NodeId]:
        """Return the nodes that may be home to these jobs: those that have listed them, or else all."""
        listed = {node: jobs & {view.id for view in answer.homes} for node, answer in self._remote_jobs.items()}
        if jobs - set().union(*listed.values()):
            return set(self._context.others())
        return {node for node, found in listed.items() if found}

    def job_names(self) -> dict[JobId, str]:
        """Return the names of all homes' jobs.  Unlike `jobs`, this does not have the local jobs inspected."""
        told = {view.id: view.name for answer in self._remote_jobs.values() for view in answer.homes}
        return told | {job: home.meta.name for job, home in self._jobs.homes.items()}

    def jobs(self) -> tuple[JobView, ...]:
        """Return the jobs of all homes, with metrics from the nodes that run them."""
        now = self._context.now()
        # By node too: the last report of a node that a job has just left has another PID.
        figures = {(self._context.info.number, figure.job): figure for figure in self._preflight.figures()}
        found: dict[JobId, JobView] = {}
        orphans = list(self._takeovers.orphans())
        fresh: set[JobId] = set()
        for view in self._jobs.home_views():
            _keep(found, view)
            fresh.add(view.id)
        for node, answer in self._remote_jobs.items():
            for view in answer.homes:
                _keep(found, view)
            if now - self._told_at[node] < HOME_SILENT_S:
                fresh |= {view.id for view in answer.homes}
                orphans += answer.orphans  # an unresponsive node may no longer have its orphans
            number = self._context.cluster.number(node)
            figures.update(((number, figure.job), figure) for figure in answer.held)
        for view in orphans:
            known = found.get(view.id)
            # The runner may have lost contact with a home that we can still reach.
            if known is None or (view.id not in fresh and known.generation <= view.generation):
                found[view.id] = view
        for job in {view.task_of for view in orphans if view.task_of} - found.keys():
            tasks = [view for view in orphans if view.task_of == job]
            found[job] = without_home(list_of(tasks), self._context.cluster.name(tasks[0].home))
        lost = self._context.gossip.lost(now)
        return without_departed(
            merge_figures(seen, None if seen.state in NOWHERE or seen.suspended else figures.get((job.node, job.id)))
            for job in found.values()
            for seen in (self._without_home(job, lost, now),)
        )

    def _without_home(self, job: JobView, lost: set[int], now: float) -> JobView:
        """Mark a job as in doubt if both its home and its runner are lost, because their reports are stale."""
        if job.home not in lost or job.node not in lost or job.state in (JobState.ENDED, JobState.LOST):
            return job
        name = self._context.cluster.name(job.home)
        if job.queue is not None:
            return without_home(job, name)
        silent_s = self._context.gossip.board.age(job.home, now) or 0.0
        told_at = self._told_at.get(self._context.cluster.numbers.get(job.home, self._context.me), now)
        if job.checkpoints and job.checkpoints.age_s is not None:
            job = replace(job, checkpoints=replace(job.checkpoints, age_s=job.checkpoints.age_s + now - told_at))
        return replace(job, state=JobState.DOUBT, doubt=homeless_view(name, job.home, job.node, silent_s))

    def view(self) -> ClusterView:
        """Return the current cluster view, without the best move and the alerts."""
        now = self._context.now()
        self._serial += 1
        jobs = self.jobs()
        nodes = self.nodes(jobs)
        return ClusterView(
            me=self._context.me,
            number=self._context.info.number,
            cluster="" if len(nodes) == 1 else "cluster",
            engine=self._context.kind,
            nodes=nodes,
            jobs=jobs,
            moves=self.moves(now),
            events=self._context.cluster.events(now),
            serial=self._serial,
            warnings=(*self._context.warnings, *update_warnings(self._context), *self._of_files()),
            unlisted=self._jobs.queued.count_unlisted(),
        )

    def view_of(self, jobs: Iterable[JobView]) -> ClusterView:
        """Return a view of the nodes and of these jobs of this home, with their metrics."""
        context, here = self._context, {one.job: one for one in self._preflight.figures(inspect=False)}

        def measured(job: JobView) -> JobView:
            if job.state in NOWHERE or job.suspended or job.queue:
                return job
            if job.node == context.info.number:
                return merge_figures(job, here.get(job.id))
            told = self._remote_jobs.get(context.cluster.numbers.get(job.node, context.me))
            return merge_figures(job, next((one for one in told.held if one.job == job.id), None) if told else None)

        nodes, seen = self.nodes(), tuple(map(measured, jobs))
        return ClusterView(
            me=context.me,
            number=context.info.number,
            cluster="cluster" * (len(nodes) > 1),
            engine=context.kind,
            nodes=nodes,
            jobs=seen,
            moves=(),
            events=(),
        )

    def _of_files(self) -> tuple[str, ...]:
        """Return the warnings about state that was put aside, and about an update of this engine's own files."""
        try:
            replaced = (build.restart_text(os.getpid()),) if bounded(build.is_replaced)() else ()
            return *replaced, *bounded(stored.warnings)(self._context.paths.state)
        except Stalled:
            return ()

    def nodes(self, jobs: Iterable[JobView] = ()) -> tuple[NodeView, ...]:
        """Return a view of each node, sorted by number."""
        return node_views(self._context, jobs)


def _keep(found: dict[JobId, JobView], view: JobView) -> None:
    """Add a job to `found`.  After a takeover the newer home wins, since the older may not know of it yet."""
    known = found.get(view.id)
    if known is None or view.generation >= known.generation:
        found[view.id] = view


def without_departed(jobs: Iterable[JobView]) -> tuple[JobView, ...]:
    """Drop the reasons to stay of processes that have become parts: a runner's report is some seconds old."""
    jobs = tuple(jobs)
    parts = {(one.part_of, one.name.rpartition("/")[2]) for one in jobs if one.part_of and one.moves}

    def corrected(job: JobView) -> JobView:
        reasons = (
            replace(reason, pids=tuple(pair for pair in reason.pids if (job.id, str(pair[0])) not in parts))
            for reason in job.staying
        )
        return replace(job, staying=tuple(reason for reason in reasons if reason.pids))

    return tuple(corrected(job) if parts and job.staying else job for job in jobs)


def merge_figures(job: JobView, figures: messages.Figures | None) -> JobView:
    """Return a job as reported by its home, with the metrics measured by its runner."""
    if figures is None:
        return job
    return replace(
        job,
        pid=figures.pid,
        cpu_percent=figures.cpu_percent,
        rss_bytes=figures.rss_bytes,
        tasks=figures.tasks,
        load=max(0.0, figures.load),
        cpu_s=max(0.0, figures.cpu_s, job.cpu_s or 0.0),
        peak_bytes=max(job.peak_bytes or 0, figures.rss_bytes or 0) or None,
        movable=job.movable if job.locked else figures.movable,
        why_not=job.why_not or figures.why_not,
        frozen=figures.frozen,
        staying=figures.staying,
        needs_home=figures.needs_home,
        file_use=figures.file_use,
        note="it is frozen, because its node is not lent now" if figures.frozen else job.note,
    )


def list_of(tasks: Sequence[JobView]) -> JobView:
    """Return as much of a list as some of its tasks tell."""
    task = tasks[0]
    return JobView(
        id=task.task_of,
        name=task.name.rpartition(".")[0] or task.name,
        command=(),
        user=task.user,
        home=task.home,
        node=task.home,
        pid=0,
        state=JobState.STARTING,
        age_s=max(one.age_s for one in tasks),
        movable=Movable.NO,
        queue=QueueView(is_list=True, running=len(tasks), partial=True),
    )


def without_home(entry: JobView, home: str) -> JobView:
    """Mark a list or a queued job as stalled, because its home is silent."""
    assert entry.queue is not None
    queue = replace(entry.queue, left_s=None, stalled=entry.queue.running - entry.queue.suspended, silent=())
    note = f"its home {home} is not responding; it continues when the engine there runs again"
    if not entry.home:
        ways = f"To end its tasks: omview kill {entry.name}. To keep them: omview resolve {entry.name} takeover"
        note = f"its home is not in the cluster any more. {ways}"
    return replace(entry, stalled=True, note=note, note_about=STALLED, queue=queue)
