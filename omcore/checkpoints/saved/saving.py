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

from omcore.capture import saved_streams
from omcore.capture.criu_images import read_relay
from omcore.capture.nfs import image as network_paths
from omcore.capture.temp_files.home_search import LIVE, PLACES, RUN
from omcore.checkpoints.recovery.files import image_files, open_files
from omcore.checkpoints.recovery.files.saved_files import some
from omcore.checkpoints.recovery.files.spares import SYSTEM
from omcore.checkpoints.recovery.owners import IN_MEMORY
from omcore.checkpoints.recovery.protected import Protected
from omcore.checkpoints.recovery.saving import disk_s, lasting_needs
from omcore.checkpoints.saved import file_format, libraries, parts, tmp_files, workspace
from omcore.checkpoints.saved.file_format import Label, SavedPart, images_of
from omcore.checkpoints.saved.gathering import SETTLE_S, Gathering
from omcore.checkpoints.saved.marks import logs_of, mark_of, prune_logs, remove_earlier, resumed
from omcore.checkpoints.saved.order import Order
from omcore.checkpoints.saved.restoring import FileRestorer
from omcore.common.paths import host_tag, is_tmpfs
from omcore.common.text import clean, mib
from omcore.errors import IN_A_MOMENT, TRANSIENT, CheckpointFailed, NotMovable, OmError, Refused
from omcore.files import scratch
from omcore.handoff import inputs
from omcore.handoff.records import End, Epoch, How
from omcore.jobs.home.exit_messages import end_of_saved, end_of_suspended
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.jobs.runner.rehearsal import check_restores, rehearse
from omcore.jobs.runner.source import holds_what_others_wait_for
from omcore.jobs.waiting import until
from omcore.keys import vault
from omcore.keys.private_files import sync_path
from omcore.moves.driver.migrate import Migrator
from omcore.moves.driver.preflight import Preflight
from omcore.moves.driver.retry import with_looks, with_retries
from omcore.pods.control.pod import Pod
from omcore.preflight.findings import read_sockets
from omcore.preflight.needs import Needs, copied_databases, copied_shared_files
from omcore.preflight.obstacles import TO_ACCEPT, first_obstacle
from omcore.preflight.preflight import fate_of_connections
from omcore.protocol.codec import pack, unpack
from omcore.protocol.frames import STREAMS
from omcore.protocol.messages import Examine, Examined
from omcore.shim.protocol import Scratch
from omcore.types import PACE, SAVED_STATUS, JobId, SavedView, replace

_ADD_YES = "To accept that, add: --yes"


class SavedPiece(NamedTuple):
    """A job or one of its parts that is about to be saved, with its pod and its preflight result."""

    home: HomeJob
    copy: LocalCopy
    pod: Pod
    examined: Examined
    apart: tuple[str, ...]

    @property
    def private(self) -> tuple[str, ...]:
        """The scratch directories that this job or part does not share with the node."""
        return LIVE if self.pod.is_worker else self.apart


class FileSaver:
    """Saves the jobs whose home is here."""

    def __init__(self, jobs: Jobs, preflight: Preflight, migrator: Migrator, restorer: FileRestorer) -> None:
        self._jobs = jobs
        self._restorer = restorer
        self._context = jobs.context
        self._preflight = preflight
        self._migrator = migrator

    async def save(self, order: Order) -> SavedView:
        """Save a job to a file; on `OmError` the job keeps running, and an existing file is unchanged."""
        home = order.home
        with workspace.failing_as(order.failure, order.path):
            await asyncio.to_thread(_check_target, order.path, home.id)
            try:
                async with (gathering := Gathering(self._jobs, self._migrator, order)).at_home():
                    if isinstance(home.checkpoints, Protected) and home.checkpoints.taking:
                        await asyncio.wait({home.checkpoints.taking})
                    view = await with_retries(lambda _: self._attempt(order, gathering), PACE)
            except CheckpointFailed as error:
                self._jobs.criu_logs.note(home.id, self._context.me, error)
                raise CheckpointFailed(
                    f"{order.failure}: {error.text.rstrip('.')}.",
                    error.hint.replace(TO_ACCEPT, _ADD_YES),
                    code=error.code,
                ) from error
        self._context.audit.note("saved", job=home.id, bytes=view.size_bytes)
        return view

    async def _examine(self, order: Order, home: HomeJob) -> SavedPiece:
        question = Examine(home.id, order.tcp)
        examined = await with_looks(lambda: self._preflight.examine(question, self._context.me))
        needs = unpack(examined.needs, Needs)
        checks = (*examined.checks, *copied_databases(needs, PLACES), *copied_shared_files(needs, PLACES))
        checks = tuple(one for one in checks if one.code not in IN_MEMORY)
        if obstacle := first_obstacle(checks, unasked=order.unasked, accept=order.accept):
            can_close = obstacle.code == "tcp_established" and not obstacle.transient
            hint = "To close its connections, add: --tcp close" if can_close else obstacle.hint
            hint = hint.replace(TO_ACCEPT, _ADD_YES)
            raise NotMovable(f"{order.failure}: {obstacle.text}.", hint, code=obstacle.error_code)
        copy, pod = self._jobs.copies.get(home.id), self._jobs.running_pod(home.id)
        if not (copy and pod and copy.record and copy.record.resumed):
            raise NotMovable(f"{order.failure}: it does not run here any more.", "See: omview jobs --all")
        piece = SavedPiece(home, copy, pod, examined, self._jobs.records.files(home.id).apart)
        if path := await asyncio.to_thread(open_files.leased, pod.root_pid, (*piece.private, RUN)):
            text = f"{order.failure}: it has a lease on {clean(path, 200)}, and copying the file would break that."
            raise NotMovable(text, "Try again when it has given up the lease.")
        return piece

    async def _attempt(self, order: Order, gathering: Gathering) -> SavedView:
        pieces = [await self._examine(order, order.home)]  # first: its parts need not come if it cannot be saved
        homes = await gathering.parts()
        try:
            if homes:
                pieces = [await self._examine(order, one) for one in (order.home, *homes)]
            scratch_files = await self._check_room(order, pieces)
            # Not one of the engine's tasks: an engine that ends waits for it, or the job would stay frozen.
            task = asyncio.create_task(self._write(order, pieces, scratch_files))
            for piece in pieces:
                piece.copy.checkpoint = task
            return await asyncio.shield(task)
        except OmError as error:
            if any(self._jobs.running_pod(one.id) is None for one in homes):
                raise CheckpointFailed("one of its parts has just ended", IN_A_MOMENT, code=TRANSIENT) from error
            raise
        finally:
            if not pieces[0].copy.is_being_saved:
                self._connect_again(pieces)

    def _connect_again(self, pieces: list[SavedPiece]) -> None:
        """Reconnect the job's parts to their deputies, once they run again after a save."""
        for piece in pieces if pieces[1:] else ():
            piece.copy.checkpoint, piece.home.terminal.saving = None, False
            if self._jobs.running_pod(piece.home.id):
                self._jobs.events.runs(piece.home.id)

    async def _check_room(self, order: Order, pieces: list[SavedPiece]) -> Scratch:
        """Check that there is room for the save, and return which scratch files it includes."""
        (root, *others), since = (one.pod.root_pid for one in pieces), int(order.home.meta.started * 1e9)
        question = scratch.Question(root, pieces[0].apart, since, tuple(others))
        left_out, size = await asyncio.to_thread(tmp_files.choose, question)
        size += sum(one.examined.rss_bytes for one in pieces)
        size += await asyncio.to_thread(open_files.written_bytes, (root, *others))
        size += _library_bytes(pieces) if order.wish.libraries else 0
        directory = clean(str(order.path.parent), 300)
        if size > (free := (await asyncio.to_thread(shutil.disk_usage, order.path.parent)).free):
            text = f"{order.failure}: it needs {mib(size)}, and {directory} has {mib(free)} free."
            raise Refused(text, "Free some space there, then try again.")
        if 2 * size > self._jobs.room() and await asyncio.to_thread(is_tmpfs, order.path.parent):
            text = f"{order.failure}: {directory} is in memory, and too little of that is free."
            raise Refused(text, f"Name a file on a disk: omview save {order.home.meta.name} FILE")
        return Scratch(PLACES, since, tuple(left_out))

    async def _write(self, order: Order, pieces: list[SavedPiece], scratch_files: Scratch) -> SavedView:
        request, job = order.wish, pieces[0]
        async with contextlib.AsyncExitStack() as always, contextlib.AsyncExitStack() as frozen:
            images = await always.enter_async_context(workspace.images_in(order.path.parent, self._context.paths.state))
            fd, stack = always.enter_context(workspace.opened(images)), always.enter_context(contextlib.ExitStack())
            ours = tuple(map(str, (images, order.path, mark_of(order.path), logs_of(order.path))))
            along = replace(scratch_files, others=(*scratch_files.others, *ours))
            for number, piece in reversed(list(enumerate(pieces))):
                frozen.push_async_callback(piece.copy.let_go, piece.copy.machine.held.pod, "frozen")
                await self._dump(order, piece, images_of(images, number), Scratch(piece.apart) if number else along)
            files = await self._save_files(pieces, images, scratch_files.since, ours)
            if order.unasked:
                await asyncio.to_thread(_check_alone, files, images, len(pieces))
            label = await asyncio.to_thread(self._label, order, job.examined, files, fd)
            label = replace(label, parts=_describe_parts(pieces, files, images))
            read = files.read if request.libraries else ()
            opened = await asyncio.to_thread(libraries.open_all, job.pod.root_pid, read, files.job.since_ns, stack)
            _check_frozen(pieces)
            if (logs := request.undo_logs or _own_logs(order)) and not pieces[1:]:
                # After the refusals above, since a log cannot be rolled back.
                order.home.write_down(replace(order.home.meta, trapped=True))
                files = replace(files, undo_log=await job.pod.record((), files.job.most_bytes, logs))
                _check_frozen(pieces)
            if request.keep_running:
                await frozen.aclose()
                self._connect_again(pieces)
            elif request.trial:
                await self._try(pieces, images)
            else:
                await check_restores(self._jobs)
            await asyncio.to_thread(_finish_images, files, images, len(pieces))
            if not request.keep_running:
                await self._check_resume(order, label, images)
            label, whole = await asyncio.to_thread(file_format.write, label, images, opened)
            if order.suspension:
                await self._make_lasting(order.home)
            if not request.keep_running:
                _check_frozen(pieces)
            size = await asyncio.to_thread(_commit, whole, order.path, label)
            await asyncio.to_thread(prune_logs, order.path, keep_newest=request.keep_running)
            if not request.keep_running:
                frozen.pop_all()
                await self._end(order, pieces, label)
        return replace(file_format.view_of(label, size), note="" if request.keep_running else _lock_warning(files))

    async def _dump(self, order: Order, piece: SavedPiece, images: Path, along: Scratch) -> None:
        home, copy, pod, examined, _ = piece
        await asyncio.to_thread(images.mkdir, 0o700, exist_ok=True)
        home.terminal.saving = bool(home.meta.part_of)
        sockets = await asyncio.to_thread(read_sockets, pod.root_pid)
        tcp = "keep" if home.meta.ties.own_net else fate_of_connections(*sockets, order.tcp)
        await self._jobs.components.part_runner.clear(home.id)
        keeps_log = bool(order.suspension and home.meta.checkpoints)  # as in a move, so its checkpoints stay valid
        await pod.dump(images, disk_s(self._context, examined.rss_bytes), tcp, scratch=along, to_file=not keeps_log)
        await copy.second_look.check(pod.root_pid, order.unasked, order.accept)

    async def _save_files(
        self, pieces: list[SavedPiece], images: Path, since: int, ours: tuple[str, ...]
    ) -> open_files.Found:
        """Save the open files.  The job and all its parts must be frozen, so that the files are consistent."""
        (job, *others), most = pieces, self._context.config.checkpoint_files
        for number, part in enumerate(others, 1):
            await asyncio.to_thread(parts.check_files, part.pod.root_pid, part.private, images_of(images, number))
        private = {part.pod.root_pid: part.private for part in others}
        saving = open_files.Saving(
            pid=job.pod.root_pid,
            apart=job.apart,
            most_bytes=most,
            own_root=True,
            since_ns=since,
            unlimited=True,
            parts=private,
            with_tmp=True,
        )
        with workspace.opened(images) as fd:
            found = await asyncio.to_thread(open_files.save, saving, fd)
        await asyncio.to_thread(image_files.let_grow, images, (*found.saved, *found.inputs))  # for the trial
        return replace(found, logs=[log for log in found.logs if log.path not in ours])

    async def _try(self, pieces: list[SavedPiece], images: Path) -> None:
        """Test-restore and compare the job and its parts, if memory allows; the copies' scratch files use it too."""
        for number, piece in enumerate(pieces):
            own, generation = images_of(images, number), piece.copy.machine.held.pod.generation
            size = sum(size for _, size in await asyncio.to_thread(vault.sizes_of, own))
            room = 2 * max(size, piece.examined.rss_bytes)  # the node's figure may be from before the job grew
            await rehearse(piece.copy, self._jobs, Epoch(generation, 1 << 30), () if number else PLACES, own, room)

    async def _check_resume(self, order: Order, label: Label, images: Path) -> None:
        """Refuse to end a job whose resume would be refused."""
        try:
            await self._restorer.foresee(label, images, order.path)
        except Refused as refusal:
            text = f"{order.failure}, because it could not resume: {refusal.text}"
            raise NotMovable(text, "It keeps running. Try again when it no longer uses that.") from refusal

    def _label(self, order: Order, examined: Examined, files: open_files.Found, images: int) -> Label:
        home, relay = order.home, saved_streams.ENTRY.read(read_relay(images))
        if served := [one.number for one in relay.channels or () if one.kind != "broken"]:
            text = f"{order.failure}: its descriptor {served[0]} leads to the command that started it."
            raise NotMovable(text, "Let the job open that file itself.")
        written = {name: one.base + len(one.kept) for name, one in relay.streams.items()}
        out, err, tty = (written.get(name, 0) for name in STREAMS)
        received = files.input_bytes
        opened = {file.path for file in files.saved if file.use in ("appends", "writes")}
        return Label(
            key=secrets.token_bytes(32),
            job=home.id,
            node=self._context.info.name,
            host=host_tag(),
            saved_at=time.time(),
            kept_running=order.wish.keep_running,
            about=pack(home.about(received)),
            ties=pack(home.meta.ties),
            needs=_needs(examined, files),
            volumes=files.volumes,
            apart=files.job.apart,
            places=scratch.places(),
            input_bytes=received,
            input_ended=relay.eof_at == received,
            output_bytes=(out, err, tty),
            output=home.meta.output if home.meta.output in opened else "",
            errors=home.meta.errors if home.meta.errors in opened else "",
        )

    async def _make_lasting(self, home: HomeJob) -> None:
        """Sync a suspended job's metadata and output logs against a power failure; its image lacks that output."""
        home.write_down(replace(home.meta, lasting=True))
        await asyncio.to_thread(home.terminal.sync, dict.fromkeys(home.terminal.logs, 0))
        await asyncio.to_thread(sync_path, self._jobs.homes_store.root)

    async def _end(self, order: Order, pieces: list[SavedPiece], label: Label) -> None:
        """End a saved job, killing its frozen copy once that is journaled.  If suspended, it prints the rest later."""
        reason = order.suspension
        end = end_of_suspended(reason) if reason else end_of_saved(order.wish.path, label.output_bytes)
        for piece in pieces:
            own = End(How.EXITED, SAVED_STATUS) if piece.home.meta.part_of else end
            piece.copy.feed(inputs.JobExited(piece.copy.machine.held.pod, own))
        await until(self._context, lambda: all(piece.home.end is not None for piece in pieces), SETTLE_S)
        await asyncio.sleep(0)  # let the home's message reach the copy
        for piece in pieces:
            await piece.copy.pods.buried()
        for part in pieces[1:]:
            part.home.terminal.abandon()


def _own_logs(order: Order) -> str:
    """Return where a job that keeps running is to record its changes.  The log of one with checkpoints is theirs."""
    return str(logs_of(order.path)) if order.wish.keep_running and not order.home.meta.checkpoints else ""


def _library_bytes(pieces: list[SavedPiece]) -> int:
    files = {file.path: file for piece in pieces for file in unpack(piece.examined.needs, Needs).files}
    return sum(
        max(file.size, 0)
        for path, file in files.items()
        if file.build_id or path.startswith(SYSTEM) or file.mode & 0o111 or ".so" in Path(path).suffixes
    )


def _lock_warning(files: open_files.Found) -> str:
    names = some(list(dict.fromkeys(lock.path for lock in files.locks)))
    return f"Its locks are released until it resumes, so other programs can take them: {names}." if names else ""


def _needs(examined: Examined, files: open_files.Found) -> bytes:
    return pack(lasting_needs(scratch.elsewhere(unpack(examined.needs, Needs), (*PLACES, RUN)), files))


def _describe_parts(pieces: list[SavedPiece], files: open_files.Found, images: Path) -> tuple[SavedPart, ...]:
    numbers = {piece.home.id: number for number, piece in enumerate(pieces)}
    return tuple(
        parts.describe(home, numbers[home.meta.part_of], _needs(seen, files), apart, images_of(images, number))
        for number, (home, _, _, seen, apart) in enumerate(pieces[1:], 1)
    )


def _check_frozen(pieces: list[SavedPiece]) -> None:
    if any(piece.pod.phase != "frozen" for piece in pieces):
        raise CheckpointFailed("it did not stay frozen", "Try again.")


def _check_alone(files: open_files.Found, images: Path, count: int) -> None:
    """Refuse to suspend a job whose locks other programs could take, or whose files they could change."""
    if any(holds_what_others_wait_for(images_of(images, number)) for number in range(count)):
        raise CheckpointFailed("it holds a file lock, or has bytes in a named pipe")
    written = (one.path for one in files.saved if one.use == "writes")
    for path in open_files.writers(written, beside=(files.job.pid, *files.job.parts)):
        raise CheckpointFailed(f"another program writes to {clean(path, 200)} too")


def _check_target(path: Path, job: JobId) -> None:
    os.stat(path.parent)
    if path.exists() and not (path.is_file() and (not path.stat().st_size or file_format.is_saved_job(path))):
        raise Refused(f"{clean(str(path), 300)} exists, and is not a saved job.", "Name another file.")
    if path.exists() and path.stat().st_size:
        with contextlib.closing(file_format.SavedFile(path)) as old:
            if old.label.job != job and not resumed(old):
                text = f"{clean(str(path), 300)} holds another job, which was never resumed."
                raise Refused(text, "Name another file, or delete that one.")


def _finish_images(files: open_files.Found, images: Path, count: int) -> None:
    for number in range(count):
        with workspace.opened(images_of(images, number)) as fd:
            if not number:
                open_files.finish(files, fd)
            network_paths.forget_inodes(fd)


def _commit(whole: Path, path: Path, label: Label) -> int:
    size = whole.stat().st_size
    _check_target(path, label.job)  # another save may have taken the name meanwhile
    whole.replace(path)
    with contextlib.suppress(OSError):  # a stale mark is harmless, because it holds the key of the old save
        if mark_of(path).exists():
            remove_earlier(path, label.key)
    sync_path(path.parent)
    return size


def check_own_engine(jobs: Jobs) -> None:
    """Raise `Refused` in an engine for all users: it would read and write the user's files as root."""
    if jobs.permissions.system:
        text = "The engine for all users cannot save, suspend or resume jobs."
        raise Refused(text, "Run the job under an engine of your own: omview serve --daemon")
