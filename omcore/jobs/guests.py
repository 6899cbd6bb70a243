"""Whether this node takes a guest, and the room that it keeps for one on its way."""

from __future__ import annotations

from omcore.errors import Refused
from omcore.handoff.messages import Prepare
from omcore.jobs.network_options import terms_of
from omcore.jobs.registry import Jobs
from omcore.language.node_settings import how_to_open
from omcore.runtime.context import Context

MOVES_IN = 6
"""Guests of one user that may be on their way to one node at the same time; it refuses more.

The last of ten arrives no sooner with 10 than with 6.  How many of them stand still at the same time:
`jobs/freeze_slots.py`.
"""
MOVES_IN_ALL = 4 * MOVES_IN


def guests_most(context: Context) -> int:
    """Guests at the same time: what was set, else what the configuration says."""
    most = context.settings.guests_most
    return most if most >= 0 else context.config.max_guests


def refuse_guest(jobs: Jobs) -> None:
    """Raises `Refused` where this node takes no guest now."""
    context = jobs.context
    name, why = context.info.name, context.settings.guests_why_not
    if why:
        raise Refused(f"{name} {why.removeprefix('it ')}.", how_to_open(name, context.settings))
    if len(jobs.held_roots()[1]) >= guests_most(context):
        raise Refused(
            f"{name} takes no more guests.", f"omview node {name} max-guests N; or max_guests in its config.toml"
        )


def reserve(jobs: Jobs, prepare: Prepare) -> None:
    """Keep room for a guest on its way; raises `Refused`."""
    name, reserved = jobs.context.info.name, jobs.reserved
    if jobs.criu is None:
        raise Refused(f"{name} has no CRIU.", "Run there: omview doctor --fix")
    for job in reserved.keys() - set(jobs.coming()):
        del reserved[job]
    user = terms_of(prepare.spec).user
    users = [whose for job, (whose, _) in reserved.items() if job != prepare.job]
    if users.count(user) >= MOVES_IN or len(users) >= MOVES_IN_ALL:
        raise Refused(f"{name} takes in {len(users)} jobs already.", "Try again in a moment.")
    if prepare.job not in jobs.homes:
        refuse_guest(jobs)
    if 2 * prepare.rss_bytes > jobs.room():
        raise Refused(
            f"{name} has no room: the move needs {2 * prepare.rss_bytes >> 20} MiB there.", "Choose another node."
        )
    reserved[prepare.job] = user, 2 * prepare.rss_bytes
