"""This node as a keeper: it fetches checkpoints, hands them out, and tells what it knows of their jobs."""

from __future__ import annotations

import asyncio
import contextlib
import hmac
import shutil
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from functools import partial
from pathlib import Path

from omcore.checkpoints.recovery.archive import ARCHIVE, free_bytes, need_room
from omcore.checkpoints.recovery.files.undo import log
from omcore.checkpoints.recovery.owners import about_of, aside_bytes, owner_of, trusted
from omcore.checkpoints.recovery.restart_checks import Prospect, Prospects, list_of
from omcore.checkpoints.recovery.slow_requests import ASK_S, Once, ask_long, refusing_os_errors
from omcore.checkpoints.recovery.store import Note, Store, StoredCheckpoint, files_of
from omcore.common import faults
from omcore.common.file_server import bounded
from omcore.errors import OmError, Refused
from omcore.handoff.records import CopyState, How
from omcore.jobs.guests import refuse_guest
from omcore.jobs.info import About
from omcore.jobs.registry import Jobs
from omcore.jobs.runner.local_copy import LocalCopy
from omcore.keys.passes import Role
from omcore.moves.driver.preflight import Preflight
from omcore.protocol import messages
from omcore.protocol.codec import MAX_PEER_BYTES, pack
from omcore.protocol.messages import Authority, Kept, Manifest, Serial, Standing, Standings
from omcore.runtime.handlers import Handlers
from omcore.runtime.user_shares import room_for
from omcore.transfer.stream import ImageReceiver
from omcore.types import JobId, NodeId, replace
from omcore.types.checkpoints import MOST_KEPT
from omcore.users.run_as import UserRunner

DAMAGED = Prospect("damaged", "the checkpoint is damaged")
LATE = "the node did not answer in time"
LOOK_S = 20.0  # a keeper may have to read the files of the job


class Keeper:
    """The checkpoints that this node keeps, for its own jobs and for those of others."""

    def __init__(self, jobs: Jobs, preflight: Preflight) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self.store = Store(jobs.context.paths.state)
        self.prospects = Prospects(jobs, preflight, self.store)
        self._once = Once(jobs.context)
        self.claiming: set[JobId] = set()  # this node is about to become their home
        self._coming: Counter[int] = Counter()  # bytes of each user that are being fetched
        self.on_old_copy: Callable[[LocalCopy], None] = lambda _: None  # called before one is killed

    def handlers(self) -> Handlers:
        return Handlers(
            nodes={
                messages.AskStandings: self._asked,
                messages.KeepCheckpoint: self.keep,
                messages.SendCheckpoint: lambda sender, order: self._once(order, lambda: self._send(sender, order)),
                messages.CheckpointNews: lambda sender, news: self._once(news, lambda: self._hear(sender, news)),
            }
        )

    # -- who is a job's home

    def known(self, job: JobId) -> Note | None:
        """Return the latest that this node knows of a job's home, generation and exit status, or None."""
        found = [note] if (note := self.store.note(job)) else []
        if (copy := self._jobs.copies.get(job)) and (record := copy.record):
            found.append(Note(record.token, record.generation, record.authority))
        if home := self._jobs.homes.get(job):
            book, end = home.machine.book, home.end
            stays = home.checkpoints.stays if home.checkpoints else home.meta.checkpoints is not None
            status = end.status if end and end.how not in (How.LOST, How.SUPERSEDED) and not stays else None
            found.append(Note(book.token, book.generation, self._context.me, status))
        return max(found, key=lambda one: (one.generation, one.status is not None), default=None)

    def obey(self, sender: NodeId, by: Authority) -> None:
        """Record the sender as the job's home.  Raises `Refused` if the job has ended or has another, or OSError."""
        known = self.known(by.job)
        if known is not None and (not _has_authority(sender, by, known) or _ended(by, known)):
            text = f"{self._context.info.name} knows that the job has ended, or has another home."
            raise Refused(text, "See: omview jobs --all")
        self.write(by.job, Note(by.token, by.generation, sender, stays=_stays(by, known)))

    def write(self, job: JobId, note: Note) -> None:
        """Store what this node knows of a job's home and generation, if that has changed; raises OSError."""
        if note != self.store.note(job):
            self.store.write_note(job, note)

    async def _asked(self, asker: NodeId, asked: messages.AskStandings) -> Standings:
        job, user, found = asked.job, asked.user, {}
        wanted = [job] if job else [one for one in self.store.entries if user in ("", self._about(one).user)]
        for one in wanted:
            with refusing_os_errors(self._context):
                note = self.known(one) if asked.look else None
            if asked.look and note:
                look = replace(asked.look, running=asked.look.running and one not in asked.lost)
                found[one] = await self._once((one, look), partial(self._look, one, note.home, look))
        return self._standings(asker, wanted, found)

    async def _look(self, job: JobId, home: NodeId, look: messages.Look) -> dict[Serial, Prospect]:
        """Return for each checkpoint why the job could not resume here now."""
        found = {}
        for serial, entry in tuple(self.store.of(job).items()):
            try:
                if home != self._context.me and not look.running:
                    refuse_guest(self._jobs, job, about_of(entry.manifest).user)
                owner = owner_of(self._jobs, home, entry.manifest)
            except OmError as no:
                found[serial] = Prospect("refused", no.text.rstrip("."))
            else:
                damaged = await asyncio.to_thread(self.store.is_damaged, entry.manifest)
                found[serial] = DAMAGED if damaged else await self.prospects.now(entry, home, owner, look)
        return found

    def _standings(
        self, asker: NodeId, wanted: Iterable[JobId], why_not: Mapping[JobId, dict[Serial, Prospect]] = {}
    ) -> Standings:
        found, room = [], MAX_PEER_BYTES * 3 // 4
        with refusing_os_errors(self._context):
            for one in filter(None, (self._standing(asker, each, why_not.get(each, {})) for each in wanted)):
                if (room := room - len(pack(one))) > 0:
                    found.append(one)
        return Standings(tuple(found))

    def _about(self, job: JobId) -> About:
        entries = self.store.of(job)
        return about_of(entries[max(entries)].manifest) if entries else About()

    def _standing(self, asker: NodeId, job: JobId, why_not: dict[Serial, Prospect]) -> Standing | None:
        if (note := self.known(job)) is None:
            return None
        about = self._about(job)
        kept = tuple(_kept(serial, one, why_not.get(serial)) for serial, one in self.store.of(job).items())
        if not trusted(self._jobs, asker, about.uid):  # the reasons name its files
            kept = tuple(replace(one, why_not=one.why_not and "the reason is shown at its home") for one in kept)
        holds = job in self.claiming or holds_copy(self._jobs.copies.get(job))
        return Standing(job, note.generation, note.home, about.name, kept=kept, status=note.status, holds=holds)

    def workers(self) -> list[NodeId]:
        """Return the nodes that could run a job, this one first."""
        context = self._context
        return [context.me, *(node for node in context.others() if context.role(node) is not Role.LOOK)]

    async def survey(self, job: JobId, nodes: Iterable[NodeId]) -> dict[NodeId, Standing | None]:
        """Return what each responding node knows about a job; None for a node that knows nothing."""
        answers = await self._context.ask_all(nodes, messages.AskStandings(job), Standings, ASK_S)
        return {node: next(iter(told.jobs), None) for node, told in answers.told.items()}

    async def look(self, told: Mapping[NodeId, Standings], question: messages.AskStandings) -> dict[NodeId, Standings]:
        """Ask the keepers among the replies `told` to check the jobs' files for a restart; return updated replies."""
        keepers = [node for node, one in told.items() if any(standing.kept for standing in one.jobs)]
        answers = await self._context.ask_all(keepers, question, Standings, LOOK_S)
        late = {node: Standings(tuple(map(_unchecked, told[node].jobs))) for node in keepers}
        return {**told, **late, **answers.told}

    async def _hear(self, sender: NodeId, news: messages.CheckpointNews) -> Standings:
        by, job = news.by, news.by.job
        known = self.known(job)
        if known is None or not _has_authority(sender, by, known):
            return self._standings(sender, [job])
        status, stays = news.status, news.stays or _stays(by, known)
        # Only the home can tell what an exit means for the checkpoints.  It may not know of this one yet.
        noted = known.status if _ended(by, known) and not news.stays else status
        try:
            self.write(job, Note(by.token, by.generation, sender, noted, stays))
        finally:  # even on a full disk, kill an old copy and free the space
            await self._end_older(by)
            old = [one for one in self.store.of(job) if one <= news.last and one not in news.keep]
            unwanted = old if status is None else list(self.store.of(job))
            await self._prune(job, sender, unwanted, min(news.keep, default=news.last) if status is None else None)
            await self.delete(job, unwanted)
        return self._standings(sender, [job])

    async def _end_older(self, by: Authority) -> None:
        copy = self._jobs.copies.get(by.job)
        if copy is None or not holds_copy(copy):
            return
        if copy.record is None:
            raise Refused("It is not known yet which copy of the job is here.")
        if copy.record.generation < by.generation:
            name = self._jobs.records.about(by.job).name or by.job[:8]
            self._context.cluster.event("ended", name, "an old copy here: the job was restored from a checkpoint")
            self.on_old_copy(copy)
            await self.discard(copy)

    async def discard(self, copy: LocalCopy) -> None:
        """Kill and forget the local copy of a job, without reporting an exit to its home."""
        copy.beginning, copy.machine.record = True, None  # it says nothing, not even "no copy", until it is dead
        for epoch in tuple(copy.pods):
            copy.pods.kill(epoch)
        await copy.pods.buried()
        await copy.close()
        self._jobs.events.dropped(copy.id)
        for images in tuple(self._jobs.images.glob(f"{copy.id}-*")):
            await asyncio.to_thread(shutil.rmtree, images, True)

    async def sweep(self) -> None:
        """Delete the checkpoints of jobs that ended while this node was away, and expired notes."""
        for job in await asyncio.to_thread(self.store.old_notes):
            self.store.forget_if_old(job)
        for job in tuple(self.store.entries):
            with contextlib.suppress(OSError, OmError):
                if (note := self.known(job)) is None:
                    continue
                told = (await self.survey(job, [note.home])).get(note.home)
                if told is not None and told.status is not None and told.generation >= note.generation:
                    await self._prune(job, note.home, list(self.store.of(job)), None)
                    await self.delete(job, self.store.of(job))
                    self.write(job, replace(note, generation=told.generation, status=told.status))

    # -- checkpoints

    async def room(self, owner: UserRunner) -> int:
        """Return how many more bytes of checkpoints fit into this owner's share of the disk."""
        if owner.account is None:
            return sys.maxsize
        own = await aside_bytes(self._jobs, owner)
        uid, free = owner.account.uid, free_bytes(self._context.paths.state)
        own += sum(self.store.size_of(job) for job in self.store.entries if self._about(job).uid == uid)
        return room_for(own, free, self._context.config.user_share) - self._coming[uid]

    @contextlib.asynccontextmanager
    async def filling(self, job: JobId, serial: Serial) -> AsyncIterator[Path]:
        """Create the directory for a new checkpoint, and delete it on exit unless `finish` was called."""
        if len(self.store.of(job)) >= 2 * MOST_KEPT:
            raise Refused(f"{self._context.info.name} keeps too many checkpoints of that job.")
        place = self.store.place(job, serial)
        bounded(place.mkdir)(mode=0o700)
        try:
            yield place
        finally:
            if serial not in self.store.of(job):
                await asyncio.to_thread(shutil.rmtree, place, True)

    async def finish(self, home: NodeId, by: Authority, entry: StoredCheckpoint) -> None:
        """Sync and register a checkpoint whose archive is written; raises `Refused` if the job has ended since."""
        await asyncio.to_thread(self.store.finish, entry)
        self.obey(home, by)
        self.store.add(entry)

    async def delete(self, job: JobId, serials: Iterable[Serial]) -> None:
        for serial in (serials := tuple(serials)):
            self.prospects.failed.pop((job, serial), None)
        for place in [self.store.remove(job, serial) for serial in serials]:
            await asyncio.to_thread(shutil.rmtree, place, True)

    async def _prune(self, job: JobId, home: NodeId, unwanted: list[Serial], oldest: Serial | None) -> None:
        """Delete what the undo logs of these checkpoints hold from before the `oldest` one that any node keeps."""
        manifests = [entry.manifest for serial, entry in self.store.of(job).items() if serial in unwanted]
        with contextlib.suppress(OmError, OSError):
            own = [one for one in manifests if self._context.me in (home, one.disk)]
            for directory in {found.directory for one in own if (found := list_of(one).undo_log)}:
                await owner_of(self._jobs, home, own[0]).do(log.prune, log.Pruning(directory, oldest))

    async def keep(self, home: NodeId, order: messages.KeepCheckpoint) -> None:
        """Fetch and store a checkpoint.  A node other than the job's home does so only if it could restore it."""
        await self._once((home, order.by, order.manifest.serial), lambda: self._keep(home, order))

    async def _keep(self, home: NodeId, order: messages.KeepCheckpoint) -> None:
        context, at = self._context, time.time() - order.age_s
        manifest = replace(order.manifest, job=order.by.job)
        owner, uid = owner_of(self._jobs, home, manifest), about_of(manifest).uid
        self.obey(home, order.by)
        if manifest.serial in self.store.of(manifest.job):
            return
        why_not = await self.prospects.ever(StoredCheckpoint(manifest, at), home, owner)
        if home != context.me and (why := why_not or context.settings.guests_why_not):
            raise Refused(f"It cannot be restored on {context.info.name}: {why}.", "See: omview checkpoints")
        async with self.filling(manifest.job, manifest.serial) as place:
            has_base = manifest.base is None or self.store.link_base(manifest.job, manifest.base, place)
            size = manifest.size_bytes + (0 if has_base else manifest.whole.size_bytes)
            need_room(place, size, await self.room(owner))
            self._coming[uid] += size
            try:
                await self._fetch(order, place, size, has_base)
                faults.point("checkpoint.fetched")
                await self.finish(home, order.by, StoredCheckpoint(manifest, at, why_not))
            finally:
                self._coming[uid] -= size

    async def _fetch(self, order: messages.KeepCheckpoint, place: Path, size: int, has_base: bool) -> None:
        context, source = self._context, order.source
        receiver = self._jobs.transfers.receiver(source, place, size)
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(receiver.close)
            address = await receiver.listen()
            send = messages.SendCheckpoint(order.by, order.manifest.serial, address, receiver.secret, has_base)
            sending = context.spawn(self._have_sent(source, send, receiver))
            stack.callback(sending.cancel)
            await receiver.connected()
            faults.point("checkpoint.fetching")
            await receiver.sealed()

    async def _have_sent(self, source: NodeId, order: messages.SendCheckpoint, receiver: ImageReceiver) -> None:
        with contextlib.suppress(OmError):  # the stream tells how it went
            try:
                await ask_long(self._context, source, order, Manifest)
            except Refused:  # no stream will come
                await receiver.close()

    def entry(self, by: Authority, serial: Serial) -> StoredCheckpoint:
        """Return a checkpoint if the caller has the job's token; raises `Refused`."""
        entry, note = self.store.of(by.job).get(serial), self.known(by.job)
        if entry is None or note is None or not hmac.compare_digest(note.token, by.token):
            raise Refused(f"{self._context.info.name} does not keep that checkpoint.", "See: omview checkpoints")
        return entry

    async def _send(self, sender: NodeId, order: messages.SendCheckpoint) -> Manifest:
        manifest = self.entry(order.by, order.serial).manifest
        if not trusted(self._jobs, sender, about_of(manifest).uid):  # each node that ever ran the job has its token
            text = f"{self._context.info.name} gives no checkpoints to {self._context.cluster.name(sender)}."
            raise Refused(text, "root there can add it to homes or may_host in config.toml.")
        if not order.address:
            return manifest
        place, rate = self.store.place(order.by.job, order.serial), self._context.config.move_rate
        stream = self._jobs.transfers.sender(sender, place, order.address, order.key, rate=rate)
        await stream.send_all([ARCHIVE] if order.has_base else files_of(manifest))
        return manifest


def holds_copy(copy: LocalCopy | None) -> bool:
    """Return whether a copy of the job is here, or may be."""
    return copy is not None and not copy.empty and (copy.record is None or copy.record.state is not CopyState.GONE)


def _kept(serial: Serial, entry: StoredCheckpoint, now: Prospect | None) -> Kept:
    """Describe a checkpoint; without a check `now`, by the one that was made when it was stored."""
    kind, why_not = now or Prospect("refused" if entry.why_not else "good", entry.why_not)
    return Kept(serial, entry.age_s, entry.manifest.size_bytes, entry.manifest.freeze_s, why_not, kind)


def _unchecked(standing: Standing) -> Standing:
    return replace(standing, kept=tuple(replace(one, why_not=LATE, prospect="refused") for one in standing.kept))


def _has_authority(sender: NodeId, by: Authority, known: Note) -> bool:
    same = (by.generation, sender) == (known.generation, known.home)
    return hmac.compare_digest(by.token, known.token) and (same or by.generation > known.generation)


def _stays(by: Authority, known: Note | None) -> bool:
    return known is not None and known.stays and known.generation == by.generation


def _ended(by: Authority, known: Note) -> bool:
    """Return whether the job has ended; the exit of a copy from an earlier generation does not count."""
    return known.status is not None and known.generation >= by.generation
