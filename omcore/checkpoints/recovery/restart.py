"""Restarts a lost job from a checkpoint at its home: automatically if the loss is proven, or once a user confirms."""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Iterable
from contextlib import AbstractAsyncContextManager
from typing import NamedTuple

from omcore.checkpoints.recovery import verdict
from omcore.checkpoints.recovery.files import open_files
from omcore.checkpoints.recovery.keeper import LOOK_S, Keeper
from omcore.checkpoints.recovery.owners import check_whose, owner_of, trusted
from omcore.checkpoints.recovery.protected import Protected
from omcore.checkpoints.recovery.restart_checks import list_of
from omcore.checkpoints.recovery.restoring import report_changed
from omcore.checkpoints.recovery.slow_requests import ASK_S, ask_long, refusing_os_errors
from omcore.common import faults, file_server
from omcore.common.text import clean
from omcore.errors import FILES_CHANGED, ImageRefused, OmError, PeerUnreachable, Refused, UsageError
from omcore.files.places.table import TEMPORARY
from omcore.handoff import inputs
from omcore.handoff.records import Duty, End, Epoch, How, Journal
from omcore.jobs.home.doubts import TWICE, lasting
from omcore.jobs.home.input_marks import input_sentence, mark_of_image
from omcore.jobs.home.streams import ASK_RUNNER_S
from omcore.jobs.info import About
from omcore.jobs.job_settings import JobSettings
from omcore.jobs.registry import Jobs
from omcore.jobs.waiting import until
from omcore.moves.driver.destination_places import Mover, work_of
from omcore.moves.driver.migrate import Migrator, not_moved
from omcore.preflight.needs import Needs
from omcore.protocol import messages
from omcore.protocol.codec import unpack
from omcore.protocol.messages import Kept, Manifest, Said, Serial
from omcore.protocol.requests import Migrate, Restore
from omcore.runtime.context import Context
from omcore.types import Files, NodeId, PlaceTable, RestorePlan, replace
from omcore.types.input_mark import InputMark
from omcore.types.leases import SILENCE

DISK_S = 10.0
DRAINED = "drained"
"""The code of the refusal for a job that only drained nodes could run."""
LEAP = 2
"""A restart that a user confirmed skips a generation, because the unreachable runner may have used that one."""


class Choice(NamedTuple):
    """The checkpoint to resume from, and the nodes that store it."""

    serial: Serial
    keepers: dict[NodeId, Kept]

    @property
    def age_s(self) -> float:
        return min(kept.age_s for kept in self.keepers.values())

    def cost(self, idle_s: float) -> str:
        """Describe the work that a restart repeats.  `idle_s` is how long the job has not run, or 0 if unknown."""
        work = f"up to {lasting(max(1.0, self.age_s - idle_s))} of work" if idle_s else "the work since then"
        return f"checkpoint {self.serial[1]} ({lasting(self.age_s)} old): {work} will be repeated"


def choose(found: dict[Serial, dict[NodeId, Kept]], number: int) -> Choice:
    """Return the checkpoint with this number, or the newest; raises `Refused`."""
    for serial, keepers in found.items():
        if number in (0, serial[1]):
            return Choice(serial, keepers)
    raise Refused(f"No node that answers keeps {'that' if number else 'a'} checkpoint.", "See: omview checkpoints")


def risk_of(context: Context, silent: Iterable[NodeId]) -> str:
    """Return the warning that asks the user to confirm that these unresponsive nodes are off."""
    names = sorted(map(context.cluster.name, silent))
    listed = ", ".join(names[:6]) + (f" and {len(names) - 6} more" if names[6:] else "")
    return f"Check that {listed} {'are' if names[1:] else 'is'} off: {TWICE}." if names else ""


def _is_ruled_out(job: Protected, node: NodeId) -> bool:
    """Return whether a lease proves that the job does not run on a silent node, or it was given up there before."""
    end = job.home.end
    return end is not None and end.cause == SILENCE and (node == job.home.runner or node in job.ledger.suspects)


class Restarter:
    """Restarts the jobs whose home is here."""

    def __init__(self, jobs: Jobs, settings: JobSettings, keeper: Keeper, migrator: Migrator) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._settings = settings
        self._keeper = keeper
        self._migrator = migrator

    async def restart(self, job: Protected, request: Restore, unasked: bool = False) -> RestorePlan:
        """Restart a lost job from a checkpoint; on `OmError` the job and its checkpoints are unchanged."""
        wanted = self._context.cluster.find(request.on) if request.on not in ("", "home") else None
        async with self._in_its_list(job, request):
            plan = await self._restart_from_best(job, request, unasked)
        if request.dry or (onward := wanted or self._better_than_home(job, request)) in (None, job.home.runner):
            return plan
        try:  # it gets files from its home, which has put them back and resumed it
            files: Files = "auto" if job.home.meta.files == "auto" else "home"
            move = Migrate(job.home.id, str(self._context.cluster.number(onward)), files=files)
            moved = await self._migrator.migrate(move, by="you" if wanted else "balancer")
        except OmError as error:
            return replace(plan, text=f"{plan.text} {not_moved(error)}")
        return replace(plan, text=f"{plan.text} It has moved to {moved.dest}.")

    def _in_its_list(self, job: Protected, request: Restore) -> AbstractAsyncContextManager[None]:
        """Have a task that has ended count as running again, so that its list does not start it a second time."""
        entry = self._jobs.queued.get(job.home.meta.task_of)
        has_ended = job.restorable and not job.lost
        return entry.resuming(job.home) if entry and has_ended and not request.dry else contextlib.nullcontext()

    def _better_than_home(self, job: Protected, request: Restore) -> NodeId | None:
        """Return a node for a job that has resumed at its home although it should not run there."""
        context, home = self._context, job.home
        if request.on or home.runner != context.me or home.meta.locked or home.meta.files == "check":
            return None
        if not (context.settings.drain or self._settings.why_not(home, context.me)):
            return None
        others = sorted({*self._keeper.workers()} - {context.me} - context.lost())
        return next((node for node in others if not self._settings.why_not(home, node)), None)

    async def _restart_from_best(self, job: Protected, request: Restore, unasked: bool) -> RestorePlan:
        name = job.home.meta.name
        if job.restarting:
            raise Refused(f"{name} is being restored already.", "See: omview jobs")
        job.restarting = True
        try:
            with refusing_os_errors(self._context):
                if job.restorable and job.home.end and job.home.end.how is not How.LOST:
                    await job.tell()  # its runner knows of the end, and would refuse
                for _ in range(3 * len(job.ledger.counted)):
                    try:
                        return await self._restart(job, request, unasked)
                    except ImageRefused as error:  # its keeper has deleted it: the next best is taken
                        job.say("error", clean(error.text, 400))
                raise Refused(f"{name} has no checkpoint to restore.", "See: omview checkpoints")
        finally:
            job.restarting = False

    async def why_not_elsewhere(self, job: Protected) -> str:
        """Return why an automatic restart would have to wait for the job's runner, as far as is known; or ""."""
        home, context = job.home, self._context
        survey = await self._keeper.survey(home.id, job.ledger.keepers - {home.runner})
        kept = verdict.keepers(survey).get(job.ledger.counted[0].serial, {}) if job.ledger.counted else {}
        if all(one.prospect == "refused" or self._is_drained(node) for node, one in kept.items()):
            return "no other node could resume it from its checkpoint"
        with contextlib.suppress(OmError, OSError):
            manifest = self._keeper.entry(job.by, next(iter(kept.values())).serial).manifest
            volumes = open_files.Volumes(manifest.working, list_of(manifest).nodes)
            owner = owner_of(self._jobs, context.me, manifest)
            path = await owner.do(open_files.elsewhere, volumes)
            if path and manifest.disk != context.me:
                return "it works on a disk of that node"
        return ""

    async def _restart(self, job: Protected, request: Restore, unasked: bool) -> RestorePlan:
        context, home, name = self._context, job.home, job.home.meta.name
        book = home.machine.book
        survey, silent = await self._survey(job, unasked)
        counted = {one.serial: one for one in job.ledger.counted}
        choice = choose({key: who for key, who in verdict.keepers(survey).items() if key in counted}, request.number)
        idle_s = max(1.0, context.now() - home.streams.heard - ASK_RUNNER_S) if home.streams.heard else 0.0
        doubtful = tuple(node for node in silent if not _is_ruled_out(job, node))
        cost, risk = choice.cost(idle_s), risk_of(context, doubtful)
        source = context.me if context.me in choice.keepers else next(iter(choice.keepers))
        manifest = await context.ask(source, messages.SendCheckpoint(job.by, choice.serial), Manifest, ASK_S)
        check_whose(self._jobs, manifest, home.meta.uid)
        no_input = not job.input.covers(manifest.taken + manifest.queued, home.terminal.forgotten)
        cost += ", without the input that it got since" if no_input else ""
        cost += ". It gets its whole time limit again" if home.meta.timed_out else ""
        if request.dry:
            await self._foresee(job, request, choice, manifest, survey)
            return RestorePlan(f"{name} will resume from {cost}.", risk)
        if doubtful and not request.sure:
            names = ", ".join(map(context.cluster.name, doubtful[:6]))
            text = f"{names} must answer first: the job may have resumed there."
            raise PeerUnreachable(text, f"If you are sure that it has not: omview restore {name}")
        if no_input and unasked:
            raise Refused("The input that it got since its checkpoint is gone.", f"omview restore {name}")
        keep = messages.KeepCheckpoint(job.by, manifest, choice.age_s, source)
        tables = await self._with_places(job, self._candidates(job, request, manifest, survey), manifest)
        nodes = list(tables)
        try:
            node, session = await self._prepare(job, nodes, keep, request, unasked)
        except Refused as no:
            is_passed_over = manifest.disk in survey and manifest.disk not in nodes and not request.on
            if is_passed_over and self._is_drained(manifest.disk) and no.code != FILES_CHANGED:
                raise self._drained(job, manifest.disk) from no
            raise
        about = unpack(manifest.about, About)
        about = replace(about, input=counted[choice.serial].input or about.input)
        # An older checkpoint does not say whether an empty input had ended, as that of each detached job has.
        mark = mark_of_image(about, manifest.taken + manifest.queued) if about.input or manifest.taken else None
        await self._commit(job, book, node, choice.serial, silent=silent, no_input=no_input, mark=mark)
        files = await self._go(job, node, session, tables[node])
        job.write(replace(job.ledger, counted=tuple(one for one in job.ledger.counted if one.serial <= choice.serial)))
        there = context.cluster.name(node)
        context.audit.note("restored", job=home.id, node=there, checkpoint=choice.serial[1], proven=not doubtful)
        text = " ".join(filter(None, (f"{name} has resumed on {there} from {cost}.", files, input_sentence(home))))
        job.say("back", text)
        return RestorePlan(text, risk)

    async def _foresee(
        self, job: Protected, request: Restore, choice: Choice, manifest: Manifest, survey: verdict.Survey
    ) -> None:
        """Raise `Refused` early if all candidate runners store the checkpoint and say that they cannot restore it."""
        nodes = list(await self._with_places(job, self._candidates(job, request, manifest, survey), manifest))
        if not nodes or not choice.keepers.keys() >= set(nodes):
            return
        look = messages.Look(as_is=request.as_is, put_back=request.put_back, trying=True, lost_s=job.lost_s)
        question = messages.AskStandings(job.home.id, look=look)
        told = (await self._context.ask_all(nodes, question, messages.Standings, LOOK_S)).told
        found = verdict.keepers({node: next(iter(one.jobs), None) for node, one in told.items()})
        kept = found.get(choice.serial, {})
        # A damaged one is replaced by that of another keeper, or by the one before.
        if len(kept) == len(nodes) and all(one.prospect not in ("good", "damaged") for one in kept.values()):
            text, _, hint = clean(kept[nodes[0]].why_not, 1000).partition(". ")
            raise Refused(f"It cannot be restored on {self._context.cluster.name(nodes[0])}: {text}.", hint)

    async def _survey(self, job: Protected, unasked: bool) -> tuple[verdict.Survey, tuple[NodeId, ...]]:
        """Return the nodes' replies, and the nodes that a user must confirm are off; raises if no restart is safe."""
        context, home, name = self._context, job.home, job.home.meta.name
        if job.over:
            raise UsageError(f"{name} has ended here, and cannot be restored.", "See: omview jobs --all")
        if home.suspended:
            raise Refused(f"{name} is suspended, so its checkpoints are not needed.", f"omview resume {name}")
        if not job.restorable and home.hearing.silent_s is None:
            state = "has an unfinished move" if home.moving else f"runs on {context.cluster.name(home.runner)}"
            raise Refused(f"{name} {state}: only a lost job is restored.", "See: omview jobs")
        keepers = {node for node in job.ledger.keepers if context.cluster.number(node)}
        must_answer = {context.me, home.runner} | (keepers - job.confirmed)
        if home.hopeful:  # the journal does not keep of which node a person said that it is off
            must_answer |= context.lost()
        others = {node for node in self._keeper.workers() if not unasked and trusted(self._jobs, node, home.meta.uid)}
        asked = must_answer | keepers | job.ledger.suspects | others
        survey = await self._keeper.survey(home.id, asked)
        found = verdict.judge(survey, job.by.generation, must_answer)
        if found.later is not None:
            job.give_way(found.later)
            raise Refused(f"{context.cluster.name(found.later.home)} has taken {name} over.", "See: omview jobs")
        if found.status is not None and not (job.restorable and home.end and home.end.how is not How.LOST):
            how = How.KILLED if found.status < 0 else How.EXITED
            job.close(End(how, found.status, text="its last output may have been lost with its node"))
            raise UsageError(f"{name} has ended, and cannot be restored.", "See: omview jobs --all")
        if found.holder is not None:
            text = f"{context.cluster.name(found.holder)} holds a copy of {name}."
            raise PeerUnreachable(text, "Try again in a moment; see: omview ps --stopped")
        return survey, found.silent

    def _is_drained(self, node: NodeId) -> bool:
        context = self._context
        info = context.cluster.infos.get(node)
        return context.settings.drain if node == context.me else info is not None and info.settings.drain

    def _candidates(self, job: Protected, request: Restore, manifest: Manifest, survey: verdict.Survey) -> list[NodeId]:
        """Return the nodes to try, in order.  A drained one may be rebooted at any moment, so it must be named."""
        nodes, context = self._possible(job, request, manifest, survey), self._context
        named = context.me if request.on == "home" else request.on and context.cluster.find(request.on)
        taking = [node for node in nodes if node == named or not self._is_drained(node)]
        if nodes and not taking:
            raise self._drained(job, nodes[0])
        return taking

    def _drained(self, job: Protected, node: NodeId) -> Refused:
        there = self._context.cluster.name(node)
        anyway = f"; or: omview restore {job.home.meta.name} --on {there}" if node == self._context.me else ""
        return Refused(
            f"{there} is drained, and no other node can run it.", f"omview undrain {there}{anyway}", code=DRAINED
        )

    def _possible(self, job: Protected, request: Restore, manifest: Manifest, survey: verdict.Survey) -> list[NodeId]:
        context, home = self._context, job.home
        if home.meta.files == "home" or "/" in manifest.volumes:  # any other node would give it its own files
            nearest = (context.me,) if request.on == "home" else (manifest.disk, context.me)
            return [node for node in dict.fromkeys(nearest) if node in survey]
        if request.on:
            node = context.me if request.on == "home" else context.cluster.find(request.on)
            self._settings.refuse_unwished(home, node, False)
            if node not in job.ledger.keepers and not trusted(self._jobs, node, home.meta.uid):
                text = f"{context.info.name} gives no checkpoints to {context.cluster.name(node)}."
                raise Refused(text, "Restore it without --on, and move it then.")
            if node not in survey:
                raise PeerUnreachable(f"{context.cluster.name(node)} does not answer.", "See: omview nodes")
            return [node]
        nodes = dict.fromkeys((manifest.disk, home.runner, context.me, *sorted(job.ledger.keepers)))
        wished = [node for node in nodes if not (home.meta.locked or self._settings.why_not(home, node))]
        return [node for node in nodes if node in survey and (node in wished or node == home.runner)]

    async def _with_places(
        self, job: Protected, nodes: list[NodeId], manifest: Manifest
    ) -> dict[NodeId, PlaceTable | None]:
        """Return the nodes to try, with the job's table on each.

        Only home can undo what the job has done to home's files.  So it takes the turn of each node that would get some
        of them, and such a node comes last, if the job can do without them.
        """
        context, meta, files = self._context, job.home.meta, self._migrator.home_files
        if meta.files != "auto":
            return dict.fromkeys(nodes)
        owner, account = files.owner(job.home)
        mover = Mover(unpack(manifest.needs, Needs), owner, account, meta.cwd, away=manifest.disk != context.me)
        kept = tuple(place for place in TEMPORARY if place not in manifest.apart)
        work = await asyncio.to_thread(work_of, mover._replace(kept=kept, own_outputs=meta.own_outputs))
        first: dict[NodeId, PlaceTable | None] = {}
        last: dict[NodeId, PlaceTable | None] = {}
        for node in nodes:
            try:
                table = (await files.disks.place(node, work, owner, account)).table
            except OmError:
                table = PlaceTable()
            first[context.me if table else node] = None
            if table and table.independent:
                last[node] = table
        return first | last

    async def _prepare(
        self, job: Protected, nodes: list[NodeId], keep: messages.KeepCheckpoint, request: Restore, unasked: bool
    ) -> tuple[NodeId, str]:
        """Return the first node that is ready to run the job, and its session; else raise the first refusal."""
        refusals = []
        for node in nodes:
            self._jobs.components.leases.give(job.home.id, node)
            order = messages.PrepareRestart(
                by=job.by,
                serial=keep.manifest.serial,
                about=job.about(node),
                as_is=request.as_is,
                unasked=unasked,
                put_back=request.put_back,
                lost_s=job.lost_s,
            )
            job.write(replace(job.ledger, keepers=job.ledger.keepers | {node}))
            try:
                await ask_long(self._context, node, keep, messages.Nothing)
                return node, (await ask_long(self._context, node, order, Said)).text
            except ImageRefused:
                raise
            except OmError as error:
                if error.code == FILES_CHANGED:  # the next node has another /tmp, and would not see the change
                    raise
                refusals.append(error)
        hint = f"Name one: omview restore {job.home.meta.name} --on NODE"
        raise refusals[0] if refusals else Refused("No node on which it may run is responding.", hint)

    async def _commit(
        self,
        job: Protected,
        was: Journal,
        node: NodeId,
        serial: Serial,
        *,
        silent: tuple[NodeId, ...],
        no_input: bool,
        mark: InputMark | None,
    ) -> None:
        """Journal the restart on `node`; raises `Refused` if the job has reappeared since the journal state `was`."""
        context, home = self._context, job.home
        if home.end is None and home.hearing.silent_s is not None:
            home.feed(inputs.Attested(home.runner))
        await until(context, lambda: home.durable, DISK_S)
        if no_input and job.lost and not home.meta.task_of:  # a terminal that counts other input cannot stay
            home.ended.set()
            await until(context, lambda: not home.terminal.attached, ASK_S)
        book, ledger = home.machine.book, job.ledger
        if not (job.restorable and home.durable and book.epoch == was.epoch):
            raise Refused(f"{home.meta.name} is not lost any more.", "See: omview jobs")
        job.write(replace(ledger, restarts=ledger.restarts + 1, suspects=ledger.suspects | set(silent)))
        job.confirmed.update(silent)
        epoch = Epoch(book.generation + (LEAP if silent else 1), 1)
        left = tuple(one for one in book.leftovers if one.node != node or one.duty is Duty.DEPOSE)
        self._jobs.events.ended(home.id)  # an old copy loses its way to home's files
        home.continue_input(mark, forget=no_input)
        job.rewind_clock(serial)
        home.reopen(
            Journal(
                job=home.id,
                generation=epoch.generation,
                owner=node,
                epoch=epoch,
                last=0,
                token=book.token,
                move=None,
                leftovers=left,
                out_floor=epoch,
                end=None,
                before=book.before,
            )
        )

    async def _go(self, job: Protected, node: NodeId, session: str, table: PlaceTable | None) -> str:
        context, home = self._context, job.home
        with home.relaunching():
            try:
                if not await until(context, lambda: home.durable, DISK_S):
                    raise Refused(
                        f"{context.info.name} could not record the restart.", file_server.hint("Is its disk full?")
                    )
                faults.point("restart.committed")
                door = await self._migrator.home_files.serve(home, node, table) if table else None
                order = messages.RestartNow(job.by, session, home.machine.book.before, bool(job.ledger.suspects), door)
                said = await ask_long(context, node, order, Said)
            except OmError:
                # It may run all the same.  Only its node's "no copy" makes it lost again.
                home.feed(inputs.CheckRunner(random.getrandbits(31)))
                await until(context, lambda: home.end is not None, ASK_S)
                raise
        job.trouble, job.due = "", context.now() + job.policy.every_s
        return f"{clean(said.text, 1000)} {await report_changed(said.files)}".strip()
