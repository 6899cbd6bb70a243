"""A job that comes to this node: room, pod and stream are made ready for it, its images taken in, and it is restored.

What the handoff machine of the job asks for as the destination of a move; as its source: `source.py`.
"""

from __future__ import annotations

import asyncio
import logging
import time

from omcore.cluster.keys.tokens import join_address
from omcore.config import move_ports
from omcore.errors import CheckpointFailed, ImageRefused, OmError, PodError, Refused
from omcore.host.criu import code_of
from omcore.jobs.context import JobContext
from omcore.jobs.network_options import MoveTerms, terms_of
from omcore.jobs.runner.copy_pods import CopyPods
from omcore.jobs.runner.source import holds_what_others_wait_for, words_of
from omcore.jobs.store import PodFiles
from omcore.moves.state_machine import inputs, outputs
from omcore.moves.transfer.stream import BulkReceiver, new_ticket, reserve_bytes
from omcore.types import Account, Actor, Step, replace

log = logging.getLogger(__name__)

RESTORE_S = 120.0
GHOST_BYTES = 256 * 1024 * 1024
"""Room for deleted files that travel inside the image (CRIU's --ghost-limit), beside the job's memory."""


class Destination:
    """The destination's side of one job's moves."""

    def __init__(self, held: CopyPods, jobs: JobContext) -> None:
        self._held = held
        self._jobs = jobs
        self._context = jobs.context
        self._receiver: BulkReceiver | None = None
        self._sealed_at = 0.0
        self._verify = False

    @property
    def streaming(self) -> bool:
        """Whether images are coming, or about to."""
        return self._receiver is not None

    def drop(self) -> None:
        """End the stream; what is whole stays."""
        self._context.cpu.moved(self)
        if self._receiver is not None:
            receiver, self._receiver = self._receiver, None
            self._context.spawn(receiver.close())

    def runs(self) -> None:
        """The job goes on here: tell home how long it stood still, as far as that was here."""
        if self._sealed_at and self._held.record is not None:
            self._held.report(self._held.record.epoch, Step.COMMIT, frozen_s=self._context.now() - self._sealed_at)
            self._sealed_at = 0.0

    async def prepare(self, action: outputs.PreparePod) -> None:
        """Make a pod and a door for the images, and take what comes; the machine hears how it went."""
        prepare = action.prepare
        if not self._invited(action.session):
            return  # taken back before it began: there is nothing yet, and nothing must come to be
        self._held.drop_stream()
        try:
            self._jobs.events.reserve(prepare)
            terms = terms_of(prepare.spec)
            self._verify = terms.pace.verify
            account = self._owner(prepare.uid, terms)
            self._context.cpu.make_way(account.uid if account else None, self)
            self._jobs.records.write_ties(self._held.id, terms.ties)
            self._jobs.records.write_owner(self._held.id, account)
            about = replace(terms.about, noted=time.time(), moves=terms.about.moves + 1)
            self._jobs.records.write_about(self._held.id, about)
            await self._take_files(terms, account)
            if not self._invited(action.session):
                return
            directory = await self._held.pod_options.images(action.pod)
            promised = self._context.config.grant_sync and await asyncio.to_thread(
                self._jobs.grants.promise, self._held.id, action.pod
            )
            if not self._invited(action.session):
                return
            ticket, host = new_ticket(), self._context.cluster.host_towards(action.source)
            limit = reserve_bytes(prepare.rss_bytes) + GHOST_BYTES
            lazy = terms_of(prepare.spec).lazy
            receiver = self._receiver = BulkReceiver(
                directory,
                ticket,
                limit,
                host,
                move_ports(self._context.config),
                room_bytes=0 if lazy else prepare.rss_bytes,
                ballast_bytes=0 if lazy else prepare.rss_bytes,
                fork_server=self._jobs.fork_server,
                account=account,
                pages=self._jobs.records.directory(self._held.id, action.pod) if lazy else None,
                ahead=terms.ahead is not None,
                patience=self._context.patience(action.source),
            )
            # Both to their end, whatever comes of them: what was made can only be taken away when it is there.
            pod, port = await asyncio.gather(
                self._held.create(action.pod, self._jobs.pod_fork_server), receiver.start(), return_exceptions=True
            )
        except (OmError, OSError) as error:
            self._held.feed(inputs.PodFailed(action.session, *words_of(error)))
            return
        if not self._invited(action.session):
            self._held.kill(action.pod)
            self._context.spawn(receiver.close())
            return
        if isinstance(pod, BaseException) or isinstance(port, BaseException):
            failed = pod if isinstance(pod, BaseException) else port
            assert isinstance(failed, BaseException)
            log.warning("not prepared job=%s", self._held.id[:8], exc_info=failed)
            self._held.feed(inputs.PodFailed(action.session, *words_of(failed)))
            return
        criu = self._jobs.criu.version if self._jobs.criu else ()
        address = join_address(host, port)
        self._held.feed(inputs.PodPrepared(action.session, address, ticket.transfer + ticket.key, criu, promised))
        try:
            await receiver.connected()
            self._held.feed(inputs.StreamStarted(action.session))
            await receiver.sealed()
        except OmError as error:
            self._jobs.events.stream_broke(action.source)
            if receiver is self._receiver:
                self._held.feed(inputs.StreamBroken(action.session, error.text, error.hint))
        else:
            self._sealed_at = self._context.now()
            locks = holds_what_others_wait_for(self._jobs.records.images(self._held.id, action.pod))
            self._held.feed(inputs.StreamSealed(action.session, locks, lazy))

    def _owner(self, uid: int, terms: MoveTerms) -> Account | None:
        """As whom a guest is to run here; raises `Refused`."""
        home = self._held.home()
        if home is None:
            raise PodError("nobody answers for it")
        account = self._jobs.events.account_for(home, Actor(uid, terms.user), self._held.id)
        if account is not None and (terms.home or terms.lazy):
            raise Refused(
                f"{self._context.info.name} takes jobs of its users whole, not with home's files or memory to come."
            )
        return account

    def _invited(self, session: bytes) -> bool:
        """Whether this invitation still holds; else it was taken back meanwhile."""
        return self._held.record is not None and self._held.record.session == session

    async def _take_files(self, terms: MoveTerms, account: Account | None) -> None:
        """Note where the files that came along must be, or home's, for every pod that is made for this stay."""
        files = PodFiles()
        if terms.home:
            files = PodFiles(home=self._jobs.events.home_door(self._held.id, terms.home))
        elif terms.parcel:
            files = await self._jobs.events.unpack(terms.parcel, account)
        if terms.scratch:
            files = replace(files, apart=terms.scratch.elsewhere)
        self._jobs.records.write_files(self._held.id, files)

    async def restore(self, action: outputs.StartRestore) -> None:
        """Make the job again from its images, still stopped."""
        self._context.cpu.make_way(self._held.pod_options.user(), self)
        pod = self._held.pods.get(action.pod)
        try:
            if pod is None:
                pod = await self._held.create(action.pod)
            await self._held.buried()
            images, record = self._jobs.records.images(self._held.id, action.images), self._held.record
            # A source that resumes from its own images, or a person who salvages them, has no original to return to.
            last_copy = record is not None and (record.rebuild or record.move != action.pod)
            await pod.restore(images, RESTORE_S * self._context.patience(), self._verify and not last_copy, last_copy)
        except (OmError, OSError) as error:
            self._held.kill(action.pod)
            self._jobs.criu_logs.note(self._held.id, self._held.home(), error)
            reason, hint = words_of(error)
            if isinstance(error, ImageRefused):
                record = self._held.record
                source = self._context.cluster.name(record.peer) if record and record.peer else ""
                self._context.audit.note("image refused", job=self._held.id, source=source, why=reason)
            code = code_of(error.log_tail) if isinstance(error, CheckpointFailed) else ""
            self._held.feed(inputs.RestoreFailed(action.pod, reason, hint, code))
        else:
            self._jobs.events.kept_both(self._held.id, pod.told)
            self._held.feed(inputs.RestoreDone(action.pod))
