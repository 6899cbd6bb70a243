"""The destination's side of a move: prepares memory, pod and stream, receives the images and restores the job.

The job's state machine requests these actions.  `source.py` has the other side.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Coroutine
from typing import Any

from omcore.errors import CheckpointFailed, ImageRefused, OmError, PodError
from omcore.handoff import inputs, outputs
from omcore.handoff.messages import Prepare
from omcore.handoff.records import Epoch
from omcore.host.criu import code_of
from omcore.jobs.context import JobContext
from omcore.jobs.move_terms import MoveTerms, terms_of
from omcore.jobs.runner.home_view import HomeView
from omcore.jobs.runner.interfaces import JobCopy
from omcore.jobs.runner.move_steps import failure_of
from omcore.jobs.runner.source import await_reason, holds_what_others_wait_for
from omcore.jobs.store import PodFiles
from omcore.pods.control.pod import Pod
from omcore.preflight.room import POD_BYTES
from omcore.transfer.stream import ImageReceiver, reserve_bytes
from omcore.types import Account, Step, replace

log = logging.getLogger(__name__)

RESTORE_S = 120.0
_CALLED_OFF_S = 0.5
GHOST_BYTES = 256 * 1024 * 1024
"""Room for deleted files that travel inside the image (CRIU's --ghost-limit), beside the job's memory."""


class Destination:
    """The destination's side of one job's moves."""

    def __init__(self, copy: JobCopy, jobs: JobContext) -> None:
        self._copy = copy
        self._jobs = jobs
        self._context = jobs.context
        self._receiver: ImageReceiver | None = None
        self._sealed_at = 0.0
        self._verify = False
        self._wanted: outputs.StartRestore | None = None  # the latest order, until its pod is to be killed
        self._restoring = asyncio.Lock()  # the next restore may use the same directory

    @property
    def streaming(self) -> bool:
        """Whether images are coming, or about to."""
        return self._receiver is not None

    def drop(self) -> None:
        """Close the image stream; complete images are kept."""
        self._context.cpu.moved(self)
        if self._receiver is not None:
            receiver, self._receiver = self._receiver, None
            self._context.spawn(receiver.close())

    def runs(self) -> None:
        """Report this node's share of the freeze time to home, once the job has resumed."""
        if self._sealed_at and self._copy.record is not None:
            self._copy.report(self._copy.record.epoch, Step.COMMIT, frozen_s=self._context.now() - self._sealed_at)
            self._sealed_at = 0.0

    async def prepare(self, action: outputs.PreparePod) -> None:
        """Create a pod and a listener, receive the images, and report the result to the state machine."""
        prepare = action.prepare
        if not self._invited(action.session):
            return  # rolled back before it began, so create nothing
        self._copy.drop_stream()
        try:
            terms = terms_of(prepare.spec)
            self._verify = terms.pace.verify
            account = self._admit(prepare, terms)
            self._context.cpu.make_way(account.uid if account else None, self)
            self._jobs.records.write_network(self._copy.id, terms.ties)
            self._jobs.records.write_owner(self._copy.id, account)
            about = replace(terms.about, noted=time.time(), moves=terms.about.moves + 1)
            self._jobs.records.write_about(self._copy.id, about)
            files = await self._take_files(terms)
            if not self._invited(action.session):
                return
            self._jobs.records.write_files(self._copy.id, files)
            directory = await self._copy.pod_options.images(action.pod)
            promised = self._context.config.grant_sync and await asyncio.to_thread(
                self._jobs.grants.promise, self._copy.id, action.pod
            )
            if not self._invited(action.session):
                return
            limit = reserve_bytes(prepare.rss_bytes) + GHOST_BYTES
            streamed = bool(terms.streamed_bytes)
            receiver = self._receiver = self._jobs.transfers.receiver(
                action.source,
                directory,
                limit,
                room_bytes=prepare.rss_bytes,
                ballast_bytes=0 if streamed else prepare.rss_bytes,
                free_bytes=self._free_bytes() if streamed else None,
                account=account,
                ahead=terms.ahead is not None,
            )
            # Let both finish even if one fails: only what has been created can be cleaned up.
            pod, address = await asyncio.gather(
                self._create_pod(action, terms),
                receiver.listen(),
                return_exceptions=True,
            )
        except (OmError, OSError) as error:
            self._copy.feed(inputs.PodFailed(action.session, *failure_of(error)))
            return
        if not self._invited(action.session):
            self._copy.pods.kill(action.pod)
            self._context.spawn(receiver.close())
            return
        if isinstance(pod, BaseException) or isinstance(address, BaseException):
            failed = pod if isinstance(pod, BaseException) else address
            assert isinstance(failed, BaseException)
            log.warning("not prepared job=%s", self._copy.id[:8], exc_info=failed)
            self._copy.feed(inputs.PodFailed(action.session, *failure_of(failed)))
            return
        criu = self._jobs.criu.version if self._jobs.criu else ()
        self._copy.feed(inputs.PodPrepared(action.session, address, receiver.secret, criu, promised))
        try:
            await receiver.connected()
            self._copy.feed(inputs.StreamStarted(action.session))
            await receiver.sealed()
        except OmError as error:
            self._jobs.components.reachability.forget(action.source)
            await await_reason(error, lambda: receiver is self._receiver)
            if receiver is self._receiver:
                self._copy.feed(inputs.StreamBroken(action.session, error.text, error.hint, error.code))
        else:
            self._sealed_at = self._context.now()
            await self._sealed(action, pod, partial=streamed)

    async def _sealed(self, action: outputs.PreparePod, pod: Pod, partial: bool) -> None:
        """Report that all images are here.  That makes the source give up the job's locks, so ask for them first."""
        images = self._jobs.records.images(self._copy.id, action.pod)
        try:
            if locks := holds_what_others_wait_for(images):
                await pod.await_locks(images)
        except OmError as error:
            if self._invited(action.session):
                self._copy.feed(inputs.StreamBroken(action.session, *failure_of(error)))
        else:
            self._copy.feed(inputs.StreamSealed(action.session, locks, partial))

    async def _create_pod(self, action: outputs.PreparePod, terms: MoveTerms) -> Pod:
        """Create the pod, and fetch those of home's files that the restore will open, while the job still runs."""
        paths = self._jobs.components.offers.offered(self._copy.id, terms.home).paths if terms.home else ()
        if (view := HomeView.of(self._jobs, self._copy.id)) is None:
            return await self._copy.pods.create(action.pod)
        watching = asyncio.create_task(self._give_up_when_called_off(view, action.session))
        try:
            pod = await self._copy.pods.create(action.pod)
        finally:
            watching.cancel()
        if paths:
            await view.prefetch(paths)
        return pod

    async def _give_up_when_called_off(self, view: HomeView, session: bytes) -> None:
        """A new pod would wait in vain for a home that has ended its grant.  The view may not know that grant yet."""
        while True:
            await asyncio.sleep(_CALLED_OFF_S)
            if not self._invited(session):
                await view.give_up()

    def _free_bytes(self) -> int:
        return max(0, self._jobs.free_now() + self._jobs.host.active_cache() - POD_BYTES)

    def _admit(self, prepare: Prepare, terms: MoveTerms) -> Account | None:
        """Reserve room for the job, and return the account under which it will run; raises `Refused`."""
        home = self._copy.home()
        if home is None:
            raise PodError("the job has no home")
        self._context.refuse_other_release(home, prepare.source)  # one of the three may have been updated just now
        return self._jobs.components.reservations.admit_move(home, prepare, terms)

    def _invited(self, session: bytes) -> bool:
        """Return whether the home's request to receive the job in this session is still valid."""
        return self._copy.record is not None and self._copy.record.session == session

    async def _take_files(self, terms: MoveTerms) -> PodFiles:
        """Return where its saved copies and home's files must appear in each pod of the job on this node."""
        files = await self._jobs.components.saved_copies.unpack(terms.parcel) if terms.parcel else PodFiles()
        if terms.home:
            self._jobs.components.reverse_connections.listen()
            files = replace(files, home=self._jobs.components.offers.offered(self._copy.id, terms.home).door)
        if terms.scratch:
            files = replace(files, apart=terms.scratch.elsewhere)
        return files

    def restore(self, action: outputs.StartRestore) -> Coroutine[Any, Any, None]:
        """Return the work of restoring the job, stopped.  `call_off` applies from now on, also before that begins."""
        self._wanted = action
        return self._restore(action)

    def restore_broke(self, action: outputs.StartRestore, reason: str, hint: str, code: str) -> None:
        """Give up a restore that has met an unforeseen error, unless it was called off or repeated since."""
        if action is self._wanted:
            self._copy.pods.kill(action.pod)
            self._copy.feed(inputs.RestoreFailed(action.pod, reason, hint, code))

    def call_off(self, pod: Epoch) -> None:
        """Make a restore into this pod leave no copy and report nothing, even if it has no pod to be killed yet.

        Such a copy would never run, but would hold the job's file locks, for which the other node's restore waits.
        """
        if self._wanted is not None and self._wanted.pod == pod:
            self._wanted = None

    async def _restore(self, action: outputs.StartRestore) -> None:
        async with self._restoring:
            if action is not self._wanted:
                return
            try:
                pod = await self._fill_pod(action)
            except (OmError, OSError) as error:
                self._copy.pods.kill(action.pod)
                if action is self._wanted:
                    self._restore_failed(action.pod, error)
            else:
                self._jobs.components.scratch_home.tell(self._copy.id, pod.told, pod.conflict)
                self._wanted = None  # from now on the copy is the state machine's, whatever else fails
                self._copy.feed(inputs.RestoreDone(action.pod))

    async def _fill_pod(self, action: outputs.StartRestore) -> Pod:
        """Restore the images into their pod, which is created if need be; raises OmError or OSError."""
        self._context.cpu.make_way(self._copy.pod_options.user(), self)
        pod = self._copy.pods.get(action.pod) or await self._copy.pods.create(action.pod)
        await self._copy.pods.buried()
        self._require_wanted(action)
        images, record = self._jobs.records.images(self._copy.id, action.images), self._copy.record
        # A source that resumes from its own images, or a person who salvages them, has no original to return to.
        last_copy = record is not None and (record.rebuild or record.move != action.pod)
        within_s, verify = RESTORE_S * self._context.patience(), self._verify and not last_copy
        await pod.restore(images, within_s, verify, last_copy, self._free_bytes() if record and record.part else 0)
        self._require_wanted(action)
        return pod

    def _require_wanted(self, action: outputs.StartRestore) -> None:
        if action is not self._wanted:
            raise CheckpointFailed("the restore was cancelled")

    def _restore_failed(self, pod: Epoch, error: OmError | OSError) -> None:
        self._jobs.criu_logs.note(self._copy.id, self._copy.home(), error)
        reason, hint, code = failure_of(error)
        if isinstance(error, ImageRefused):
            record = self._copy.record
            source = self._context.cluster.name(record.peer) if record and record.peer else ""
            self._context.audit.note("image refused", job=self._copy.id, source=source, why=reason)
        if not code and isinstance(error, CheckpointFailed):
            code = code_of(error.log_tail)
        self._copy.feed(inputs.RestoreFailed(pod, reason, hint, code))
