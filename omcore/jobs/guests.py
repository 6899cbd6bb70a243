"""Decides whether this node accepts another guest or job of a user."""

from __future__ import annotations

import resource

from omcore.errors import IN_A_MOMENT, NEEDS_CRIU, TRANSIENT, Refused
from omcore.handoff.messages import Prepare
from omcore.jobs.registry import Jobs
from omcore.language.node_settings import how_to_open
from omcore.runtime.context import Context
from omcore.runtime.user_shares import room_for
from omcore.types import JobId
from omcore.users.rules import ROOT

MOVES_IN = 6
"""The maximum number of one user's guests that may be moving to a node at once.

The last of ten jobs arrives no sooner with 10 than with 6.  `freeze_slots.py` limits how many are frozen.
"""
MOVES_IN_ALL = 4 * MOVES_IN
LEAST_GUESTS, GUESTS_PER_CORE = 64, 2
"""The default limit.  One user of a system engine gets only a share of it, and must still be able to fill all cores."""
MOST_RECORDS = 10_000
JOB_DESCRIPTORS = 8  # that the engine holds for a job: journal, logs, pod, terminal


def guests_most(context: Context) -> int:
    """Return the maximum number of guests: the node setting if present, otherwise the configured value."""
    if context.settings.guests_most >= 0:
        return context.settings.guests_most
    most = context.config.max_guests
    return max(LEAST_GUESTS, int(GUESTS_PER_CORE * context.sample.cores)) if most == "auto" else most


def refuse_guest(jobs: Jobs, job: JobId, user: str) -> None:
    """Raise `Refused` if this node cannot accept another guest of this user now."""
    context = jobs.context
    name, why = context.info.name, context.settings.guests_why_not
    if why:
        raise Refused(f"{name} {why.removeprefix('it ')}.", how_to_open(name, context.settings))
    if len(jobs.held_roots()[1]) >= guests_most(context):
        raise Refused(
            f"{name} takes no more guests.", f"omview node {name} max-guests N; or max_guests in its config.toml"
        )
    if jobs.permissions.system:
        here = (one for one, copy in jobs.copies.items() if copy.beginning or copy.root_pid())
        guests = {*here, *jobs.coming()} - {job, *jobs.homes}
        users = [jobs.records.about(one).user for one in guests]
        _check_share(context, users.count(user), guests_most(context) - len(users), "guests")
        _check_records(jobs, user)


def refuse_job(jobs: Jobs, uid: int) -> None:
    """Raise `Refused` if a user of a system engine has used up their share of this home's jobs."""
    if jobs.permissions.system and uid != ROOT:
        uids = [home.meta.uid for home in jobs.homes.values() if not home.ended.is_set() or home.needed]
        places = resource.getrlimit(resource.RLIMIT_NOFILE)[0] // JOB_DESCRIPTORS
        _check_share(jobs.context, uids.count(uid), places - len(uids), "jobs")
        _check_records(jobs, uid)


def _check_records(jobs: Jobs, whose: int | str) -> None:
    """Limit a user's move records.  None can be dropped early, or a late message could revive an old copy."""
    if (count := jobs.remembered.get(whose, 0)) >= MOST_RECORDS:
        text = f"{jobs.context.info.name} keeps the records of {count:,} of your jobs that moved in the last hour."
        raise Refused(text, "Try again in some minutes.")


def _check_share(context: Context, own: int, free: int, what: str) -> None:
    """Raise `Refused` unless the user may take another free slot.  The last is kept for users who have none."""
    if own and room_for(own, free, context.config.user_share) < 1:
        text = f"{context.info.name} has {own} of your {what}, and keeps its other places for other users."
        raise Refused(text, "Wait until one has ended; or ask root there to raise user_share in config.toml.")


def refuse_move(jobs: Jobs, prepare: Prepare, user: str, peak_bytes: int) -> None:
    """Raise `Refused` if this node cannot receive a job now whose move takes `peak_bytes` of memory."""
    name = jobs.context.info.name
    if jobs.criu is None:
        raise Refused(f"{name} has no CRIU.", "Run there: omview doctor --fix", code=NEEDS_CRIU)
    users = [one.user for one in jobs.admission.moving().values()]
    if users.count(user) >= MOVES_IN or len(users) >= MOVES_IN_ALL:
        raise Refused(f"{name} is receiving {len(users)} jobs already.", IN_A_MOMENT, code=TRANSIENT)
    if prepare.job not in jobs.homes:
        refuse_guest(jobs, prepare.job, user)
    if peak_bytes > jobs.room():
        raise Refused(f"{name} has no room: the move needs {peak_bytes >> 20} MiB there.", "Choose another node.")
