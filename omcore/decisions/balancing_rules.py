"""The rules of balancing: which job should leave, and where it could go.  Memory comes before load.

Load: after MOSIX a job may go where the load, plus `margin` times what the job would add there, is still less than
here.  The job that gains most by the age rule (Harchol-Balter & Downey 1996) goes: on average a job will use as much
CPU time as it has used so far, so it gains

    cpu_s * (pace here - pace there) - cost

where pace is how long a second of work takes, with the waits for its home's files.  A job that would wait for those
longer than it computes goes to no node that lacks them.  Without a gain nothing goes.  Between two nodes of one core
and speed 1 that is age * (n - m) - cost, with n jobs here and m there, the moved one included.

Memory: a node short of memory sends away the smallest job that makes enough room, to the node where it fits best,
whatever the loads (Barak & Braverman 1997/98).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

import msgspec

from omcore.decisions.config import BalanceConfig
from omcore.decisions.facts import Candidate, Here, Seen
from omcore.types import Considered, Rule, Thought

LEAST_LOAD = 0.25  # moving a job with less load does not help
LEAST_NEED = 0.05  # share of memory to free when the shortage shows as pressure (PSI) rather than usage
SOON_S = 5.0  # look-ahead for memory growth: the time a job needs to leave
REST = 3.0  # after a move, a job stays for this multiple of the move's cost

_OTHER_PROCESSOR = "none from this job's kind of processor"
_NO_FILES = "it lacks the job's files, and cannot get them from its home"
WAITS_FOR_FILES = "it would mostly wait for its home's files"
MOSTLY_FILES = 1.0  # seconds of waiting for each second of CPU time


class MoveProposal(msgspec.Struct, frozen=True):
    """A job that should leave, and the nodes that could take it; best first if the rule has an order."""

    rule: Rule
    job: Candidate
    gain_s: float | None
    options: tuple[Seen, ...]
    considered: tuple[Considered, ...]


def is_short(here: Here, coming_free_bytes: int, config: BalanceConfig) -> bool:
    """Return True if this node will be short of memory even after the departing jobs have left."""
    if here.mem_total_bytes <= 0:
        return False
    free = (here.mem_free_bytes + coming_free_bytes) / here.mem_total_bytes
    if free < config.usher_until:
        free -= SOON_S * here.mem_falling_bps / here.mem_total_bytes
    waits = here.mem_wait_percent is not None and here.mem_wait_percent > config.usher_wait
    return free < config.usher_free or (waits and not coming_free_bytes)


def by_memory(
    here: Here, coming_free_bytes: int, jobs: Iterable[Candidate], seen: Sequence[Seen], config: BalanceConfig
) -> MoveProposal | None:
    """Propose a move to free memory: the smallest job that suffices, or the largest that fits; low priority first."""
    total, free = here.mem_total_bytes, here.mem_free_bytes + coming_free_bytes
    need = max(config.usher_until * total - free, LEAST_NEED * total)
    able = [
        job
        for job in jobs
        if not why_stays(here, job, config, usher=True) and has_image_room(here, job, coming_free_bytes)
    ]
    enough = sorted((job for job in able if job.rss_bytes >= need), key=lambda job: (job.priority, job.rss_bytes))
    less = sorted((job for job in able if job.rss_bytes < need), key=lambda job: (job.priority, -job.rss_bytes))
    for job in [*enough, *less]:
        fitting = fits(job, seen, config)
        if fitting and job.rss_bytes:
            fitting.sort(key=lambda node: node.mem_free_bytes)
            return MoveProposal(
                Rule.USHER, job, None, tuple(fitting), considered(job, seen, fitting, lambda node: Thought.NO_ROOM)
            )
    return None


def by_load(
    here: Here, load: float, jobs: Iterable[Candidate], seen: Sequence[Seen], config: BalanceConfig
) -> MoveProposal | None:
    """Return the job that gains most by leaving, with all nodes that could take it; high priorities first.

    `load` is the local figure of this node.
    """
    lower = less_loaded(load, seen, config)
    best: MoveProposal | None = None
    if not lower:
        return None
    for job in jobs:
        if why_stays(here, job, config, usher=False):
            continue
        options, most = gain(here, load, job, lower, config)
        if options and (best is None or (job.priority, most) > (best.job.priority, best.gain_s or 0.0)):
            best = MoveProposal(Rule.BALANCE, job, most, tuple(options), ())
    if best is None:
        return None
    job, options = best.job, list(best.options)
    return MoveProposal(
        best.rule,
        job,
        best.gain_s,
        best.options,
        considered(job, seen, options, lambda n: _why_not(load, job, n, config)),
    )


def less_loaded(load: float, seen: Sequence[Seen], config: BalanceConfig) -> list[Seen]:
    """Return the nodes to which a job could be worth moving from a node with this load."""
    least = config.margin * LEAST_LOAD
    return [node for node in seen if node.open and node.load + least / node.capacity < load]


def gain(
    here: Here, load: float, job: Candidate, lower: Sequence[Seen], config: BalanceConfig
) -> tuple[list[Seen], float]:
    """Return the nodes where a job would gain, and the greatest gain in seconds after the cost of its move."""
    at_pace = _pace(load, here.speed) + job.files.wait_on(here.number)
    options: list[Seen] = []
    most = 0.0
    for node in lower:
        adds = job.load / node.capacity
        if load <= node.load + config.margin * adds or not job.may_go(node.number):
            continue
        if (wait_s := job.files.wait_on(node.number)) >= MOSTLY_FILES:
            continue
        freeze_s = config.cost_s(job.rss_bytes, node.price, job.spared_bytes)
        gain_s = job.cpu_s * (at_pace - _pace(node.load + adds, node.speed) - wait_s) - freeze_s
        if gain_s > 0 and has_room(node, job.rss_bytes, config):
            options.append(node)
            most = max(most, gain_s)
    return options, most


def fits(job: Candidate, seen: Sequence[Seen], config: BalanceConfig) -> list[Seen]:
    """Return the nodes that have memory for a job and that its settings allow."""
    return [node for node in seen if node.open and job.may_go(node.number) and has_room(node, job.rss_bytes, config)]


def has_image_room(here: Here, job: Candidate, leaving_bytes: int) -> bool:
    """Return True if this node has memory for a job's image beside the job, and for those of jobs that are leaving.

    Otherwise the kernel would kill processes.
    """
    return here.image_room_bytes is None or job.rss_bytes - job.streamed_bytes <= here.image_room_bytes - leaving_bytes


def has_room(node: Seen | Here, rss_bytes: int, config: BalanceConfig) -> bool:
    """Return True if the node would still have enough free memory after accepting a job of this size."""
    total = node.mem_total_bytes
    return total <= 0 or node.mem_free_bytes - rss_bytes >= config.usher_until * total


def considered(
    job: Candidate, seen: Sequence[Seen], options: Sequence[Seen], why_not: Callable[[Seen], Thought]
) -> tuple[Considered, ...]:
    """Return for each node whether it could take this job, or why not, for display."""
    good = {node.number for node in options}
    found = []
    for node in seen:
        if node.number in good:
            thought = Thought.ACCEPTABLE
        elif not node.open or node.number in job.unfit | job.files.closed:
            thought = Thought.CLOSED
        elif not job.may_go(node.number):
            thought = Thought.NOT_ALLOWED
        else:
            thought = why_not(node)
        why = node.why_not if not node.open else _against(job, node, thought)
        with_it = node.load + job.load / node.capacity
        found.append(Considered(node.number, node.load, node.age_s, thought, why, with_it))
    return tuple(found)


def _against(job: Candidate, node: Seen, thought: Thought) -> str:
    if node.number in job.unfit:
        return _OTHER_PROCESSOR
    if node.number in job.files.closed:
        return _NO_FILES
    return WAITS_FOR_FILES if thought is Thought.NO_GAIN and job.files.wait_on(node.number) >= MOSTLY_FILES else ""


def why_files_hold(job: Candidate, nodes: Sequence[Seen]) -> str:
    """Return why the job's files keep it from all of these nodes; "" if they do not, or if there is none."""
    able = [node for node in nodes if node.number not in job.files.closed]
    if nodes and not able:
        return "no other node has its files, or can get them from its home"
    is_held = able and all(job.files.wait_on(node.number) >= MOSTLY_FILES for node in able)
    return f"{WAITS_FOR_FILES} elsewhere" if is_held else ""


def _why_not(load: float, job: Candidate, node: Seen, config: BalanceConfig) -> Thought:
    if load <= node.load + config.margin * job.load / node.capacity:
        return Thought.BUSY
    return Thought.NO_GAIN if has_room(node, job.rss_bytes, config) else Thought.NO_ROOM


def _pace(load: float, speed: float) -> float:
    """Return the seconds that a second of work takes at this load; no core is faster than its speed."""
    return max(1.0 / speed, load)


def why_stays(here: Here, job: Candidate, config: BalanceConfig, *, usher: bool) -> str:
    """Return why a job must stay on this node regardless of destination; "" if it may leave."""
    if job.pinned:
        return job.pinned
    if here.stay or (here.lstay and not job.guest):
        return "this node keeps it (stay)" if here.stay else "this node keeps its own jobs (lstay)"
    if job.moves_left == 0:
        return "it has reached its limit of moves per hour"
    if not usher and job.scattered:
        return "its busy processes can go one by one"
    if not usher and job.near_files:
        return "it should stay near its files"
    if not usher and job.load < LEAST_LOAD:
        return "it seldom runs: a move cannot help"
    rest_s = config.stay_s if usher else max(config.stay_s, REST * config.cost_s(job.rss_bytes))
    if job.moved_s is None or job.moved_s >= rest_s:
        return ""
    return f"it has just arrived and stays {rest_s - job.moved_s:.0f} s more"
