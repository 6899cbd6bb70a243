"""Adoption: a running process becomes a job, and a deputy takes over its PID.

    look      check the safety rules, what CRIU can save and what the destination lacks; changes nothing
    freeze    hold the process tree (`hold.py`), check it again, and save it
    restore   restore a stopped copy in a pod on the same node
    replace   one execve() in the old process is the commit: a failure before it rolls everything back

The result is an ordinary job, which moves like any other.  A record written before the freeze says how to roll back.
After a crash, the engine rolls back unless the kernel shows that the process has become the deputy.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import platform
import secrets
import shutil
import time
from collections.abc import AsyncIterator

from omcore.adoption import deputy_program
from omcore.adoption.adoption_rules import Adopter, guard, notes
from omcore.adoption.deputy_registry import Adopted, DeputyRegistry, is_deputy_in_place
from omcore.adoption.hints import NEXT_TIME, with_preflight
from omcore.adoption.inspection import Inspection, stand
from omcore.adoption.yama import permission
from omcore.common import build, faults
from omcore.common.text import clean
from omcore.errors import LOSS, NEEDS_CRIU, CheckpointFailed, NotMovable, OmError, PodError, Refused, UsageError
from omcore.files import scratch
from omcore.files.places.table import TEMPORARY
from omcore.handoff.records import FIRST, first_record
from omcore.host.linux import procfs, syscalls
from omcore.host.linux.kernel import yama
from omcore.host.linux.proc import TICKS_PER_S, stat
from omcore.host.linux.user_name import user_name
from omcore.jobs.guests import refuse_job
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.move_terms import MoveTerms
from omcore.jobs.registry import Jobs
from omcore.jobs.start import shown_command
from omcore.jobs.store import Meta, new_job_id
from omcore.moves.adopting import ancestors
from omcore.moves.adopting.hold import TRIES, Hold, Look
from omcore.moves.driver.destination_places import Mover, ask_with_places
from omcore.moves.driver.migrate import Migrator
from omcore.moves.driver.node_checks import no_way_back
from omcore.moves.driver.preflight import Preflight
from omcore.moves.driver.retry import PAUSE_S, with_looks
from omcore.preflight.meetings import checks_on_leaving
from omcore.preflight.obstacles import first_obstacle
from omcore.preflight.surroundings import Surroundings
from omcore.preflight.survey import group_path, machine_spaces
from omcore.protocol.codec import pack as pack_wire
from omcore.protocol.messages import CheckNeeds, Examined, NeedsChecked
from omcore.protocol.requests import Migrate
from omcore.types import Account, Actor, Check, Files, JobId, JobWishes, MovePlan, MoveResult, NodeId, replace
from omcore.types.ids import policy_of
from omcore.types.losses import ANY_LOSS, Accepted
from omcore.users.accounts import account_of_process
from omcore.users.run_as import DUMP_S

ASK_S = 10.0
UNASKED_MOVES = 3  # per hour, for a program that the balancer adopted
_ELSEWHERE_ONLY = "stdio_file"  # a loss only on a node that has another file of that name
_NOT_AT_HOME = ("tcp_listen", "scratch_shared")  # the job keeps its home's network and /tmp until it moves
_OF_THE_HOLD = ("stopped", "traced")


class Adoptions:
    """Plans and performs the adoption of processes on this node."""

    def __init__(self, jobs: Jobs, deputies: DeputyRegistry, preflight: Preflight, migrator: Migrator) -> None:
        self._jobs = jobs
        self._deputies = deputies
        self._preflight = preflight
        self._migrator = migrator
        self._context = jobs.context
        self._in_progress: dict[int, asyncio.Task[tuple[HomeJob, MoveResult]]] = {}

    # -- looking

    async def look(self, pid: int, container: bool = False, asker: int = 0, permitted: bool = False) -> Look:
        """Run the adoption rules and the usual preflight checks on a process, without changing it.

        Where Yama keeps us out, and we are not `permitted` by its ancestor, only its surroundings are checked.
        """
        if not 0 < pid < 1 << 31:
            raise UsageError(f"There is no process {pid}.")
        account = await asyncio.to_thread(account_of_process, pid) if self._jobs.permissions.system else None
        inspection = await self._inspect(pid, account, from_outside=bool(_scope()) and not permitted)
        surroundings, seen = inspection.standing, inspection.seen
        refusals = tuple(guard(surroundings, await self._adopter(pid, account, asker), container))
        if seen is None:
            raise UsageError(f"{refusals[-1].text}.", refusals[-1].hint, code=refusals[-1].error_code)
        looked = self._preflight.answered(seen)
        checks = with_preflight((*refusals, *inspection.checks), looked.checks)
        noted = () if first_obstacle(checks, allow_unknown=True) else notes(surroundings)
        return Look(account, surroundings, looked, (*noted, *checks))

    @contextlib.asynccontextmanager
    async def _close_look(self, pid: int, container: bool, asker: int) -> AsyncIterator[tuple[Look, int]]:
        """Check all of a process.  Also yields the connection to its ancestor if Yama requires one, or else -1."""
        look = await with_looks(lambda: self.look(pid, container, asker))
        if _scope() and any(check.fatal and check.code in _OF_THE_HOLD for check in look.checks):
            # Its ancestor stops it for a moment to give or withdraw a permission, as it does just after can-move.
            with contextlib.suppress(OSError), await asyncio.to_thread(permission.await_turn, pid):
                look = await self.look(pid, container, asker)
        if not _scope() or look.fatal:
            yield look, -1
            return
        try:
            line = await asyncio.to_thread(permission.ask, pid)
        except OSError as error:
            text = f"{_name(look.standing)} cannot be traced: {error.strerror or 'omview-shell does not answer'}."
            raise Refused(text, f"Try again. {NEXT_TIME}") from error
        with line:
            yield await with_looks(lambda: self.look(pid, container, asker, permitted=True)), line.fileno()

    async def _inspect(self, pid: int, account: Account | None, from_outside: bool = False) -> Inspection:
        question = await self._preflight.question(pid)
        question = replace(question, spaces=machine_spaces(), rootless=os.geteuid() != 0, from_outside=from_outside)
        return await self._jobs.permissions.as_user(account).do(stand, question)

    async def _adopter(self, pid: int, account: Account | None, asker: int) -> Adopter:
        return Adopter(
            pid=os.getpid(),
            uid=os.geteuid(),
            arch=platform.machine(),
            has_criu=self._jobs.criu is not None,
            lacks=_lacking_capabilities(of_root=account is None),
            group_path=group_path(os.getpid()),
            asker=asker,
            asker_session=now.sid if asker and (now := stat(asker)) else 0,
            system=self._jobs.permissions.system,
            scope=(scope := _scope()),
            has_ancestor=scope == 1 and bool(permission.ancestor_of(pid)),
            groups=(os.getgid(), *os.getgroups()),
        )

    async def plan(self, pid: int, container: bool = False, asker: int = 0) -> MovePlan:
        """Return the plan for adopting and moving a process, without changing it."""
        async with self._close_look(pid, container, asker) as (look, _):
            looked = look.looked
        load = self._jobs.host.runnable(pid) / self._context.sample.cores
        needs = pack_wire(looked.needs)
        examined = Examined(
            looked.movable, look.checks, needs, looked.rss_bytes, load, looked.tasks, apart=(), counts=looked.counts
        )
        targets = await self._migrator.forecast_process(examined)
        number, name = self._context.info.number, looked.needs.name
        plan = MovePlan(
            JobId(""),
            number,
            rss_bytes=looked.rss_bytes,
            targets=targets,
            checks=look.checks,
            name=name,
            pid=look.standing.pid,
            auto_files=True,
        )
        if look.fatal and (offer := await self._offer(look, container, asker)):
            checks = ancestors.with_offer(
                look.checks, offer, node=self._seen_from(asker), to="NODE", container=container
            )
            above = ancestors.as_row(offer.look, number) if offer.is_ancestor else None
            return replace(plan, checks=checks, ancestor=above)
        return plan

    def _seen_from(self, asker: int) -> str:
        """Return the name of this node if the request has come from another one."""
        return "" if asker else self._context.info.name

    async def _offer(self, refused: Look, container: bool, asker: int) -> ancestors.Offer | None:
        async def look_closely(pid: int) -> Look:
            async with self._close_look(pid, container, asker) as (look, _):
                return look

        return await ancestors.offer(refused, look_closely)

    async def _check_destination(self, look: Look, dest: NodeId, files: Files, terms: MoveTerms) -> None:
        """Raise Refused if the destination cannot run the process."""
        name = self._context.cluster.name(dest)
        places = await asyncio.to_thread(scratch.places)
        question = CheckNeeds(pack_wire(look.looked.needs), "", files, source=self._context.me, places=places)
        uid, ask = look.standing.uids[0], self._context.ask_for_user
        owner, cwd = Actor(uid, user_name(uid)), look.standing.cwd
        mover = Mover(look.looked.needs, owner, look.account, began_in=cwd, kept=TEMPORARY)
        answer, table = await ask_with_places(
            self._migrator.home_files.disks, dest, mover, question, lambda asked: ask(dest, asked, NeedsChecked, ASK_S)
        )
        checks = (*answer.checks, *no_way_back(self._context, None, dest))
        checks += tuple(checks_on_leaving(mover.needs.meetings, table)) if dest != self._context.me else ()
        fatal = first_obstacle(checks, unasked=terms.unasked, accept=terms.accept)
        if fatal is not None:
            raise Refused(
                f"{_name(look.standing)} cannot move to {name}: {fatal.text}.", fatal.hint, code=fatal.error_code
            )

    # -- adopting

    def hosts(self) -> frozenset[int] | None:
        """Return the numbers of the other nodes that may get a program which is adopted unasked; None for all."""
        permissions, me, keys = self._jobs.permissions, self._context.me, self._context.cluster.numbers
        if permissions.any_may_host:
            return None
        return frozenset(number for number, key in keys.items() if key != me and permissions.may_pull(key, number))

    def _only_hosts(self) -> str:
        """Return the placement rule that keeps such a program from being sent on to any other node."""
        hosts = self.hosts()
        return "" if hosts is None else ",".join(map(str, sorted({self._context.info.number, *hosts})))

    async def adopt(
        self,
        pid: int,
        to: str,
        files: Files | None = None,
        container: bool = False,
        asker: int = 0,
        start: int = 0,
        unasked: JobId | None = None,
        allow_unknown: bool = False,
        accept: Accepted = (),
    ) -> MoveResult:
        """Adopt a process and move it.  Raises OmError, in which case the process keeps running unchanged.

        `start`: the start time of the process in clock ticks since boot, or 0 for whichever has the PID now.
        `unasked`: the job ID under which the balancer has reserved room, if it initiated the adoption.
        If only the subsequent move fails, the process remains a job at home.
        """
        build.check_files()
        dest = self._context.me if to == "home" else self._context.cluster.find(to)
        if pid in self._in_progress:
            raise Refused(f"Process {pid} is being adopted already.", "Wait a moment: omview jobs")
        harmless = (_ELSEWHERE_ONLY, *(_NOT_AT_HOME if dest == self._context.me else ()))
        terms = MoveTerms(unasked=bool(unasked), allow_unknown=allow_unknown, accept=(*accept, *harmless))

        async def check_and_adopt() -> tuple[HomeJob, MoveResult]:
            async with self._close_look(pid, container, asker) as (look, ancestor):
                name = _name(look.standing)
                if start and look.standing.start != start:
                    raise UsageError(f"Process {pid} has ended.")
                if (fatal := first_obstacle(look.checks, allow_unknown, terms.unasked, terms.accept)) is None:
                    return await adopt_checked(look, ancestor)
                if fatal.code == LOSS and dest != self._context.me:  # a refusal says more
                    await self._check_destination(look, dest, files or "auto", replace(terms, accept=ANY_LOSS))
            # Only now: under Yama, one permission is given at a time.
            if not unasked and fatal.fatal and (offer := await self._offer(look, container, asker)):
                goal = to if to == "home" else self._context.cluster.name(dest)
                (fatal,) = ancestors.with_offer(
                    (fatal,), offer, node=self._seen_from(asker), to=goal, container=container
                )
            raise NotMovable(f"{name} cannot be adopted: {fatal.text}.", fatal.hint, code=fatal.error_code)

        async def adopt_checked(look: Look, ancestor: int) -> tuple[HomeJob, MoveResult]:
            if dest != self._context.me:
                await self._check_destination(look, dest, policy_of(files or "auto"), terms)
            lasting: Files = "check" if files == "check" else "auto"  # all of home's files are for this move only
            try:
                return await self._adopt(look, ancestor, lasting, unasked, terms)
            except OSError as error:
                text = f"{_name(look.standing)} cannot be adopted: {error.strerror or error}."
                raise PodError(text, "It keeps running unchanged.") from error

        # A shutdown cancels the caller, and `settle` then waits until the adoption is done or rolled back.
        work = self._in_progress[pid] = asyncio.create_task(check_and_adopt())
        work.add_done_callback(lambda _: self._in_progress.pop(pid))
        home, result = await asyncio.shield(work)
        if dest == self._context.me:
            return result
        try:
            request = Migrate(home.id, to, files=files, allow_unknown=allow_unknown, accept=accept)
            moved = await self._migrator.migrate(request, "balancer" if unasked else "you")
        except OmError as error:
            text = f"{home.meta.name} is a job now and keeps running here, but did not move: {error.text}"
            raise type(error)(text, error.hint, code=error.code) from error
        both = (result.freeze_s or 0.0) + (moved.freeze_s or 0.0)
        return _with_losses_of(result, replace(moved, freeze_s=both, total_s=result.total_s + moved.total_s))

    async def settle(self) -> None:
        """Wait at shutdown until the adoptions in progress have finished or rolled back."""
        if self._in_progress:
            await asyncio.wait(self._in_progress.values(), timeout=DUMP_S)

    async def _adopt(
        self, look: Look, ancestor: int, files: Files, unasked: JobId | None, terms: MoveTerms
    ) -> tuple[HomeJob, MoveResult]:
        jobs, surroundings, account, began = self._jobs, look.standing, look.account, self._context.now()
        refuse_job(jobs, surroundings.uids[0])
        job, token = unasked or new_job_id(), secrets.token_bytes(16)
        record = first_record(job, self._context.me, token)
        images = jobs.records.images(job, FIRST)
        hold = self._hold(job, look, ancestor)
        adopted = Adopted(surroundings.pid, surroundings.start, boot=jobs.incarnation.decode(), nice=surroundings.nice)
        wishes = JobWishes(only=self._only_hosts(), moves_hour=UNASKED_MOVES) if unasked else JobWishes()
        meta = replace(self._meta(job, surroundings, files), wishes=wishes)
        async with contextlib.AsyncExitStack() as undo:
            undo.callback(jobs.homes_store.forget, job)
            self._deputies.write(job, adopted)  # first, or a crash would leave orphaned files
            jobs.homes_store.save(meta)
            await hold.start()
            undo.push_async_callback(hold.end)
            home = jobs.new_home(meta, self._context.me, token)
            undo.callback(jobs.forget_home, home)
            copy = jobs.new_copy(job, undo)
            await copy.prepare(record, account)
            undo.push_async_callback(copy.give_up, record)
            undo.callback(shutil.rmtree, images, ignore_errors=True)
            await copy.pod_options.images(FIRST)
            surroundings, losses = await self._save(hold, look, terms)
            home.write_down(replace(home.meta, tty=surroundings.terminal_at))

            async def replace_it() -> None:
                faults.point("source.adopt.armed")
                try:
                    await self._replace(hold, surroundings, job)
                except asyncio.CancelledError:
                    if _has_committed(hold, surroundings, job):
                        undo.pop_all()  # the next engine resumes the copy
                    raise
                undo.pop_all()  # this is the commit
                self._deputies.in_place(job, replace(adopted, in_place=True))
                faults.point("source.adopt.execed")

            await copy.adopt(images, record, replace_it)
        frozen_s = self._context.now() - hold.frozen_at
        await asyncio.to_thread(shutil.rmtree, images, True)
        home.launched()
        jobs.events.runs(job)
        name = self._context.info.name
        self._context.cluster.event("adopted", home.meta.name, f"process {surroundings.pid} is its deputy now")
        by = {"by": "balancer", "user": meta.user} if unasked else {}
        self._context.audit.note("adopted", job=job, pid=surroundings.pid, program=home.meta.name, **by)
        self._context.changed()
        result = MoveResult(
            job,
            source=name,
            dest=name,
            ok=True,
            freeze_s=frozen_s,
            total_s=self._context.now() - began,
            bytes=hold.image_bytes,
        )
        texts, codes = tuple(check.text for check in losses), tuple(check.code for check in losses)
        return home, replace(result, losses=texts, loss_codes=codes)

    def _meta(self, job: JobId, surroundings: Surroundings, files: Files) -> Meta:
        """Return the stored metadata for the job that this process becomes."""
        uid = surroundings.uids[0]
        age_s = max(0.0, time.clock_gettime(time.CLOCK_BOOTTIME) - surroundings.start / TICKS_PER_S)
        return Meta(
            id=job,
            name=self._jobs.free_name(surroundings.command[0] or surroundings.name, uid),
            command=shown_command(surroundings.command),
            user=user_name(uid),
            uid=uid,
            cwd=clean(surroundings.cwd, 4096),
            started=time.time() - age_s,  # what it has made in /tmp since then goes along
            tty=surroundings.terminal_at,
            files=files,
            deputy=surroundings.pid,
        )

    def _hold(self, job: JobId, look: Look, ancestor: int) -> Hold:
        if (criu := self._jobs.criu) is None:
            raise CheckpointFailed("There is no CRIU here.", "omview doctor --fix", code=NEEDS_CRIU)
        return Hold(self._jobs, criu, job, look, ancestor)

    async def _save(self, hold: Hold, look: Look, terms: MoveTerms) -> tuple[Surroundings, list[Check]]:
        """Freeze the process tree and complete its image; returns as `_check_frozen` does."""
        left = TRIES
        while True:
            await hold.freeze(terms.unasked)
            try:
                now, losses = await self._check_frozen(look, terms)
                await hold.complete(now)
                return now, losses
            except (CheckpointFailed, Refused) as error:
                if not error.transient or not (left := left - 1):
                    raise
            await hold.thaw()
            await asyncio.sleep(PAUSE_S)

    async def _check_frozen(self, look: Look, terms: MoveTerms) -> tuple[Surroundings, list[Check]]:
        """Return the surroundings and losses of the frozen process tree; raises Refused if it must stay."""
        surroundings, inspection = look.standing, await self._inspect(look.standing.pid, look.account)
        faults.point("source.adopt.held")
        now = inspection.standing
        if not now.alive or _fixed_facts(now) != _fixed_facts(surroundings):
            raise Refused(f"{_name(surroundings)} has just changed its session, terminal or user.", "Try again.")
        checks = with_preflight(inspection.checks, inspection.seen.checks if inspection.seen else ())
        checks = tuple(check for check in checks if check.code not in _OF_THE_HOLD)
        if (fatal := first_obstacle(checks, terms.allow_unknown, terms.unasked, terms.accept)) is not None:
            raise Refused(
                f"{_name(surroundings)} cannot be adopted now: {fatal.text}.", fatal.hint, code=fatal.error_code
            )
        return now, [check for check in checks if check.loss and check.code != _ELSEWHERE_ONLY]

    async def _replace(self, hold: Hold, surroundings: Surroundings, job: JobId) -> None:
        """Replace the program with its deputy.  Raises CheckpointFailed if the program is still there."""
        deputy = deputy_program.program(surroundings, job, self._deputies.socket)
        problem = await hold.replace_with(deputy) or "no reason was given"
        # Trust what the kernel shows, whatever happened to the tracer.
        if not await asyncio.to_thread(_has_committed, hold, surroundings, job):
            raise CheckpointFailed(f"No deputy can be put in its place: {clean(problem, 200)}.")


def _scope() -> int:
    """Return the scope of Yama, where that applies to this engine."""
    return yama.scope() if os.geteuid() else 0


def _lacking_capabilities(of_root: bool) -> tuple[str, ...]:
    """Return the capabilities that an engine of root lacks to adopt a program of root, or of another user."""
    needed = "CAP_SYS_PTRACE", "CAP_SYS_ADMIN" if of_root else "CAP_CHECKPOINT_RESTORE"
    return tuple(name for name in needed if not procfs.is_capable(getattr(syscalls, name)))


def _with_losses_of(adoption: MoveResult, move: MoveResult) -> MoveResult:
    """Add to a move the losses of the adoption before it.  Codes are compared, as the texts name other PIDs."""
    named = zip(adoption.losses, adoption.loss_codes, strict=True)
    only = {text: code for text, code in named if code not in move.loss_codes}
    return replace(move, losses=(*only, *move.losses), loss_codes=(*only.values(), *move.loss_codes))


def _has_committed(hold: Hold, surroundings: Surroundings, job: JobId) -> bool:
    """Kill the process that replaces a program, then return whether the program has become its deputy.  Blocking."""
    hold.kill()
    return is_deputy_in_place(surroundings.pid, surroundings.start, job)


def _fixed_facts(surroundings: Surroundings) -> tuple[object, ...]:
    """Return the facts that must not change between the inspection and the freeze."""
    return (
        surroundings.start,
        surroundings.session,
        surroundings.tty,
        surroundings.uids,
        surroundings.users,
    )


def _name(surroundings: Surroundings) -> str:
    return clean(f"{surroundings.name} {surroundings.pid}", 60)
