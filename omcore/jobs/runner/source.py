"""The source's side of a move: freezes, dumps and sends the job, and resumes it after a rollback.

Pages are sent while CRIU still writes them.  The job's state machine requests these actions; `local_copy.py` has the
rest of what this node does for the job.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import Callable
from pathlib import Path

from omcore.common import faults
from omcore.errors import IN_A_MOMENT, TRANSIENT, CheckpointFailed, OmError, TransportError
from omcore.files.home_mount import file_server
from omcore.files.service.control import FileServer
from omcore.handoff import inputs, outputs
from omcore.handoff.records import CopyState, Epoch
from omcore.jobs.context import JobContext
from omcore.jobs.move_terms import MoveTerms, terms_of
from omcore.jobs.runner.ahead import CopyAhead
from omcore.jobs.runner.frozen_check import Frozen, losses_of, lost_numbers
from omcore.jobs.runner.held_part import HeldPart
from omcore.jobs.runner.interfaces import JobCopy
from omcore.jobs.runner.lock_gap import check_databases, check_transactions, deposit, has_served_file
from omcore.jobs.runner.move_steps import failure_of
from omcore.jobs.runner.rehearsal import rehearse
from omcore.pods.control.pod import DumpReport, Pod
from omcore.preflight.findings import read_sockets
from omcore.preflight.meetings import checks_on_leaving
from omcore.preflight.preflight import fate_of_connections
from omcore.protocol.messages import Progressed
from omcore.shim.protocol import Scratch
from omcore.transfer.stream import ImageSender
from omcore.types import PlaceTable, Step, replace

log = logging.getLogger(__name__)

DUMP_S = 120.0
CONNECT_S = 20.0
TURN_S = 1.0
LOCK_AGAIN_S = 0.25
_REASON_S = 1.0


class Source:
    """The source's side of one job's moves."""

    def __init__(self, copy: JobCopy, jobs: JobContext) -> None:
        self._copy = copy
        self._jobs = jobs
        self._context = jobs.context
        self.dumping: asyncio.Task[None] | None = None
        self._slots = self._jobs.freeze_slots[""]
        self._sender: ImageSender | None = None
        self._sender_ready: asyncio.Task[None] | None = None
        self._serving: asyncio.Task[None] | None = None  # the pages of a streamed dump
        self._frozen_at = 0.0
        self._terms, self._tcp_fate = MoveTerms(), ""  # of the latest dump
        self._apart: tuple[str, ...] = ()  # the places whose files travel in the images
        self._held: HeldPart | None = None
        self._depositing: asyncio.Task[None] | None = None
        self.ahead = CopyAhead(copy, jobs)

    @property
    def streaming(self) -> bool:
        """Whether images are on their way, or about to be."""
        return self._sender is not None

    def drop(self) -> None:
        """Close the image stream and release the freeze slot."""
        self._context.cpu.moved(self)
        self.ahead.stop()
        self._slots.leave(self._copy.id)
        if self._sender is not None:
            self._context.spawn(self._sender.close())
            self._sender = None

    def find_held(self, move: Epoch) -> bool:
        """Take charge of the original of a streamed part; False if none is held for this move."""
        self._held = HeldPart.find(self._jobs.records.images(self._copy.id, move))
        return self._held is not None

    def replace_held(self) -> None:
        """Put a deputy in the place of a streamed part's original, if there is one."""
        held, self._held = self._held, None
        if held is not None:
            held.replace()
            part, self._copy.part = self._copy.part, None
            if part is not None:
                self._context.spawn(part.let_go())

    def close(self) -> None:
        """Leave a held part to the next engine."""
        if self._held is not None:
            self._held.close()

    async def _open_stream(self, action: outputs.StartDump, terms: MoveTerms) -> None:
        """Connect to the destination while the job still runs, to keep the worker's start out of the freeze."""
        endpoint = self._copy.machine.endpoint
        if endpoint is None:
            return
        address, secret = endpoint
        directory = await self._copy.pod_options.images(action.epoch)
        rss = self._jobs.usage.rss_bytes(self._copy.id)
        pace, config = terms.pace, self._context.config
        self._sender = self._jobs.transfers.sender(
            self._copy.record.peer if self._copy.record else None,
            directory,
            address,
            secret,
            expect_bytes=rss,
            ballast_bytes=rss if not terms.streamed_bytes and 3 * rss < self._jobs.room() else 0,
            streamed=bool(terms.streamed_bytes),
            rate=min((rate for rate in (pace.rate, config.move_rate) if rate), default=0),
            compress=pace.compress or config.compress,
            account=self._jobs.records.owner(self._copy.id),
            on_progress=self._copy.shipped_bytes,
            patience=self._copy.machine.patience,
        )
        self._sender_ready = asyncio.create_task(self._sender.start())

    async def dump(self, action: outputs.StartDump) -> None:
        """Freeze and dump the job while its pages are sent, and report the result to the state machine."""
        pod = self._copy.pods.get(action.pod)
        sender: ImageSender | None = None
        try:
            await self._copy.checkpointed()
            part = self._copy.part
            if pod is None and part is None:
                raise CheckpointFailed("its pod is gone")
            terms = terms_of(action.spec)
            self._jobs.records.write_parks(self._copy.id, action.epoch if terms.park else None)
            user = self._copy.pod_options.user()
            async with self._context.cpu.costly(user, min(TURN_S, self._copy.machine.max_freeze_s / 10)):
                self._context.cpu.make_way(user, self)
            if not self._copy.freezes(action.epoch):
                return
            await self._open_stream(action, terms)
            sender = self._sender
            assert self._sender_ready is not None
            async with asyncio.timeout(CONNECT_S * self._copy.machine.patience):
                await asyncio.shield(self._sender_ready)
            size = self._jobs.usage.rss_bytes(self._copy.id)
            self._slots = self._jobs.freeze_slots[terms.user]
            # A third of what home allows: the rest is for the freeze itself.
            allowed_s = self._copy.machine.max_freeze_s - (terms.ahead.within_s if terms.ahead else 0.0)
            await self._slots.enter(self._copy.id, size, allowed_s / 3)
            if terms.ahead and pod and sender and self._copy.freezes(action.epoch):
                if not await self.ahead.copy(pod, sender, action.epoch, terms.ahead):
                    terms = replace(terms, ahead=None)
                self._copy.feed(inputs.RoundsDone(action.epoch, allowed_s))
            tcp = "" if pod is None else await self._tcp(pod, terms.tcp)
            self._terms, self._tcp_fate = terms, tcp
            await self._jobs.components.part_runner.clear(self._copy.id)
            self._context.cpu.make_way(user, self)
            if not self._copy.freezes(action.epoch):
                self._slots.leave(self._copy.id)
                return
            self._frozen_at = self._context.now()
            self._copy.report(action.epoch, Step.FREEZE)
            report = await self._save(pod, self._jobs.records.images(self._copy.id, action.epoch), terms, tcp)
            self._frozen_at = self._context.now() - report.criu_s - report.cut_s
            if pod is not None:
                await self._copy.network.leave(pod)
        except (OmError, OSError) as error:
            self._jobs.criu_logs.note(self._copy.id, self._copy.home(), error)
            await await_reason(error, lambda: self._copy.freezes(action.epoch))
            self._copy.feed(inputs.DumpFailed(action.epoch, *failure_of(error)))
        else:
            self._copy.feed(inputs.DumpDone(action.epoch, bool(terms.streamed_bytes)))
        finally:
            if sender is not None and sender is not self._sender:
                self._context.spawn(sender.close())  # dropped while it was being started: there was nothing to end yet

    async def _save(self, pod: Pod | None, images: Path, terms: MoveTerms, tcp: str) -> DumpReport:
        """Stop the job and write its images; a job without a pod is a process that leaves another one."""
        assert self._sender is not None
        await self._sender.watch()
        within_s = DUMP_S * self._context.patience()
        scratch = self._jobs.components.preflight.leaving(self._copy.id, terms.scratch)
        self._apart = scratch.elsewhere if scratch else ()
        if pod is not None:
            async with self._copy.pods.address_lock:
                await self._copy.pods.address(pod, self._jobs.addresses.silence)
                await self._copy.network.cut(pod, self._copy.machine.patience)
        if terms.streamed_bytes:
            return await self._stream(pod, images, within_s + self._copy.machine.max_freeze_s, scratch)
        if pod is None:
            assert self._copy.part is not None
            return await self._copy.part.save(images, within_s, scratch)
        ahead, verify = terms.ahead is not None, terms.pace.verify
        return await pod.dump(
            images, within_s, tcp, scratch, ahead=ahead, verify=verify, hand_over=self._hands_over(), moves=True
        )

    def _tables(self) -> list[PlaceTable]:
        """Return the job's table here and that at the destination, as far as it gets anything from its home."""
        door = self._jobs.records.files(self._copy.id).home
        return [table for table in (door.table if door else None, self._terms.table) if table]

    def _hands_over(self) -> bool:
        """Return whether home can keep the job's locks, because the same files are home's on both nodes."""
        tables = self._tables()
        return len(tables) == 2 and tables[0].serves_as(tables[1])

    async def _stream(self, pod: Pod | None, images: Path, within_s: float, scratch: Scratch | None) -> DumpReport:
        """Dump the job straight into the image stream."""
        if self._sender is None or self._copy.machine.state is not CopyState.FROZEN:
            raise CheckpointFailed("the move was rolled back")
        ahead, verify = self._terms.ahead is not None, self._terms.pace.verify
        serving = self._serving = asyncio.create_task(self._sender.served())
        try:
            if pod is None:
                assert self._copy.part is not None
                report = await self._copy.part.save(images, within_s, scratch, streamed=True)
            else:
                report = await pod.dump(
                    images,
                    within_s,
                    self._tcp_fate,
                    scratch,
                    ahead=ahead,
                    verify=verify,
                    streamed=True,
                    hand_over=self._hands_over(),
                    moves=True,
                )
            await serving
        except CheckpointFailed as error:
            await asyncio.wait({serving}, timeout=_REASON_S if error.in_criu else 0)
            if serving.done():
                serving.result()  # CRIU knows only that its socket was closed
            raise
        finally:
            serving.cancel()
        if pod is None and _has_entries(images / "filelocks.img"):
            raise CheckpointFailed("it has just locked a file", IN_A_MOMENT, code=TRANSIENT)
        if _has_entries(images / "fifo-data.img"):
            raise CheckpointFailed("it has just put bytes into a named pipe", IN_A_MOMENT, code=TRANSIENT)
        return report

    async def _tcp(self, pod: Pod, wanted: str) -> str:
        """Return how the dump treats TCP connections (`omcore.host.criu.TCP`).  The job is still running."""
        if self._jobs.records.network(self._copy.id).own_net:
            return "keep"
        return fate_of_connections(*await asyncio.to_thread(read_sockets, pod.root_pid), wanted)

    async def ship(self, action: outputs.StartShip) -> None:
        """Send the dumped job's remaining images and check it again, without yet sealing the stream."""
        directory = self._jobs.records.images(self._copy.id, action.epoch)
        try:
            if self._sender is None:
                raise CheckpointFailed("the image stream is not open")
            if has_locks := _has_entries(directory / "filelocks.img"):
                await self._bridge_locks(directory, action.epoch)
            names = sorted(path.name for path in directory.iterdir() if path.name.endswith(".img"))
            sent, _ = await asyncio.gather(self._sender.go(names), self._look_again(action.epoch))
            if not self._copy.freezes(action.epoch):
                return
            self._copy.shipped_bytes(sent.size_bytes, sent.size_bytes)
            ends_before_restore = self._copy.part or holds_what_others_wait_for(directory)
            if ends_before_restore and not self._terms.streamed_bytes:
                await rehearse(self._copy, self._jobs, action.epoch, self._apart)
                if not self._copy.freezes(action.epoch):
                    return
            if has_locks:  # whoever has begun to wait for one meanwhile would get it before the destination
                await self._look_again(action.epoch)
            if part := self._copy.part:
                await self._settle(action.epoch, await part.look_again(self._terms))
                if not self._copy.freezes(action.epoch):
                    return
                if not self._terms.streamed_bytes:
                    await part.replace()  # both nodes have the images; from now on neither runs the part
                elif self.find_held(action.epoch):
                    await part.keep()
                else:
                    raise CheckpointFailed("the process that sends it has ended")
        except (OmError, OSError) as error:
            await await_reason(error, lambda: self._copy.freezes(action.epoch))
            self._copy.feed(inputs.ShipFailed(action.epoch, *failure_of(error)))
        else:
            self._copy.feed(inputs.ShipDone(action.epoch))
            record = self._copy.record
            if self._copy.part and self._copy.part.gone and record is not None and record.state is CopyState.SEALED:
                self._copy.only_images(record.pod)

    async def _bridge_locks(self, images: Path, move: Epoch) -> None:
        owner = self._jobs.permissions.as_user(self._jobs.records.owner(self._copy.id))
        await owner.do(check_transactions, str(images))
        if not self._tables() or self._hands_over():
            return
        root = self._copy.part.pid if self._copy.part else self._copy.pod.root_pid if self._copy.pod else 0
        if not await owner.do(has_served_file, (root, self._tables())):
            return  # its locks are on shared disks
        await owner.do(check_databases, str(images))
        pod, at_home = self._copy.pod, self._copy.home() == self._context.me
        if (table := self._terms.table) and at_home and pod and not self._copy.part and self._copy.freezes(move):
            server, frozen = self._server(), (self._copy.id, pod.root_pid, table)
            self._depositing = asyncio.create_task(
                asyncio.to_thread(lambda: owner.call(deposit, frozen, server.open_socket()))
            )
            await asyncio.shield(self._depositing)

    def _server(self) -> FileServer:
        return file_server(self._context.paths, self._jobs.masks(), self._jobs.records.owner(self._copy.id))

    async def take_locks_back(self) -> None:
        """Have the file server drop what it has kept for a move from home that is rolled back."""
        if depositing := self._depositing:
            await asyncio.wait({depositing})
        if depositing or (self.dumping is None and self._copy.home() == self._context.me):  # or an earlier engine's
            with contextlib.suppress(OSError):  # it also drops them with the job's last grant
                await asyncio.to_thread(self._server().settle_locks, self._copy.id)
        self._depositing = None

    async def _look_again(self, move: Epoch) -> None:
        if (pod := self._copy.pod) is not None and not self._copy.part:  # a part is looked at as it is replaced
            await self._settle(move, await self._copy.second_look.check_move(pod.root_pid, self._terms, self._tcp_fate))

    async def _settle(self, move: Epoch, frozen: Frozen) -> None:
        """Have the destination check the frozen job's files, and tell home what the job loses."""
        copy, losses = self._copy, frozen.losses
        if frozen.needs and copy.home() == self._context.me:  # nothing has trapped its calls since preflight
            losses += losses_of(list(checks_on_leaving(frozen.needs.meetings, self._terms.table)), self._terms)
        if frozen.needs and copy.record and copy.record.peer and copy.freezes(move):
            losses += await lost_numbers(self._context, copy.record.peer, frozen.needs, self._apart, self._terms)
        if losses and copy.freezes(move) and (home := copy.home()) is not None:
            self._context.post(home, Progressed(copy.id, *move, Step.SHIP.value, losses=losses))

    async def seal(self) -> None:
        """Send the seal that ends the image stream, by which the source agrees to commit the move."""
        record = self._copy.record
        if self._sender is None or record is None or record.move is None or record.state is not CopyState.SEALED:
            return
        self._copy.report(record.move, Step.RESTORE, frozen_s=self._context.now() - self._frozen_at)
        sender = self._sender
        try:
            await sender.seal()
            self._slots.leave(self._copy.id)
            faults.point("source.seal.sent")
        except OmError as error:
            log.info("stream after seal job=%s error=%s", self._copy.id[:8], error.text)

    async def release_locks(self, action: outputs.ReleaseLocks) -> None:
        """Make the stopped copy release its file locks, and report the result to the state machine."""
        pod, record = self._copy.pods.get(action.pod), self._copy.record
        if pod is None or record is None or (record.state, record.move) != (CopyState.SEALED, action.epoch):
            return
        try:
            await pod.release_locks()
        except OmError as error:
            self._copy.feed(inputs.LocksReleased(action.epoch, f"its locks could not be released: {error.text}"))
        else:
            self._copy.feed(inputs.LocksReleased(action.epoch))

    async def resume(self, pod: Pod) -> None:
        """Resume the frozen job as soon as it has the locks again that it has released; raises OmError."""
        if awaited := await pod.undo():
            log.warning("waits for a lock job=%s file=%s", self._copy.id[:8], awaited)
            name = self._jobs.records.about(self._copy.id).name
            self._context.cluster.event("refused", name, f"it stays frozen until it can lock {awaited} again")
            while await pod.undo():  # noqa: ASYNC110  # a wait inside the job would block its shim
                await asyncio.sleep(LOCK_AGAIN_S)

    async def undo(self, action: outputs.UndoFreeze) -> None:
        """Resume the local copy after a rollback."""
        self._slots.leave(self._copy.id)  # the dump that we await below may still be waiting for a slot
        self.ahead.stop()
        if self._copy.pods.trial is not None:
            self._copy.pods.trial.kill()  # it may hang, with a copy of the job's memory
        if self._sender and self._serving and not self._serving.done():
            await self._sender.stop_serving()
        if self.dumping is not None:
            # CRIU must release the tree first.  Whatever its result, only the pod's phase matters.
            await asyncio.wait({self.dumping})
        await self.take_locks_back()
        if (part := self._copy.part) is not None:
            await part.let_go()
        held, self._held = self._held, None
        if held is not None:
            await held.resume()
        if part is not None and not part.gone:
            self._copy.feed(inputs.ResumeDone(action.pod))
        elif part is not None:
            self._copy.only_images(action.pod)
        elif held is not None:  # from before this engine started, so nothing else would end the part
            self._copy.feed(inputs.ResumeDone(action.pod))
            self._copy.only_images(action.pod)
        else:
            await self._copy.let_go(action.pod, "frozen")
        # Close last: home must get our reason before the destination reports a broken stream.
        self._copy.drop_stream()


def holds_what_others_wait_for(images: Path) -> bool:
    """Return whether the dumped job held file locks or left bytes in a named pipe.

    On a shared file system, the locks would block a restore, and the pipe's bytes would be duplicated.
    """
    return _has_entries(images / "filelocks.img") or _has_entries(images / "fifo-data.img")


def _has_entries(image: Path) -> bool:
    try:
        return image.stat().st_size > 8  # two magic numbers
    except OSError:
        return False


async def await_reason(error: Exception, is_open: Callable[[], bool]) -> None:
    """After a cut stream, give the other node a moment to end the move with the cause, such as a lack of memory."""
    if isinstance(error, TransportError) and error.cut:
        deadline = time.monotonic() + _REASON_S
        while is_open() and time.monotonic() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(_REASON_S / 50)
