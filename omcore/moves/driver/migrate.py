"""The home's side of a move: plans it, checks that it is allowed, starts it and tracks its progress."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Iterator

from omcore.capture.temp_files.home_search import PLACES
from omcore.errors import NEEDS_UPDATE, REPORT_BUG, NotMovable, OmError, PeerUnreachable, Refused
from omcore.files import scratch
from omcore.files.copies import size_of
from omcore.files.places.table import IN_MEMORY
from omcore.jobs.home.home_job import CHECK_HOME, HomeJob
from omcore.jobs.home.progress import BY_ITSELF, NEED_CORES, MoveProgress
from omcore.jobs.job_settings import JobSettings
from omcore.jobs.known_settings import AGE_MOST_S
from omcore.jobs.move_terms import MoveTerms
from omcore.jobs.network_options import checked_tcp
from omcore.jobs.ownership import check_leaves
from omcore.jobs.registry import Jobs
from omcore.language.node_settings import how_to_open
from omcore.moves.driver.ahead import PLAIN, Outlook, in_a_drain, outlook
from omcore.moves.driver.destination_places import dependence
from omcore.moves.driver.family_turns import wait_for_family
from omcore.moves.driver.forecast import Target, crowding, forecast, plan_targets
from omcore.moves.driver.home_files import HomeFiles
from omcore.moves.driver.move_times import MoveTimes
from omcore.moves.driver.node_checks import (
    ASK_S,
    LOOKS,
    PASSING,
    NodeChecks,
    Provided,
    Route,
    is_mid_walk,
    without_transient_files,
)
from omcore.moves.driver.options import HAS_GPUS, check_options, pace_of, wants_shortest_freeze
from omcore.moves.driver.past_times import NOTHING, PastTimes
from omcore.moves.driver.reachability import Reachability
from omcore.moves.driver.retry import MOST_TRIES, with_looks, with_retries
from omcore.moves.driver.tracks import Tracks
from omcore.moves.driver.waiting_moves import WaitingMoves
from omcore.preflight.needs import Needs
from omcore.preflight.obstacles import named_after_move
from omcore.protocol.messages import Examined
from omcore.protocol.requests import Migrate
from omcore.runtime.node_views import node_views
from omcore.runtime.tasks import origin
from omcore.types import (
    NO_CHOICE,
    Check,
    Files,
    Forecast,
    JobId,
    MoveChoice,
    MovePlan,
    MoveResult,
    MoveView,
    NodeId,
    NodeSettings,
    NodeState,
    NodeView,
    Step,
    replace,
)

log = logging.getLogger(__name__)

AT_WORK = 2  # moves typically active at once; any others wait for a freeze slot
ASK_STALE_S = 2.0
MOST_FREEZE_S = 600.0
_RECONNECTS_S, _RECONNECTED_S = 15.0, 0.2  # after a start of the home; between two looks
_WAIT_FOR_IT = "Wait until it responds again: omview nodes"


class Migrator:
    """Plans and performs the moves of this home's jobs."""

    def __init__(self, jobs: Jobs, settings: JobSettings, home_files: HomeFiles, reachability: Reachability) -> None:
        self._jobs = jobs
        self._settings = settings
        self._home_files = home_files
        self._checks = NodeChecks(jobs, home_files, reachability)
        self._context = jobs.context
        self._tracks = Tracks()
        self._queue = WaitingMoves(jobs.context.cpu)
        self._past_times = PastTimes()
        self._tickets = 0

    @property
    def home_files(self) -> HomeFiles:
        """What serves this home's files to the jobs that it moves."""
        return self._home_files

    def moves(self, now: float) -> tuple[MoveView, ...]:
        """Return moves of jobs whose home is here: the open ones, then the ended ones, the latest first."""
        number = self._context.cluster.number
        return tuple(t.view(number(t.source), number(t.dest), now) for t in self._tracks.all())

    def running(self, job: JobId) -> MoveProgress | None:
        """Return a job's move in progress, if any."""
        return self._tracks.of(job)

    async def plan(self, job: JobId, choice: MoveChoice = NO_CHOICE, drains: bool = False) -> MovePlan:
        """Forecast the job's move to each node, without changing anything."""
        home = self._jobs.home_of(job)
        _check_runs(home)
        network = home.meta.ties
        lazy = wants_shortest_freeze(home, choice.lazy)
        if (unheard := home.hearing.view()) is not None:  # nobody there would answer
            check = Check.refusal("lost", unheard.text, f"omview resolve {home.meta.name} {unheard.choices[0].word}")
            return MovePlan(job, unheard.missing, 0, (), (check,), home.meta.name).with_policy(home.meta.files)
        tcp = checked_tcp(choice.tcp) if choice.tcp else ""
        examined = await with_looks(lambda: self._checks.examine(home, tcp, sample=True))
        with contextlib.suppress(OmError):  # only the forecast depends on it
            since = self._home_files.began_ns(home)
            copies_tmp = self._context.config.own_paths or (choice.files or home.meta.files) == "check"
            along = PLACES if copies_tmp else (IN_MEMORY,)
            counted = await self._checks.examine(home, tcp, since, forecast=True, along=along)
            examined = replace(examined, scratch_bytes=counted.scratch_bytes, scratch_files=counted.scratch_files)
        views = node_views(self._context)
        source = next((view for view in views if view.id == home.runner), None)
        terms = MoveTerms(network)
        before: Needs | None = None
        for _ in range(LOOKS):
            examined = in_a_drain(examined) if drains and not lazy else examined
            examined, before = without_transient_files(examined, before)
            targets = await asyncio.gather(
                *(self._target(examined, terms, view, source, home, choice.files) for view in views)
            )
            if not any(check.code in PASSING for target in targets for check in target.forecast.checks):
                break
            examined = await with_looks(lambda: self._checks.examine(home, tcp))
        found = plan_targets(list(targets))
        number = self._context.cluster.number(home.runner)
        checks = (*self._own_checks(home), *examined.checks)
        plan = MovePlan(job, number, examined.rss_bytes, found, checks, home.meta.name, lazy=lazy)
        return replace(plan, tcp=tcp or network.tcp).with_policy(choice.files or home.meta.files)

    def _own_checks(self, home: HomeJob) -> Iterator[Check]:
        """Yield the home's own objections to moving the job now."""
        name = home.meta.name
        if (locked := self._jobs.locker(home)) is not None:
            yield Check.refusal("locked", f"{locked} is locked", f"omview unlock {locked}")
        if home.meta.request and home.meta.request.gpus:
            yield Check.refusal("gpus", *HAS_GPUS)
        if home.moving:
            yield Check.refusal("moving", f"{name} is moving already", "Wait until that move has ended.")
        if self._is_lost(home.runner):
            yield Check.refusal("lost", f"{self._context.cluster.name(home.runner)} is lost", _WAIT_FOR_IT)

    async def forecast_process(self, examined: Examined, whole: HomeJob | None = None) -> tuple[Forecast, ...]:
        """Forecast moves of a process that is not yet a job: a local one, or one in the job `whole`."""
        views = node_views(self._context)
        source = next((view for view in views if view.id == (whole.runner if whole else self._context.me)), None)
        examined, _ = without_transient_files(examined, None)
        targets = (self._target(examined, MoveTerms(), view, source, whole) for view in views)
        return plan_targets(await asyncio.gather(*targets))

    def _policy(self, home: HomeJob, view: NodeView, files: Files | None) -> Files:
        """Return the file policy a move would use, or the requested one if that is refused."""
        try:
            return self._home_files.policy(home, view.id, files)
        except Refused:
            return files or home.meta.files

    async def _target(
        self,
        examined: Examined,
        terms: MoveTerms,
        view: NodeView,
        source: NodeView | None,
        home: HomeJob | None,
        wanted: Files | None = None,
    ) -> Target:
        """Forecast a move to the node `view`.  `home` is the job whose settings apply, if there is one."""
        files: Files = self._policy(home, view, wanted) if home else "auto"
        unwished = self._settings.why_not(home, view.id) if home else ""
        here, at_home = view is source, view.id == self._context.me
        checks: tuple[Check, ...] = ()
        reason, hint, code = "", "", "no_answer"
        ahead = PLAIN
        learned = self._past_times.of((source.id, view.id), self._context.now()) if source else NOTHING
        if view.state is NodeState.LOST and not here:
            code = "lost"
            reason = f"{view.name} is lost" + (f", last seen {view.age_s:.0f} s ago" if view.age_s else "")
        elif (refusal := self._context.other_release(view.id)) and not here:
            reason, hint, code = refusal.text.rstrip("."), refusal.hint, refusal.code
        elif unwished and not here:
            reason, hint, code = unwished, "omview job JOB only any not none", "not_wished"
        elif view.info.settings.guests_why_not and not at_home:
            reason, hint, code = _closed(view.name, view.info.settings)
        elif view.info.forbids_pods and not here:
            reason, hint, code = "it forbids user namespaces", f"on {view.name}: omview doctor", "no_guests"
        elif not (view.can_guest or refusal) and not (at_home and view.info.criu):
            reason, hint, code = view.why_not, f"on {view.name}: omview doctor --fix", "criu_missing"
        elif not here:
            # Ask even a stale node, but with a shorter timeout, because the user is waiting.
            patience = ASK_S if view.state is NodeState.UP else ASK_STALE_S
            try:
                places = await asyncio.to_thread(scratch.places)
                route = Route(source.id if source else None, view.id, files, places, home)
                answer, checks, table = await self._checks.check_destination(examined, terms, route, patience)
                if not (at_home or any(check.fatal for check in checks)):
                    checks = (*checks, dependence(table, self._context.info.name))
                ahead = outlook(examined, answer, view.name, learned)
                if not (answer.apart or examined.apart):
                    examined = replace(examined, scratch_bytes=0, scratch_files=0)
            except OmError as error:
                reason, hint = error.text, error.hint
                code = NEEDS_UPDATE if error.code == NEEDS_UPDATE else code
        if reason:
            checks = (Check.refusal(code, reason, hint),)
        fatal = next((check for check in checks if check.fatal), None)
        if fatal is not None:
            reason, hint = fatal.text, fatal.hint
        others = self._others()
        return forecast(
            view,
            source=source,
            examined=examined,
            here=here,
            home=at_home,
            reason=reason,
            hint=hint,
            checks=checks,
            learned=learned,
            moves=others,
            ahead=ahead,
        )

    async def migrate(
        self, request: Migrate, by: str, max_freeze_s: float = 0.0, tries: int = MOST_TRIES
    ) -> MoveResult:
        """Move a job; raises `MigrationError` or `UsageError` on failure.

        `by` says who wants the move.  `max_freeze_s` limits the freeze; 0 means the forecast plus a margin.
        """
        home = self._jobs.home_of(request.job)
        network = home.meta.ties
        terms = MoveTerms(
            network,
            checked_tcp(request.tcp or network.tcp),
            pace=pace_of(request),
            park=request.park,
            user=home.meta.user,
            may_crowd=by not in NEED_CORES,
            unasked=by in BY_ITSELF,
            accept=request.accept,
            allow_unknown=request.allow_unknown,
        )
        dest = self._context.me if request.to == "home" else self._context.cluster.find(request.to)
        await self._await_reconnection(home)
        left = reversed(range(tries))
        return await with_retries(
            lambda pace: self._move(
                request, home, dest, by, replace(terms, pace=pace, patient=next(left) > 0), max_freeze_s
            ),
            terms.pace,
            tries,
        )

    async def _await_reconnection(self, home: HomeJob) -> None:
        """Let a job that has paused for this home's files reach them again, since it cannot move before."""
        until = self._context.now() + _RECONNECTS_S
        while home.files_stall and home.end is None and self._context.now() < until:  # noqa: ASYNC110  # no event
            await asyncio.sleep(_RECONNECTED_S)

    async def _move(
        self, request: Migrate, home: HomeJob, dest: NodeId, by: str, terms: MoveTerms, max_freeze_s: float
    ) -> MoveResult:
        """Make one attempt to move the job."""
        job, park = home.id, terms.park
        self._check_request(home, dest, by)
        check_leaves(self._jobs, home, dest)
        check_options(self._jobs, home, terms)
        most_s = min(max_freeze_s, MOST_FREEZE_S) or None
        self._tickets += 1
        source, started = home.runner, self._context.now()
        progress = MoveProgress(
            ticket=str(self._tickets),
            job=job,
            name=home.meta.name,
            user=home.meta.user,
            source=source,
            dest=dest,
            by=by,
            started=started,
        )
        self._tracks.add(progress)
        self._context.changed()
        provided, name = Provided(), self._context.cluster.name
        try:
            async with self._queue.turn(progress, home.meta.uid):
                began = self._context.now()
                policy = self._home_files.policy(home, dest, request.files)
                examined, answer, provided, taken = await self._checks.prepare(
                    request, home, dest, terms, policy, progress
                )
                if by == "drain" and not wants_shortest_freeze(home, request.lazy):
                    examined = in_a_drain(examined)
                await wait_for_family(self._jobs, home, examined, progress)
                self._check_request(home, dest, by)  # again: meanwhile another move may have begun or ended
                if not progress.running:  # cancelled
                    progress.done.result()
                if home.runner != source:
                    raise Refused(f"{home.meta.name} has just moved to {name(home.runner)}.", "Try again.")
                progress.cpu_s = min(max(0.0, examined.cpu_s), AGE_MOST_S)
                learned = self._past_times.of((source, dest), self._context.now())
                times = MoveTimes(examined, terms, self._crowd(source, dest, examined), learned)
                ahead = outlook(examined, answer, name(dest), learned, terms.pace.rate)
                terms = replace(terms, ahead=None if most_s else times.rounds(ahead))  # before a shutdown, haste counts
                if terms.ahead or is_mid_walk(answer.checks):  # another try would cost much, or meet the same
                    terms = replace(terms, patient=False)
                progress.forecast_s, progress.forecast_total_s = times.seconds(ahead if terms.ahead else PLAIN)
                self._context.changed()
                self._jobs.components.leases.give(home.id, dest)
                terms = replace(
                    terms, parcel=provided.copies, home=provided.token, about=home.about(to=dest), scratch=taken.how
                )
                terms = replace(terms, table=provided.table)
                if examined.short_of_memory or answer.short_of_memory:
                    terms = replace(terms, streamed_bytes=examined.streamed_bytes)
                size = examined.rss_bytes + taken.size
                await home.move(progress, size, times.slow_freeze_s(), home.meta.uid, terms, most_s)
        except BaseException as error:  # also a cancellation, as by a drain that is stopped
            if progress.running and not home.carries_out(progress):
                if isinstance(error, PeerUnreachable) and home.files_wait:
                    self._refuse(progress, home, refusal := _waits_for_files(home))
                    raise refusal from error
                self._refuse(progress, home, error)
            raise
        finally:
            self._settle_files(progress, home, provided.token)
        ended = self._context.now()
        total = ended - started
        if not (times.rate or park) and progress.freeze_s:
            spared = max(0, examined.rss_bytes - progress.bytes_total)
            said = times.parts(Outlook(True, progress.ahead.bytes_done, spared) if progress.ahead else PLAIN)
            self._past_times.learn((source, dest), said, (progress.freeze_s, ended - began), ended)
        losses = named_after_move((*examined.checks, *progress.losses, *answer.checks))
        return MoveResult(
            job,
            name(source),
            name(dest),
            ok=True,
            freeze_s=progress.freeze_s,
            total_s=total,
            bytes=progress.bytes_sent,
            forecast_freeze_s=progress.forecast_s,
            forecast_total_s=progress.forecast_total_s,
            files_bytes=size_of(examined.copies),
            ahead=progress.ahead,
            verified=terms.pace.verify,
            losses=tuple(check.text for check in losses),
            loss_codes=tuple(check.code for check in losses),
        )

    def _crowd(self, source: NodeId, dest: NodeId, examined: Examined) -> float:
        """Return the factor by which the busier of both nodes slows a move."""
        samples = {view.id: view.sample for view in node_views(self._context)}
        moves = self._others()
        crowds = [1.0]
        if source in samples:
            crowds.append(crowding(samples[source], examined.load * samples[source].cores, moves))
        if dest in samples:
            crowds.append(crowding(samples[dest], 0.0, moves))
        return max(crowds)

    def _others(self) -> int:
        """Count the other active moves, excluding those that wait for a slot (`jobs/freeze_slots.py`)."""
        return min(AT_WORK, sum(progress.step is not Step.CHECK for progress in self._tracks.running()))

    def _settle_files(self, progress: MoveProgress, home: HomeJob, token: bytes) -> None:
        """Keep or withdraw the offer of home's files, once the move has ended."""
        if progress.running:
            progress.done.add_done_callback(lambda _: self._settle_files(progress, home, token))
        else:
            self._home_files.settle(home, progress.dest, token, ok=progress.step is Step.DONE)

    def _refuse(self, progress: MoveProgress, home: HomeJob, error: BaseException) -> None:
        """End a move that has not got beyond its checks."""
        if isinstance(error, OmError):
            text, hint = error.text, error.hint
        elif isinstance(error, asyncio.CancelledError):
            text, hint = f"{home.meta.name} stays on {self._context.cluster.name(home.runner)}: cancelled.", ""
        elif isinstance(error, OSError):
            text, hint = f"The move failed: {error.strerror or origin(error)}.", ""
        else:
            text, hint = f"The engine failed: {origin(error)}.", REPORT_BUG
        now, dest = self._context.now(), self._context.cluster.name(progress.dest)
        log.info("move refused job=%s to=%s check_s=%.3f why=%r", home.id[:8], dest, now - progress.started, text)
        progress.ended(Step.REFUSED, now, Refused(text, hint))
        self._context.cluster.event("refused", home.meta.name, text)
        self._context.changed()

    def _check_request(self, home: HomeJob, dest: NodeId, by: str) -> None:
        name = home.meta.name
        _check_runs(home)
        if home.doubt is not None:
            raise Refused(f"{name} is in doubt: that must be settled first.", f"omview resolve {name} --help")
        if (unheard := home.hearing.view()) is not None:
            hint = f"If that node stays off: omview resolve {name} {unheard.choices[0].word}"
            raise Refused(f"{name} cannot move: {unheard.text}.", hint)
        if home.files_stall:
            raise _waits_for_files(home)
        if dest == home.runner:
            raise Refused(f"{name} already runs on {self._context.cluster.name(dest)}.")
        self._refuse_if_locked(home)
        if home.moving:
            raise Refused(f"{name} is moving already.", "Wait until that move has ended.")
        self._context.refuse_other_release(dest, home.runner)
        self._settings.refuse_unwished(home, dest, by in BY_ITSELF)
        info = self._context.cluster.infos.get(dest)
        if info is not None and info.settings.guests_why_not and dest != self._context.me:
            there = self._context.cluster.name(dest)
            text, hint, _ = _closed(there, info.settings)
            raise Refused(f"{name} cannot move to {there}: {text}.", hint)
        for node in filter(self._is_lost, (dest, home.runner)):
            raise Refused(f"{self._context.cluster.name(node)} is lost: nothing can move to or from it.", _WAIT_FOR_IT)

    def refuse_if_bound(self, home: HomeJob, dest: NodeId) -> None:
        """Raise `Refused` if the job's user has forbidden its move to this node."""
        self._refuse_if_locked(home)
        self._settings.refuse_unwished(home, dest, by_itself=False)

    def _refuse_if_locked(self, home: HomeJob) -> None:
        if (locked := self._jobs.locker(home)) is not None:
            raise Refused(f"{locked} is locked.", f"Unlock it first: omview unlock {locked}")

    def _is_lost(self, node: NodeId) -> bool:
        """Return whether a node was seen and is now lost.  One never seen may just be slow to connect."""
        number, rows = self._context.cluster.number(node), self._context.gossip.view(self._context.now())
        return any(one == number and state is NodeState.LOST and age for one, state, _, age in rows)


def _waits_for_files(home: HomeJob) -> Refused:
    return Refused(f"{home.meta.name} cannot move: {home.files_wait}.", CHECK_HOME)


def not_moved(error: OmError) -> str:
    """Say why a job that has resumed has not gone on to another node."""
    return f"It has not moved: {error.text}" + (f" ({error.hint})" if error.hint else "")


def _check_runs(home: HomeJob) -> None:
    if home.suspended:
        raise NotMovable(f"{home.meta.name} is suspended.", f"omview resume {home.meta.name}")
    if home.end is not None:
        raise NotMovable(f"{home.meta.name} has ended.")


def _closed(name: str, settings: NodeSettings) -> tuple[str, str, str]:
    """Return the reason, hint and code for a node that is set to refuse guests."""
    return settings.guests_why_not, how_to_open(name, settings), "no_guests"
