"""Saves a job in a file, at its home."""

from __future__ import annotations

import asyncio
import contextlib
import os
import secrets
import shutil
import time
from pathlib import Path
from typing import NamedTuple

from omcore.checkpoint.findings import read_sockets
from omcore.checkpoint.needs import Needs, copied_databases
from omcore.checkpoint.obstacles import first_obstacle
from omcore.checkpoint.preflight import fate_of_connections
from omcore.errors import CheckpointFailed, MigrationError, NotMovable, Refused
from omcore.files import scratch
from omcore.handoff import inputs
from omcore.handoff.records import End, Epoch, How
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.home.lost_runner import until
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.jobs.runner.rehearsal import rehearse
from omcore.migration.migrate import Migrator
from omcore.migration.preflight import Preflight
from omcore.migration.retry import with_looks, with_retries
from omcore.paths import host_tag, is_tmpfs
from omcore.pod.pod import Pod, Scratch
from omcore.protocol.codec import pack, unpack
from omcore.protocol.frames import STREAMS
from omcore.protocol.messages import Examine, Examined
from omcore.protocol.requests import Save
from omcore.recovery import open_files
from omcore.recovery.owners import IN_MEMORY
from omcore.recovery.protected import Protected
from omcore.recovery.saving import disk_s, lasting_needs
from omcore.saved import file_format, libraries, tmp_files, workspace
from omcore.saved.file_format import Label
from omcore.saved.marks import mark_of
from omcore.shim.caches import image as network_paths
from omcore.shim.images import read_relay
from omcore.shim.scratch.files import PLACES, RUN
from omcore.text import clean, mib
from omcore.trust.private_files import sync_path
from omcore.types import PACE, SAVED_STATUS, SavedView, replace

SETTLE_S = 10.0


class Order(NamedTuple):
    """One save."""

    home: HomeJob
    wish: Save
    suspension: str = ""  # the text of the job's end, if it is to be suspended
    unasked: bool = False

    @property
    def path(self) -> Path:
        return Path(self.wish.path)

    @property
    def tcp(self) -> str:
        """A job that keeps running keeps its connections; only a resumed copy finds them closed."""
        return "close" if self.wish.keep_running else self.wish.tcp or self.home.meta.ties.tcp

    @property
    def failure(self) -> str:
        return f"{self.home.meta.name} was not {'suspended' if self.suspension else 'saved'}"


class FileSaver:
    """Saves the jobs whose home is here."""

    def __init__(self, jobs: Jobs, examining: Preflight, moving: Migrator) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._examining = examining
        self._moving = moving

    async def save(self, order: Order) -> SavedView:
        """Raises `OmError`; the job then runs on, and an older file is as it was."""
        home = order.home
        with workspace.failing_as(order.failure, order.path):
            await asyncio.to_thread(_check_target, order.path)
            await self._bring_home(order)
            home.saving = True
            try:
                if isinstance(home.checkpoints, Protected) and home.checkpoints.taking:
                    await asyncio.wait({home.checkpoints.taking})
                label, size = await with_retries(lambda _: self._attempt(order), "check", PACE)
            except CheckpointFailed as error:
                self._jobs.criu_logs.note(home.id, self._context.me, error)
                raise CheckpointFailed(f"{order.failure}: {error.text.rstrip('.')}.", error.hint) from error
            finally:
                home.saving = False
        self._context.audit.note("saved", job=home.id, bytes=size)
        return file_format.view_of(label, size)

    def _check(self, order: Order) -> None:
        home, name = order.home, order.home.meta.name
        if home.suspended:
            raise Refused(f"{name} is suspended.", f"omview resume {name}")
        if home.end is not None:
            raise NotMovable(f"{name} has ended.", "See: omview jobs --all")
        if home.meta.part_of:
            raise Refused(f"{order.failure}: it is only a part of a job.", "Name the whole job.")
        if self._jobs.parts_of(home.id):
            text = f"{order.failure}: some of its processes have left it, and a file holds only a whole job."
            raise Refused(text, f"Try again when those have ended. To keep the rest: omview job {name} together on")
        if home.meta.ties.net not in ("host", "none"):
            text = f"{order.failure}: its network (--net {home.meta.ties.net}) cannot be stored."
            raise Refused(text, "Start it with --net host or --net none.")
        if home.moving or home.launching:
            raise Refused(f"{order.failure}: it is moving, or being saved.", "Try again when that has ended.")

    async def _bring_home(self, order: Order) -> None:
        home = order.home
        await until(self._context, lambda: not (home.moving or home.launching), SETTLE_S)
        self._check(order)
        if home.owner != self._context.me:
            try:
                await self._moving.migrate(home.id, "home", tcp="" if order.wish.keep_running else order.wish.tcp)
            except MigrationError as error:
                raise Refused(f"{order.failure}, because it must come home first. {error.text}", error.hint) from error
            await until(self._context, lambda: not home.moving, SETTLE_S)
            self._check(order)

    def _running(self, order: Order) -> tuple[LocalCopy, Pod]:
        held, pod = self._jobs.held.get(order.home.id), self._jobs.running_pod(order.home.id)
        if not (held and pod and held.record and held.record.resumed):
            raise NotMovable(f"{order.failure}: it does not run here any more.", "See: omview jobs --all")
        return held, pod

    async def _examine(self, order: Order) -> Examined:
        question = Examine(order.home.id, order.tcp)
        examined = await with_looks(lambda: self._examining.examine(question, self._context.me))
        checks = (*examined.checks, *copied_databases(unpack(examined.needs, Needs), PLACES, False))
        if obstacle := first_obstacle((one for one in checks if one.code not in IN_MEMORY), unasked=order.unasked):
            hint = "To close its connections, add: --tcp close" if "--tcp close" in obstacle.hint else obstacle.hint
            raise NotMovable(f"{order.failure}: {obstacle.text}.", hint)
        if examined.rss_bytes > (free := (await asyncio.to_thread(shutil.disk_usage, order.path.parent)).free):
            text = f"it needs {mib(examined.rss_bytes)}, and {clean(str(order.path.parent), 300)} has {mib(free)} free"
            raise Refused(f"{order.failure}: {text}.", "Free some space there, then try again.")
        if 2 * examined.rss_bytes > self._jobs.room() and await asyncio.to_thread(is_tmpfs, order.path.parent):
            text = (
                f"{order.failure}: {clean(str(order.path.parent), 300)} is in memory, and too little of that is free."
            )
            raise Refused(text, f"Name a file on a disk: omview save {order.home.meta.name} FILE")
        return examined

    async def _attempt(self, order: Order) -> tuple[Label, int]:
        examined = await self._examine(order)
        held, pod = self._running(order)
        # Not one of the engine's tasks: an engine that ends waits for it, or the job would stay frozen.
        task = asyncio.create_task(self._write(order, held, pod, examined))
        held.checkpoint = task
        return await asyncio.shield(task)

    async def _write(self, order: Order, held: LocalCopy, pod: Pod, examined: Examined) -> tuple[Label, int]:
        wish, epoch = order.wish, held.machine.held.pod
        async with contextlib.AsyncExitStack() as always, contextlib.AsyncExitStack() as frozen:
            images = await always.enter_async_context(workspace.images_in(order.path.parent, self._context.paths.state))
            fd, stack = always.enter_context(workspace.opened(images)), always.enter_context(contextlib.ExitStack())
            frozen.push_async_callback(held.let_go, epoch, "frozen")
            files = await self._dump(order, held, pod, images, examined.rss_bytes)
            label = await asyncio.to_thread(self._label, order, examined, files, fd)
            read = files.read if wish.libraries else ()
            opened = await asyncio.to_thread(libraries.open_all, pod.root_pid, read, files.job.since_ns, stack)
            _check_frozen(pod)
            if wish.keep_running:
                await frozen.aclose()
            elif wish.trial:
                room = 2 * examined.rss_bytes  # the node's figure may be from before the job grew
                await rehearse(held, self._jobs, Epoch(epoch.generation, 1 << 30), PLACES, images, room)
            await asyncio.to_thread(_finish_images, files, fd)
            label, whole = await asyncio.to_thread(file_format.write, label, images, opened)
            if order.suspension:
                await self._make_lasting(order.home)
            if not wish.keep_running:
                _check_frozen(pod)
            size = await asyncio.to_thread(_commit, whole, order.path)
            if not wish.keep_running:
                frozen.pop_all()
                await self._end(order, held, label)
        return label, size

    async def _dump(self, order: Order, held: LocalCopy, pod: Pod, images: Path, size: int) -> open_files.Found:
        meta, apart = order.home.meta, self._jobs.records.files(held.id).apart
        since = int(meta.started * 1e9)
        others = await asyncio.to_thread(tmp_files.left_out, scratch.Question(pod.root_pid, apart, since))
        ours = tuple(map(str, (images, order.path, mark_of(order.path))))
        sockets = await asyncio.to_thread(read_sockets, pod.root_pid)
        tcp = "keep" if meta.ties.own_net else fate_of_connections(*sockets, order.tcp)
        await pod.dump(images, disk_s(self._context, size), tcp, scratch=Scratch(PLACES, since, (*others, *ours)))
        await held.second_look.check(pod.root_pid)
        saving = open_files.Saving(pod.root_pid, apart, self._context.config.checkpoint_files, True, since, True)
        with workspace.opened(images) as fd:
            found = await asyncio.to_thread(open_files.save, saving, fd)
        return replace(found, logs=[log for log in found.logs if log.path not in ours])

    def _label(self, order: Order, examined: Examined, files: open_files.Found, images: int) -> Label:
        home, relay = order.home, read_relay(images)["relay"]
        if served := [number for number, kind, *_ in relay.get("channels", ()) if kind != "broken"]:
            text = f"{order.failure}: its descriptor {served[0]} leads to the command that started it."
            raise NotMovable(text, "Let the job open that file itself.")
        written = {name: base + len(kept) for name, (base, kept, _) in relay["streams"].items()}
        out, err, tty = (written.get(name, 0) for name in STREAMS)
        received = relay["taken"] + len(relay["queue"])
        return Label(
            key=secrets.token_bytes(32),
            job=home.id,
            node=self._context.info.name,
            host=host_tag(),
            saved_at=time.time(),
            kept_running=order.wish.keep_running,
            about=pack(home.about()),
            ties=pack(home.meta.ties),
            needs=pack(lasting_needs(scratch.elsewhere(unpack(examined.needs, Needs), (*PLACES, RUN)), files)),
            volumes=files.volumes,
            apart=files.job.apart,
            places=scratch.places(),
            input_bytes=received,
            input_ended=relay["eof_at"] == received,
            output_bytes=(out, err, tty),
        )

    async def _make_lasting(self, home: HomeJob) -> None:
        """Bring to the disk what a suspended job needs after a power failure.  Its image lacks acknowledged output."""
        home.write_down(replace(home.meta, lasting=True))
        await asyncio.to_thread(home.terminal.sync, dict.fromkeys(home.terminal.logs, 0))
        await asyncio.to_thread(sync_path, self._jobs.homes_store.root)

    async def _end(self, order: Order, held: LocalCopy, label: Label) -> None:
        """The frozen copy is killed once the journal has its end.  A suspended job prints the rest when it resumes."""
        text = order.suspension or f"saved in {clean(order.wish.path, 150)}"
        end = End(How.EXITED, SAVED_STATUS, () if order.suspension else label.output_bytes, text)
        held.feed(inputs.JobExited(held.machine.held.pod, end))
        await until(self._context, lambda: order.home.end is not None, SETTLE_S)
        await asyncio.sleep(0)  # for home's word to the copy
        await held.buried()


def _check_frozen(pod: Pod) -> None:
    if pod.phase != "frozen":
        raise CheckpointFailed("it did not stay frozen", "Try again.")


def _check_target(path: Path) -> None:
    os.stat(path.parent)
    if path.exists() and not (path.is_file() and (not path.stat().st_size or file_format.is_saved_job(path))):
        raise Refused(f"{clean(str(path), 300)} exists, and is not a saved job.", "Name another file.")


def _finish_images(files: open_files.Found, images: int) -> None:
    open_files.finish(files, images)
    network_paths.forget_inodes(images)


def _commit(whole: Path, path: Path) -> int:
    size = whole.stat().st_size
    whole.replace(path)
    with contextlib.suppress(OSError):  # it names the save that it is about
        mark_of(path).unlink()
    sync_path(path.parent)
    return size


def check_own_engine(jobs: Jobs) -> None:
    """Raise `Refused` in an engine for all users: it would read and write the user's files as root."""
    if jobs.permissions.system:
        text = "The engine of all users cannot save, suspend or resume jobs."
        raise Refused(text, "Run the job under an engine of your own: omview serve --daemon")
