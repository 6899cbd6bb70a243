"""Parts: a process of a job, with all below it, goes on on another node, and its PID stays as a deputy.

    look      what it has in common with those that stay, what CRIU can save, what the destination lacks
    begin     a job is written down whose pod is empty: so far it is this process, in the pod of its job
    move      as every job moves.  Only how it is saved is another way (`shim/part.py`), and when all of it has been
              sent, just before the destination may restore it, the deputy takes its place

Until that moment whatever goes wrong lets it go on where it was, and the job is forgotten that was to be.  After it the
images are the job: a move that is taken back then restores them here, behind the deputy.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import secrets
import socket
from pathlib import Path

import msgspec

from omcore.adoption import image
from omcore.adoption.adopt import Adoptions
from omcore.adoption.as_user import stand_as
from omcore.adoption.deputy_program import SMALL, Program, small_deputy
from omcore.adoption.deputy_registry import Adopted, DeputyRegistry, deputy_stands
from omcore.checkpoint.as_user import Look, Seen
from omcore.checkpoint.surroundings import Standing
from omcore.errors import CheckpointFailed, NotMovable, OmError, PodError, Refused, UsageError
from omcore.handoff.records import first_journal, first_record
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.jobs.store import new_job_id
from omcore.linux import syscalls
from omcore.linux.proc import tree
from omcore.migration.migrate import Migrator
from omcore.migration.preflight import Looked, Preflight
from omcore.pod.part import Departure, Streams, inner_pid
from omcore.pod.pod import DumpReport
from omcore.protocol.codec import pack
from omcore.protocol.messages import Examined
from omcore.text import clean
from omcore.types import Account, Check, Files, JobId, MovePlan, MoveResult, replace

log = logging.getLogger(__name__)

DOOR = "/run/omview-deputies"
"""Where a deputy in a pod finds its engine: the name is the same in every pod."""


class Candidate(msgspec.Struct, frozen=True):
    """A process among the others of its job, and whether it can leave them."""

    standing: Standing
    looked: Looked

    @property
    def fatal(self) -> Check | None:
        """What forbids it."""
        return next((check for check in self.looked.checks if check.fatal), None)


class Leaver:
    """One part until it has left; `jobs/runner/source.py` has it saved and replaced when its move comes to that."""

    def __init__(
        self, jobs: Jobs, deputies: DeputyRegistry, job: JobId, standing: Standing, line: Departure, program: Program
    ) -> None:
        self._jobs = jobs
        self._deputies = deputies
        self._job = job
        self._standing = standing
        self._line = line
        self._program = program
        self._one = asyncio.Lock()  # it is replaced or let go, never both
        self.pid = standing.pid
        self.saved = False
        self.gone = False
        self.over = asyncio.Event()

    async def look(self, question: Look) -> Seen:
        """Can it leave its job, and what does it need elsewhere?"""
        owner = self._jobs.records.owner(self._job)
        stood = await asyncio.to_thread(stand_as, self._jobs.permissions.looker, owner, replace(question, part=True))
        if stood.seen is None:
            raise NotMovable("It has ended.")
        return replace(stood.seen, checks=(*stood.checks, *stood.seen.checks))

    async def save(self, images: Path, timeout: float) -> DumpReport:
        """Have it stopped and its images written; raises CheckpointFailed, and then it runs on."""
        criu = self._jobs.criu
        if criu is None:
            raise CheckpointFailed("There is no CRIU here.", "omview doctor --fix")
        standing = self._standing
        key = standing.ends[standing.tty_fds[0]].key if standing.tty_fds else ""
        names = tuple(image.names(standing))
        self.saved = True
        done = await self._line.save(criu, images, Streams(standing.tty_fds, key, names), timeout)
        log.info("part saved pid=%d parent_ms=%.1f ms=%.1f", self.pid, done["parent"] / 1e3, done["took"] / 1e3)
        return DumpReport(done["bytes"], done["tasks"], done["took"] / 1e6, 0.0)

    async def replace(self) -> None:
        """Put its deputy in its place; raises CheckpointFailed while it is there as it was, stopped."""
        standing = self._standing
        digits = "".join(map(str, standing.tty_fds)), "".join(map(str, standing.pipe_fds))
        front = "front" if image.front_group(standing) else "behind"
        small = b"" if 0 in standing.tty_fds else small_deputy(os.uname().machine)
        if small:
            path, words = f"/run/{SMALL}", [SMALL, self._job, *digits]
        else:
            path, words = self._program.interpreter, [*self._program.words, DOOR, self._job, *digits, front]
        async with self._one:
            if self.over.is_set():
                raise CheckpointFailed("it was let go")
            try:
                await self._line.replace(path, words, small)
            except PodError:
                await self._line.close()  # nobody can put it there any more, and the kernel knows whether it stands
                if not await asyncio.to_thread(deputy_stands, self.pid, standing.start, self._job):
                    self.over.set()
                    raise
            self.gone = True
            self._deputies.in_place(self._job, replace(self._adopted(), in_place=True))
            self.over.set()

    async def let_go(self) -> None:
        """Let it go on where it is, unless it is gone."""
        async with self._one:
            if not self.over.is_set():
                await self._line.close()
                self.over.set()

    def _adopted(self) -> Adopted:
        boot = self._jobs.incarnation.decode()
        return Adopted(self.pid, self._standing.start, boot=boot, in_pod=True)

    def write_down(self) -> None:
        """Say where its deputy will stand; raises OSError."""
        self._deputies.write(self._job, self._adopted())


class Parts:
    """The parts that leave jobs here."""

    def __init__(
        self, jobs: Jobs, deputies: DeputyRegistry, examining: Preflight, moving: Migrator, adopting: Adoptions
    ) -> None:
        self._jobs = jobs
        self._deputies = deputies
        self._examining = examining
        self._moving = moving
        self._adopting = adopting
        self._context = jobs.context
        self._busy: set[int] = set()
        self._doors = asyncio.Lock()  # a pod takes one line at a time
        self._works: set[asyncio.Task[MoveResult]] = set()

    async def look(self, pid: int, account: Account | None) -> Candidate:
        """Look whether a process of a job can leave it; touches nothing.  Raises UsageError where there is none."""
        question = replace(await self._examining.question(pid), part=True)
        stood = await asyncio.to_thread(stand_as, self._jobs.permissions.looker, account, question)
        if stood.seen is None:
            raise UsageError(f"Process {pid} has ended.")
        looked = self._examining.answered(stood.seen)
        looked.checks = (*stood.checks, *looked.checks)
        return Candidate(stood.standing, looked)

    def is_part(self, pid: int) -> bool:
        """Whether a process of a job here is one of several, and could leave them: not its root, nor a deputy."""
        return self._deputies.job_of(pid) is None and pid not in self._jobs.roots()

    def gathers(self, job: JobId, to: str) -> bool:
        """Whether to move a job there means to bring its parts home: it is there itself."""
        home = self._jobs.homes.get(job)
        here = home is not None and home.owner == self._context.me
        return (
            here
            and bool(self._jobs.parts_of(job))
            and (to == "home" or self._context.cluster.find(to) == self._context.me)
        )

    async def gather(self, job: JobId) -> MoveResult:
        """Bring all parts of a job home, and theirs; raises OmError where one stays away, when the others are here."""
        home, began = self._jobs.home_of(job), self._context.now()
        found = self._jobs.parts_of(job)
        for part in found:  # grows
            found += self._jobs.parts_of(part.id)
        away = [part for part in found if part.owner != self._context.me]
        if not away:
            raise Refused(f"{home.meta.name} and its parts already run on {self._context.info.name}.")
        source, failed = self._context.cluster.name(away[0].owner), []
        results = []
        for part in away:
            try:
                results.append(await self._moving.migrate(part.id, "home"))
            except OmError as error:
                failed.append(error)
        if failed:
            raise failed[0]
        frozen_s = max(result.freeze_s or 0.0 for result in results)
        size, took_s = sum(result.bytes for result in results), self._context.now() - began
        return MoveResult(job, source, self._context.info.name, True, frozen_s, took_s, size)

    def _at_home(self, home: HomeJob) -> LocalCopy:
        """What this node holds of a job of which parts can leave; raises Refused."""
        held = self._jobs.held.get(home.id)
        if held is None or home.owner != self._context.me or held.pod is None:
            name = home.meta.name
            raise Refused(
                f"{name} is away, and its processes leave it at its home only.", f"omview migrate {name} home"
            )
        return held

    async def _pid(self, home: HomeJob, held: LocalCopy, pid: int) -> int:
        """The number on this machine of a process that is named by that, or by the number that it has in the job."""
        pids = await asyncio.to_thread(tree, held.root_pid())
        for one in pids:
            with contextlib.suppress(PodError):
                if inner_pid(one) == pid:
                    pid = one
                    break
        if pid not in pids:
            hint = "It is the number that the job itself has for it ($!), or ps on its node."
            raise UsageError(f"{home.meta.name} has no process {pid}.", hint)
        if not self.is_part(pid):
            raise UsageError(f"Process {pid} is not one that can leave {home.meta.name}.", "omview jobs")
        return pid

    async def seen(self, home: HomeJob, pid: int) -> tuple[Candidate, int]:
        """How a process of a job stands, and its number on this machine; raises Refused or UsageError."""
        pid = await self._pid(home, self._at_home(home), pid)
        return await self.look(pid, self._jobs.records.owner(home.id)), pid

    async def plan(self, job: JobId, pid: int) -> MovePlan:
        """What would happen if a process left its job; touches nothing."""
        seen, pid = await self.seen(self._jobs.home_of(job), pid)
        looked = seen.looked
        load = self._jobs.host.runnable(pid) / self._context.sample.cores
        examined = Examined(looked.movable, looked.checks, pack(looked.needs), looked.rss_bytes, load, looked.tasks)
        targets, name = await self._moving.forecast_from_here(examined), looked.needs.name
        number = self._context.info.number
        return MovePlan(JobId(""), number, looked.rss_bytes, targets, looked.checks, name, pid, part_of=job)

    async def part(
        self, job: JobId, pid: int, to: str, files: Files | None = None, by: str = "you", name: JobId | None = None
    ) -> MoveResult:
        """Move a process of a job, with all below it; raises OmError, and then it runs on where it was.

        `pid`: its number on this machine, or in the job; `name`: the id that it gets as a job, None: any.
        """
        home = self._jobs.home_of(job)
        held = self._at_home(home)
        pid = await self._pid(home, held, pid)
        dest = self._context.me if to == "home" else self._context.cluster.find(to)
        if dest == self._context.me:
            raise Refused(f"Process {pid} already runs on {self._context.info.name}.")
        if home.meta.locked:
            raise Refused(f"{home.meta.name} is locked.", f"Unlock it first: omview unlock {home.meta.name}")
        if home.moving or pid in self._busy:
            raise Refused(f"{home.meta.name if home.moving else f'Process {pid}'} is moving already.", "Wait a moment.")
        if home.meta.ties.own_net:
            raise Refused(f"{home.meta.name} has a network of its own, which cannot be on two nodes.")
        self._busy.add(pid)
        # Who asked may hang up at any moment; half a deputy would be in nobody's hands.
        work = asyncio.create_task(self._part(home, held, pid, (to, files, by), name or new_job_id()))
        self._works.add(work)
        work.add_done_callback(self._works.discard)
        work.add_done_callback(lambda _: self._busy.discard(pid))
        return await asyncio.shield(work)

    async def settle(self) -> None:
        """The engine ends: what has not left yet stays."""
        for held in tuple(self._jobs.held.values()):
            if held.part is not None:
                await held.part.let_go()

    async def _part(
        self, home: HomeJob, held: LocalCopy, pid: int, order: tuple[str, Files | None, str], job: JobId
    ) -> MoveResult:
        to, files, by = order
        account = self._jobs.records.owner(home.id)
        seen = await self.look(pid, account)
        who = clean(f"{seen.standing.name} {pid}", 60)
        if (fatal := seen.fatal) is not None:
            raise NotMovable(f"{who} cannot leave {home.meta.name}: {fatal.text}.", fatal.hint)
        program = await self._adopting.program(account)
        if program is None or held.pod is None:
            raise Refused(f"{who} cannot leave {home.meta.name}: its owner can run no deputy here.")
        await self._deputies.open_door(pid)  # or nobody would hear its deputy
        token = secrets.token_bytes(16)
        record = first_record(job, self._context.me, token)
        meta = self._adopting.meta(job, seen.standing, files or home.meta.files)
        meta = replace(meta, name=f"{home.meta.name}/{inner_pid(pid)}", part_of=home.id, wishes=home.meta.wishes)
        async with contextlib.AsyncExitStack() as undo:
            async with self._doors:
                line = await Departure.begin(held.pod, pid)
            undo.push_async_callback(line.close)
            leaver = Leaver(self._jobs, self._deputies, job, seen.standing, line, program)
            undo.callback(self._jobs.homes_store.forget, job)
            leaver.write_down()  # first: what lies here without it would be nobody's
            self._jobs.homes_store.save(meta)
            part = HomeJob(self._jobs, meta, first_journal(job, self._context.me, token), new=True)
            self._jobs.homes[job] = part
            undo.callback(self._drop_home, part)
            copy = self._jobs.held[job] = LocalCopy(self._jobs, job)
            copy.beginning = True
            undo.callback(self._jobs.events.dropped, job)
            await copy.prepare(record, account)
            undo.push_async_callback(copy.give_up, record)
            copy.begin_as_part(record, leaver)
            part.launching, part.streams.started = False, True
            self._jobs.events.runs(job)
            try:
                result = await self._moving.migrate(job, to, by=by, files=files, lazy=False)
            except OmError as error:
                if leaver.saved:
                    await leaver.over.wait()
                if not leaver.gone:
                    raise type(error)(f"{who} stays in {home.meta.name}: {error.text}", error.hint) from error
                undo.pop_all()
                await line.close()
                text = f"{meta.name} goes on on this node, behind its deputy: {error.text}"
                raise type(error)(text, error.hint) from error
            undo.pop_all()
            await line.close()
        self._context.cluster.event("parted", meta.name, f"process {pid} is its deputy now")
        self._context.audit.note("parted", job=job, pid=pid, of=home.id)
        return result

    def _drop_home(self, home: HomeJob) -> None:
        home.close()
        self._jobs.homes.pop(home.id, None)


def door_of(pid: int) -> socket.socket:
    """Make the door of the pod in which a process is, as that one's user: root may be nobody there.  Raises OSError."""
    owner = os.stat(f"/proc/{pid}")
    place = os.open(f"/proc/{pid}/root{os.path.dirname(DOOR)}", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    path = f"/proc/self/fd/{place}/{os.path.basename(DOOR)}"
    door = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    syscalls.files_as(owner.st_uid, owner.st_gid)
    try:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)
        door.bind(path)
        os.chmod(path, 0o600)
    except OSError:
        door.close()
        raise
    finally:
        syscalls.files_as(os.geteuid(), os.getegid())
        os.close(place)
    return door


def pod_of(pid: int) -> int:
    """What tells one pod from another; raises PodError when the process has ended."""
    try:
        return os.stat(f"/proc/{pid}/ns/mnt").st_ino
    except OSError as error:
        raise PodError(f"process {pid} has ended") from error
