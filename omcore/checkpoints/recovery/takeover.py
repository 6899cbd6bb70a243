"""Makes a keeper the home of a job that was lost together with its home, once a user confirms that."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterable

from omcore.checkpoints.recovery import verdict
from omcore.checkpoints.recovery.keeper import Keeper, holds_copy
from omcore.checkpoints.recovery.owners import about_of
from omcore.checkpoints.recovery.protected import LEDGER, Counted, Ledger
from omcore.checkpoints.recovery.restart import choose, risk_of
from omcore.checkpoints.recovery.slow_requests import ASK_S
from omcore.checkpoints.recovery.store import Note, StoredCheckpoint, write_synced
from omcore.errors import PeerUnreachable, Refused, UsageError
from omcore.handoff.records import Duty, End, Epoch, How, Journal, Leftover
from omcore.jobs.checkpoint_options import check_checkpoints
from omcore.jobs.home.home_job import HomeJob
from omcore.jobs.job_settings import JobSettings
from omcore.jobs.network_options import NetworkOptions, checked
from omcore.jobs.registry import Jobs
from omcore.jobs.store import Meta
from omcore.moves.driver.takeover import meta_of
from omcore.protocol.codec import pack, unpack
from omcore.protocol.messages import AskStandings, Standing, Standings
from omcore.protocol.requests import Restore
from omcore.types import NodeId, RestorePlan, replace

LEAP = 16
"""Generations that a new home skips, because the old home may have used some that no keeper knows of.

The new home adds its node number, so that one wins if two nodes take over without reaching each other.
"""


class KeeperTakeover:
    """Takes over jobs of which this node keeps a checkpoint."""

    def __init__(self, jobs: Jobs, settings: JobSettings, keeper: Keeper) -> None:
        self._jobs = jobs
        self._context = jobs.context
        self._settings = settings
        self._keeper = keeper

    async def inherit(self, request: Restore) -> RestorePlan:
        """Become the job's home and mark the job lost; with `dry`, only plan.  Raises `OmError` or OSError."""
        if request.job in self._keeper.claiming:
            raise Refused("It is being restored already.", "See: omview jobs")
        # Before anybody is asked: of two nodes that both want it, at least one hears of the other.
        self._keeper.claiming.add(request.job)
        try:
            return await self._inherit(request)
        finally:
            self._keeper.claiming.discard(request.job)

    async def _inherit(self, request: Restore) -> RestorePlan:
        context, job = self._context, request.job
        if not request.dry and (note := self._keeper.known(job)) and context.is_lost(note.home):
            with contextlib.suppress(PeerUnreachable):  # it may be back before the gossip says so
                await context.ask(note.home, AskStandings(job), Standings, ASK_S / 2)
                raise Refused(f"Its home {context.cluster.name(note.home)} is back.", "See: omview jobs")
        survey = await self._keeper.survey(job, self._keeper.workers())
        entries, note, ours = self._keeper.store.of(job), self._keeper.known(job), survey.get(context.me)
        if not entries or note is None or ours is None:
            raise Refused(f"{context.info.name} keeps no checkpoint of that job.", "See: omview checkpoints")
        survey[context.me] = replace(ours, holds=holds_copy(self._jobs.copies.get(job)))
        last = verdict.latest(survey) or ours
        silent = self._judge(survey, last, ours.name)
        choice = choose(verdict.keepers(survey), request.number)
        if not request.on and all(kept.why_not for kept in choice.keepers.values()):
            why = next(iter(choice.keepers.values())).why_not
            raise Refused(
                f"No node with its checkpoint can run {ours.name}: {why}.", "It resumes when its home is back."
            )
        ages = (context.gossip.board.age(context.cluster.number(node), context.now()) or 0.0 for node in silent)
        idle_s = min(ages, default=0.0)
        text = f"{context.info.name} becomes the home of {ours.name}, which resumes from {choice.cost(idle_s)}."
        plan = RestorePlan(f"{text} Its earlier output stays at its old home.", risk_of(context, silent))
        if not request.dry:
            if not request.sure:
                raise Refused(f"The home of {ours.name} does not answer.", f"If it is off: omview restore {ours.name}")
            meta = self._meta(entries.get(choice.serial) or entries[min(entries)])
            self._become(meta, note.token, last, replace(ledger_of(survey, silent), suspects=frozenset(silent)))
        return plan

    def _judge(self, survey: verdict.Survey, last: Standing, name: str) -> tuple[NodeId, ...]:
        """Return the silent nodes that a user must confirm are off: the job may have moved to any of them."""
        context = self._context
        found = verdict.judge(survey, last.generation, (last.home, *self._keeper.workers()))
        if found.status is not None:
            raise UsageError(f"{name} has ended, and cannot be restored.", "See: omview jobs --all")
        if found.holder is not None:
            text = f"{name} is not lost: {context.cluster.name(found.holder)} has it."
            raise Refused(text, f"If its home is permanently gone: omview resolve {name} takeover")
        if last.home in survey and last.home != context.me:
            raise Refused(f"Its home {context.cluster.name(last.home)} answers.", "See: omview jobs")
        return found.silent

    def _meta(self, entry: StoredCheckpoint) -> Meta:
        about, network = about_of(entry.manifest), checked(unpack(entry.manifest.ties, NetworkOptions))
        if about.checkpoints is None:
            raise Refused("That checkpoint's job does not have checkpoints enabled.")
        check_checkpoints(self._jobs, about.checkpoints, network)
        meta = meta_of(entry.manifest.job, replace(about, noted=entry.at), network, self._settings)
        return replace(meta, began=entry.manifest.acked, uid=about.uid if self._jobs.permissions.system else meta.uid)

    def _become(self, meta: Meta, token: bytes, last: Standing, ledger: Ledger) -> None:
        context, jobs = self._context, self._jobs
        generation = last.generation + LEAP + context.info.number % 1024
        before = () if last.home == context.me else (last.home,)
        depose = tuple(Leftover(Epoch(generation, 0), node, Duty.DEPOSE) for node in before)
        end = End(How.LOST, text=f"the user confirmed that {context.cluster.name(last.home)} is off")
        journal = Journal(
            job=meta.id,
            generation=generation,
            owner=context.me,
            epoch=Epoch(generation, 1),
            last=0,
            token=token,
            move=None,
            leftovers=depose,
        )
        self._keeper.write(meta.id, Note(token, generation, context.me))
        if (old := jobs.homes.pop(meta.id, None)) is not None:  # this node was its home once
            old.close()
        write_synced(jobs.homes_store.directory(meta.id) / LEDGER, pack(ledger))
        jobs.homes_store.save(meta)
        jobs.homes[meta.id] = HomeJob(jobs, meta, replace(journal, end=end, before=before), new=False)
        context.audit.note("taken over", job=meta.id, home=context.cluster.name(last.home), generation=generation)


def ledger_of(survey: verdict.Survey, silent: Iterable[NodeId]) -> Ledger:
    """Build a new home's record of checkpoints from the keepers' replies.  `silent` nodes count as keepers, too."""
    counted = tuple(
        Counted(serial, time.time() - min(kept.age_s for kept in keepers.values()), tuple(keepers))
        for serial, keepers in verdict.keepers(survey).items()
    )
    keepers = frozenset(node for one in counted for node in one.keepers) | set(silent)
    return Ledger(max((one.serial[1] for one in counted), default=0), counted, keepers)
