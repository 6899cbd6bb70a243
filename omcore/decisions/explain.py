"""Explains to users why the balancer chose one job and not another.  It decides nothing."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from heapq import nlargest

from omcore.decisions import balancing_rules
from omcore.decisions.config import BalanceConfig
from omcore.decisions.facts import Candidate, Here, Seen
from omcore.types import JobId, Rule, Weighed

MOST = 8
"""Maximum number of jobs in an explanation, including the chosen one."""


def weigh(
    here: Here,
    load: float,
    jobs: Sequence[Candidate],
    seen: Sequence[Seen],
    config: BalanceConfig,
    rule: Rule,
    chosen: Candidate | None = None,
    busy: Mapping[JobId, str] | None = None,
) -> tuple[Weighed, ...]:
    """Return the chosen job first, then the others by their share of the node's load.

    `load` is the local figure; `busy` maps jobs that cannot be chosen just now to the reason.
    """
    usher, busy = rule is Rule.USHER, busy or {}
    lower = [] if usher else balancing_rules.less_loaded(load, seen, config)

    def size(job: Candidate) -> tuple[float, float]:
        return (job.rss_bytes, job.load) if usher else (job.load, job.cpu_s)

    def weighed(job: Candidate) -> Weighed:
        why = busy.get(job.id) or balancing_rules.why_stays(here, job, config, usher=usher)
        gain_s = None
        if not why and usher:
            why = _by_memory(here, job, seen, config, chosen)
        elif not why:
            options, most = balancing_rules.gain(here, load, job, lower, config)
            gain_s = most if options else None
            why = _by_load(job, chosen) if options else balancing_rules.why_files_hold(job, lower)
            why = why or "it would gain nothing elsewhere"
        return Weighed(job.id, job.load, job.rss_bytes, gain_s, why)

    first = () if chosen is None else (chosen,)
    others = nlargest(MOST - len(first), (job for job in jobs if job is not chosen), key=size)
    return tuple(weighed(job) for job in (*first, *others))


def _by_load(job: Candidate, chosen: Candidate | None) -> str:
    if chosen is None:
        return "it is left alone for now"
    if job is chosen:
        return "it would gain most"
    return "it would gain less" if job.priority == chosen.priority else "its priority is lower"


def _by_memory(
    here: Here, job: Candidate, seen: Sequence[Seen], config: BalanceConfig, chosen: Candidate | None
) -> str:
    if not balancing_rules.has_image_room(here, job, 0):
        return "its image would not fit beside it"
    if not balancing_rules.fits(job, seen, config):
        return "it fits nowhere else"
    if chosen is None:
        return "it is left alone for now"
    if job is chosen:
        return "its size fits the need best"
    if job.priority != chosen.priority:
        return "its priority is higher"
    return "it frees less" if job.rss_bytes < chosen.rss_bytes else "it is larger than needed"
