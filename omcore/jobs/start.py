"""Starts a job: records it at its home, then launches it here or on another node."""

from __future__ import annotations

import asyncio
import contextlib
import os
import secrets
import time
from collections.abc import AsyncIterator, Callable, Iterator
from typing import NamedTuple

from omcore.capture.nfs.network_mounts import refresh
from omcore.common import file_server
from omcore.common.text import clean
from omcore.errors import (
    BUG,
    HOME_DISK,
    IN_A_MOMENT,
    NOT_RESERVED,
    TRANSIENT,
    NotTrusted,
    OmError,
    PeerUnreachable,
    PodError,
    Refused,
    RemoteProtocolError,
    UsageError,
)
from omcore.files import scratch
from omcore.files.home_mount import check_door, mount_checks
from omcore.files.places.table import IN_MEMORY
from omcore.host.linux.user_name import user_name
from omcore.jobs.addresses import candidates
from omcore.jobs.checkpoint_options import check_checkpoints
from omcore.jobs.guests import refuse_guest, refuse_job
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.home_networks import HomeNetworks
from omcore.jobs.info import About, checked_about
from omcore.jobs.job_names import checked_name
from omcore.jobs.job_settings import JobSettings
from omcore.jobs.network_options import NetworkOptions, network_options_for
from omcore.jobs.ownership import account_for, check_request, keep_cgroups
from omcore.jobs.processors import mode_for
from omcore.jobs.registry import Jobs
from omcore.jobs.reservations import Reservations
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.jobs.store import Meta, PodFiles, RunTime, new_job_id, valid_job_id
from omcore.jobs.waiting import until
from omcore.keys.private_files import sync_path
from omcore.language import job_variables
from omcore.language.placeholders import filled
from omcore.language.task_lines import as_typed
from omcore.protocol.codec import MAX_PEER_BYTES, pack, unpack
from omcore.protocol.messages import AskBoot, Boot, Launch, Launched, Reserve, Reserved, Unreserve
from omcore.runtime.handlers import Handlers
from omcore.types import (
    Account,
    Actor,
    HomeDoor,
    JobId,
    JobWishes,
    NodeId,
    Resources,
    RunSpec,
    replace,
)
from omcore.types.batches import LONGEST_SCRIPT
from omcore.types.ids import policy_of
from omcore.types.input_mark import InputMark
from omcore.types.leases import ALWAYS
from omcore.types.places import is_within
from omcore.types.redirections import Redirections
from omcore.users.confinement import FREE, Confinement, within

LAUNCH_S, RESERVE_S, REPORT_S = 20.0, 5.0, 3.0
SETTLE_S, GRANTED_S = 5.0, 2.0
"""How long a stopping engine waits for the starts in progress, and for those that it has promised to other homes."""
LIFE_COST = 10.0
"""A job's start and end cost the loop about this many times as much as recording it.  Charged up front."""
COMMAND_CHARS = 2048
"""Length limit of the displayed command line, which is sent with every job listing."""
MAX_LAUNCH_BYTES = MAX_PEER_BYTES - 4096
LONGEST_PATH = 4096


class Granted(NamedTuple):
    """A job's id, and the node that has reserved the resources that it requests in `RunSpec.queue`."""

    job: JobId
    node: NodeId
    wishes: JobWishes
    entry: JobId = JobId("")  # the queued list or job that starts it
    values: tuple[tuple[str, object], ...] = ()  # of placeholders, where the queue knows better
    boot: bytes = b""  # of the node, if it has reserved nothing: see `Launch`


class Checked(NamedTuple):
    """The validated options of a request to start a job."""

    network: NetworkOptions
    wishes: JobWishes
    account: Account | None


class JobStarter:
    """Starts the jobs that run on this node or have their home here."""

    def __init__(
        self,
        jobs: Jobs,
        settings: JobSettings,
        networks: HomeNetworks,
        reservations: Reservations,
        place: Callable[[str, int, JobWishes], NodeId],
    ) -> None:
        """`place` returns the node that the user named, or the best one for the given memory and rules."""
        self._jobs = jobs
        self._context = jobs.context
        self._settings = settings
        self._networks = networks
        self._promised: set[str] = set()  # the addresses of jobs that are being started
        self._reservations = reservations
        self._place = place
        self._under_way = 0  # starts that a stop of the engine would leave in doubt
        self._settled = False

    def handlers(self) -> Handlers:
        return Handlers(nodes={Launch: self._launch, AskBoot: lambda *_: Boot(self._jobs.incarnation)})

    async def settle(self) -> None:
        """Before the engine stops, finish the starts in progress.  Nobody could tell later whether they have run."""
        context, grants = self._context, self._jobs.admission.grants
        self._jobs.closing = True

        def are_claimed() -> bool:
            return all(one.home == context.me or job in self._jobs.copies for job, one in grants.items())

        await until(context, are_claimed, GRANTED_S * context.patience())
        self._settled = True
        await until(context, lambda: not self._under_way, SETTLE_S * context.patience())

    @contextlib.contextmanager
    def _starting(self) -> Iterator[None]:
        if self._settled:
            raise Refused(f"The engine of {self._context.info.name} is stopping.", IN_A_MOMENT, code=TRANSIENT)
        self._under_way += 1
        try:
            yield
        finally:
            self._under_way -= 1

    def owner(self, actor: Actor) -> Actor:
        """Return the owner of a job that this user starts."""
        uid = actor.uid if self._jobs.permissions.system else os.getuid()
        return Actor(uid, user_name(uid))

    def check(self, spec: RunSpec, actor: Actor, gid: int, wishes: JobWishes | None = None) -> Checked:
        """Validate a request to start a job, as far as that does not depend on the node; raises `OmError`."""
        network = network_options_for(spec, self._context.config.net)
        if spec.checkpoints:
            check_checkpoints(self._jobs, spec.checkpoints, network)
        if (gpus := spec.queue and spec.queue.gpus) and spec.checkpoints:
            raise UsageError("A job with --gpus cannot have checkpoints.", "Leave out --checkpoint.")
        account = self._jobs.permissions.account(actor, gid)
        if account is not None:
            check_request(self._jobs, spec, network)
        if not spec.command or not spec.command[0] or any("\0" in word for word in spec.command):
            raise UsageError("There is no command to run.", "omview run -- COMMAND ARG...")
        if spec.output and (not spec.output.out or "\0" in spec.output.out + spec.output.err):
            raise UsageError("That is not the name of a file for the output.")
        if len(spec.script) > LONGEST_SCRIPT:
            raise UsageError(f"A script can have {LONGEST_SCRIPT >> 10} KiB.", "Move its data into another file.")
        together = ("together", "on") if spec.checkpoints or gpus else ()
        return Checked(network, wishes or self._settings.wishes((*spec.wishes, *together)), account)

    async def run(
        self,
        spec: RunSpec,
        actor: Actor,
        gid: int,
        caller: Confinement = FREE,
        granted: Granted | None = None,
        avoided: frozenset[NodeId] = frozenset(),
    ) -> HomeJob:
        """Start a job of this user whose home is here: where it is granted, or on `spec.on`, which may be "best".

        `gid` is the caller's group, as reported by the kernel.  The best node is none of `avoided`.  Raises `OmError`.
        """
        checked = self.check(spec, actor, gid, granted.wishes if granted else None)
        if checked.account is not None:
            checked = checked._replace(account=replace(checked.account, cgroups=caller.cgroups))
            spec = replace(spec, limits=within(spec.limits, caller.limits))
        with self._starting():
            return await self._place_and_run(spec, actor, checked, granted, avoided)

    async def _place_and_run(
        self, spec: RunSpec, actor: Actor, checked: Checked, granted: Granted | None, avoided: frozenset[NodeId]
    ) -> HomeJob:
        if granted is not None:
            async with self._with_address(checked.network) as network:
                return await self._run(spec, actor, checked._replace(network=network), granted)
        if spec.on == "best" and spec.mem_bytes > 0:
            spec = replace(spec, queue=Resources(mem_bytes=spec.mem_bytes))
        granted = await self._choose(spec, self.owner(actor), checked.wishes, avoided)
        try:
            async with self._with_address(checked.network) as network:
                spec = replace(spec, name=self.name(spec, self.owner(actor).uid))
                return await self._run(spec, actor, checked._replace(network=network), granted)
        except OmError:
            if spec.queue and granted.node in self._context.cluster.infos:
                self._context.post(granted.node, Unreserve(granted.job))
            raise

    async def _choose(self, spec: RunSpec, actor: Actor, wishes: JobWishes, avoided: frozenset[NodeId]) -> Granted:
        """Choose the node for a job that is not queued, and reserve its memory; raises `OmError` if none accepts it."""
        never = (wishes.never, *(str(self._context.cluster.number(node)) for node in avoided))
        job, left = new_job_id(), replace(wishes, never=",".join(filter(None, never)))
        while (node := self._place(spec.on, spec.mem_bytes, left)) in self._context.cluster.infos and spec.queue:
            with contextlib.suppress(PeerUnreachable):
                question = Reserve(job, spec.queue, actor, wishes.priority)
                if (await self._context.ask(node, question, Reserved, RESERVE_S)).granted:
                    break
            left = replace(left, never=f"{left.never},{self._context.cluster.number(node)}".lstrip(","))
        if spec.queue or node == self._context.me:
            return Granted(job, node, wishes)
        return Granted(job, node, wishes, boot=(await self._context.ask(node, AskBoot(), Boot, LAUNCH_S)).incarnation)

    async def _run(self, spec: RunSpec, actor: Actor, checked: Checked, granted: Granted) -> HomeJob:
        (network, wishes, account), (job, runner, _, entry, *_), user = checked, granted, self.owner(actor)
        spec = replace(spec, net=f"own={network.address}" if network.address else network.net)
        spec = replace(spec, processor=mode_for(self._context, spec, runner), files=policy_of(spec.files))
        if runner == self._context.me and self._context.settings.drain:
            name = self._context.info.name
            raise Refused(
                f"{name} is drained: nothing starts on it.", f"omview run --on NODE; or: omview undrain {name}"
            )
        refuse_job(self._jobs, actor.uid)
        spec = self._for_runner(spec, granted)
        token = secrets.token_bytes(16)
        batch_job = self._jobs.queued.get(entry) if spec.script else None  # it has the command as it was typed
        redirected, at_home = spec.redirections or Redirections(), runner == self._context.me
        meta = Meta(
            id=job,
            name=spec.name,
            command=batch_job.view().command
            if batch_job
            else shown_command(as_typed(spec.command) if spec.batch else spec.command),
            user=user.name,
            uid=user.uid,
            cwd=spec.cwd,
            started=time.time(),
            tty=spec.tty,
            ties=network,
            files=spec.files,
            wishes=wishes,
            batch=spec.batch,
            gid=account.gid if account else -1,
            checkpoints=spec.checkpoints,
            lasting=bool(entry),
            request=spec.queue,
            entry=entry,
            detached=spec.detach,
            restarts=spec.restart == ALWAYS,
            trapped=bool(spec.remains_since_ns),
            limits=spec.limits if account else (),
            clock=RunTime(spec.time, since=time.time()) if spec.time else None,
            output=spec.output.out[:LONGEST_PATH] if spec.output else redirected.given_output(1, at_home),
            errors=spec.output.err[:LONGEST_PATH] if spec.output else redirected.given_output(2, at_home),
            appends_to_output=not spec.output or spec.output.append,
            input=InputMark(closed=spec.detach and not spec.tty) if spec.checkpoints and 0 not in spec.tty else None,
        )
        meta = self._jobs.components.leases.with_lease(meta, runner)
        share = self._context.cpu.of(actor.uid)
        try:
            with share.timed(LIFE_COST) if share else contextlib.nullcontext():
                self._jobs.homes_store.save(meta)
                keep_cgroups(self._jobs, job, account)
                home = self._jobs.new_home(meta, runner, token)
        except OSError as error:
            self._jobs.homes_store.forget(job)
            text = f"The job cannot be recorded in {self._context.paths.state}: {error.strerror}."
            raise PodError(text, file_server.hint("Is the disk full, or not writable?"), code=HOME_DISK) from error
        if spec.rows and spec.cols and spec.tty:
            home.terminal.window = (spec.rows, spec.cols)
        if spec.detach:
            home.terminal.type(0, b"", eof=not spec.tty)
        await self._begin(home, spec, granted, token, account, actor)
        return home

    def _for_runner(self, spec: RunSpec, granted: Granted) -> RunSpec:
        """Fill in the job's id and the names of its files."""
        cluster, whole = self._context.cluster, granted.entry or granted.job
        name = cluster.name(granted.node)
        env = job_variables.with_id(spec.env, whole, is_task=spec.batch or whole != granted.job)
        if files := spec.output:
            task = job_variables.value_of(env, job_variables.TASK) or 0
            values = {"j": whole, "a": task, "N": name, "r": 0, **dict(granted.values)}
            files = replace(files, out=filled(files.out, values), err=filled(files.err, values))
        return replace(spec, env=env, output=files, after=())

    async def _begin(
        self, home: HomeJob, spec: RunSpec, granted: Granted, token: bytes, account: Account | None, actor: Actor
    ) -> None:
        """Start the job on its runner.  It is forgotten only if it certainly did not start."""
        runner = granted.node
        try:
            if home.meta.entry:
                await self._make_lasting(home)
            await self._networks.open(home)
            if runner == self._context.me:
                await self._start_here(home.id, spec, runner, token, account)
            else:
                places = await asyncio.to_thread(scratch.places)
                door = await self._jobs.components.home_files.serve_start(home.id, runner, spec)
                if door is None and spec.redirections:
                    spec = replace(spec, redirections=spec.redirections.with_appends_forwarded())
                launch = Launch(
                    job=home.id,
                    token=token,
                    spec=spec,
                    actor=actor,
                    about=pack(home.about(to=runner)),
                    places=places,
                    home=door,
                    boot=granted.boot,
                )
                await self._launch_at(home, runner, launch)
        except PeerUnreachable as error:
            # The job may be running.  Its runner is asked later, and confirms or denies it.
            home.launching = False
            hint = "If it did start, it shows up in: omview jobs"
            raise PeerUnreachable(f"{error.text.rstrip('.')}: the job may or may not have started.", hint) from error
        except Exception as error:
            if isinstance(error, OmError):
                error.node = self._context.cluster.name(runner)
            self._networks.ended(home)
            home.close()
            self._jobs.homes.pop(home.id, None)
            self._jobs.homes_store.forget(home.id)
            raise
        home.launched()
        if home.meta.clock and home.end is None:  # a slow start is not the job's time
            home.write_down(replace(home.meta, clock=RunTime(home.meta.clock.limit, since=time.time())))
        self._context.audit.started(actor, home.id, home.meta.name, runner)
        if not home.meta.task_of:
            self._context.cluster.event("started", home.meta.name, f"on {self._context.cluster.name(runner)}")
        self._context.changed()

    async def _make_lasting(self, home: HomeJob) -> None:
        """Sync a queued job to disk, or it could be started twice after a power failure."""
        with contextlib.suppress(OSError):
            await asyncio.to_thread(sync_path, self._jobs.homes_store.root)
            if await until(self._context, lambda: home.durable, LAUNCH_S):
                return
        raise PodError(
            f"The job cannot be recorded in {self._context.paths.state}.", file_server.hint(), code=HOME_DISK
        )

    def _is_used(self, address: str) -> bool:
        homes = self._jobs.homes.values()
        return address in self._promised or any(
            job.meta.ties.address == address and not job.ended.is_set() for job in homes
        )

    @contextlib.contextmanager
    def _promise(self, address: str) -> Iterator[None]:
        self._promised.add(address)
        try:
            yield
        finally:
            self._promised.remove(address)

    @contextlib.asynccontextmanager
    async def _with_address(self, network: NetworkOptions) -> AsyncIterator[NetworkOptions]:
        """Give a job the address that it needs, and keep that from others; raises `UsageError` or `Refused`."""
        if network.address:
            if self._is_used(network.address):
                raise UsageError(f"Another job has the address {network.address}.", "Choose another one.")
            with self._promise(network.address):
                yield network
            return
        if network.net != "own":
            yield network
            return
        if not self._context.config.job_addresses:
            hint = 'omview run --net own=ADDRESS; or job_addresses = ["192.168.1.200-192.168.1.220"] in config.toml'
            raise UsageError("No addresses are set aside for jobs.", hint)
        for address in candidates(self._context.config.job_addresses):
            if self._is_used(address):
                continue
            with self._promise(address):  # before the probe, during which other jobs start
                if not await self._jobs.addresses.taken(address):
                    yield replace(network, address=address)
                    return
        raise Refused("All addresses set aside for jobs are taken.", "Widen job_addresses in config.toml.")

    def name(self, spec: RunSpec, uid: int) -> str:
        """Return the name for a user's new job or list; raises `UsageError`."""
        if not spec.name:
            return self._jobs.free_name(spec.command[0], uid)
        wanted = checked_name(spec.name)
        if self._jobs.is_taken(wanted, uid):
            raise UsageError(f"A job called {wanted} runs already.", "Choose another --name.")
        return wanted

    async def _start_here(self, job: JobId, spec: RunSpec, home: NodeId, token: bytes, account: Account | None) -> int:
        copy = self._jobs.copies[job] = self._jobs.copies.get(job) or LocalCopy(self._jobs, job)
        copy.beginning = True
        try:
            if spec.own_tmp and home == self._context.me:
                self._jobs.records.write_files(job, PodFiles(apart=("/tmp",)))
            spec = self._reservations.admit(job, home, spec)
            pid = await copy.start(spec, home, token, account, self._jobs.first_number)
        except (OmError, OSError) as error:
            self._jobs.events.dropped(copy.id)
            if isinstance(error, OSError):
                raise PodError(f"The job cannot be started: {error.strerror}") from error
            raise
        self._jobs.events.runs(job)
        return pid

    async def _launch_at(self, home: HomeJob, runner: NodeId, launch: Launch) -> None:
        """Start a job on another node.  Raises `PeerUnreachable` if it may have started, another `OmError` if not."""
        size = len(pack(launch.spec))
        if size > MAX_LAUNCH_BYTES:
            name = self._context.cluster.name(runner)
            raise Refused(
                f"Arguments and environment have {size >> 10} KiB; {MAX_LAUNCH_BYTES >> 10} KiB can go to {name}.",
                "Start it here without --on, then move it: omview migrate",
            )
        asked = self._context.now()
        try:
            await self._context.ask(runner, launch, Launched, LAUNCH_S)
        except OmError as error:
            if _proves_no_start(error):
                raise
            left_s = min(REPORT_S, asked + LAUNCH_S - self._context.now())
            if not await until(self._context, lambda: _has_run(home), left_s):
                raise PeerUnreachable(error.text) from error

    async def _launch(self, sender: NodeId, launch: Launch) -> Launched:
        """Start a job here at the request of its home.  Raises `OmError`."""
        name = self._context.info.name
        if not valid_job_id(launch.job):
            raise UsageError("That is not the id of a job.")
        if launch.job in self._jobs.copies:  # after any other error, its home would forget the job
            raise PeerUnreachable(f"The first answer of {name} was lost.")
        if launch.spec.queue and launch.job not in self._jobs.admission.grants:
            raise Refused(f"Its reservation on {name} has expired.", "Try again.", code=NOT_RESERVED)
        if launch.boot not in (b"", self._jobs.incarnation):
            raise Refused(f"{name} has just been rebooted.", "Try again.", code=NOT_RESERVED)
        with self._starting():
            return await self._take_in(sender, launch)

    async def _take_in(self, sender: NodeId, launch: Launch) -> Launched:
        name = self._context.info.name
        if sender != self._context.me:
            refuse_guest(self._jobs, launch.job, launch.actor.name if launch.actor else "")
        if path := _start_in_memory(launch):
            text = f"{name} cannot see {clean(path, 300)}, which is in the memory of the job's home."
            raise Refused(text, "Put it on a disk, or start the job at home and then: omview migrate")
        async with contextlib.AsyncExitStack() as undo:
            self._jobs.new_copy(launch.job, undo)
            account = account_for(self._jobs, sender, launch.actor)
            if launch.home or launch.spec.files == "home":
                self._expect_mount(launch.home)
            # On a system engine the shim checks this as the user, so that hidden directories are not revealed.
            if not self._jobs.permissions.system and await asyncio.to_thread(_lacks_directory, launch):
                directory = clean(launch.spec.cwd, 300)
                how = "leave --files out" if launch.spec.files == "check" else "give --files home"
                hint = f"To work on the files of its home, {how}."
                raise UsageError(f"{name} has no directory {directory}.", hint, missing=directory)
            about = checked_about(unpack(launch.about, About)) if launch.about else About()
            try:
                self._jobs.records.write_about(launch.job, replace(about, noted=time.time()))
                self._jobs.records.write_files(launch.job, PodFiles(home=launch.home, apart=_apart(launch)))
            except OSError as error:
                raise PodError(f"The job cannot be recorded on {name}: {error.strerror}.") from error
            undo.pop_all()
        pid = await self._start_here(launch.job, launch.spec, sender, launch.token, account)
        return Launched(pid)

    def _expect_mount(self, door: HomeDoor | None) -> None:
        """Prepare for a guest that starts on its home's files; raises `OmError`."""
        name = self._context.info.name
        if door is None:
            raise Refused(f"Home's files were not offered to {name}.", "Start the job again.")
        check_door(door)
        for check in mount_checks(self._jobs.criu if door.table.is_at_home("/usr") else None):
            text = f"A job on its home's files cannot start on {name}. {check.text}."
            raise Refused(text, check.hint, code=check.error_code)
        self._jobs.components.reverse_connections.listen()


def _start_in_memory(launch: Launch) -> str:
    """Return the job's directory or program if that is in its home's /dev/shm.  No trap can send a start home."""
    spec = launch.spec
    paths = (os.path.normpath(os.path.join(spec.cwd, name)) for name in (".", *spec.command[:1]))
    path = next((path for path in paths if is_within(path, IN_MEMORY)), "")
    return path if path and spec.files != "check" and IN_MEMORY in scratch.apart(launch.places) else ""


def _lacks_directory(launch: Launch) -> bool:
    """Return whether the job would work in a directory of this node that does not exist.  Blocks."""
    cwd, door = launch.spec.cwd, launch.home
    if door and (door.table.is_at_home(cwd) or door.table.is_at_home(os.path.realpath(cwd))):
        return False
    return not _is_directory(cwd)


def _proves_no_start(error: OmError) -> bool:
    """Return whether this answer to `Launch` means that the job has not started.

    A repeated request can reach the runner's next engine, which may refuse it without a look at its jobs, or after a
    reboot has removed all trace of this one.
    """
    if isinstance(error, PeerUnreachable | RemoteProtocolError) or error.code == BUG:
        return False
    return not (error.repeated and (isinstance(error, NotTrusted) or error.code == NOT_RESERVED))


def _has_run(home: HomeJob) -> bool:
    return home.streams.started or bool(home.end and home.end.totals)


def _is_directory(path: str) -> bool:
    refresh([path])
    return os.path.isdir(path)


def _apart(launch: Launch) -> tuple[str, ...]:
    """Return the job's private scratch directories.  With `--files check`, it has the node's in which it works."""
    places = scratch.private(scratch.apart(launch.places), launch.home.table if launch.home else None)
    if launch.spec.files == "check":
        return tuple(place for place in places if place != scratch.place_below(launch.spec.cwd))
    return places


def shown_command(command: tuple[str, ...], room: int = COMMAND_CHARS) -> tuple[str, ...]:
    """Return a command line for display, sanitized and truncated."""
    words = []
    for word in command:
        if room <= 0:
            words.append("…")
            break
        words.append(clean(word, room))
        room -= len(words[-1]) + 1
    return tuple(words)
