"""Forecasts the duration and benefit of a move, for the dialog.  Pure."""

from __future__ import annotations

import msgspec

from omcore.capture.temp_files.places import MOST_ENTRIES
from omcore.common.patience import patience
from omcore.decisions.config import FILL_BYTES_PER_S
from omcore.files.copies import size_of
from omcore.moves.driver.ahead import BYTES_PER_S, PLAIN, Outlook
from omcore.moves.driver.past_times import NOTHING, DurationParts, Learned
from omcore.protocol.messages import Examined
from omcore.types import Check, Forecast, LoadSample, NodeView, replace

FIXED_S = 0.10
"""Freeze of a job of no size: dump, restore and one exchange, measured by `make bench`."""
TASK_S = 0.02
"""Time to stop, dump, restore and resume each additional process."""
FILE_S = 0.0003
"""Time to save, create and read back each scratch file."""
THREAD_S, MAPPING_S, DESCRIPTOR_S, SOCKET_S = 0.002, 0.00008, 0.0005, 0.001
"""Time to save, restore and compare one of each.  A socket counts as a descriptor too."""
_USUAL_MAPPINGS, _USUAL_DESCRIPTORS = 100, 3  # of a process, which `FIXED_S` and `TASK_S` include
_MOST_COUNTED = 1 << 20
AROUND_S = 0.25
"""What a move takes beside the freeze: both checks, an empty pod at the destination, four exchanges."""
MOST_CROWDED = 20.0
"""The largest slowdown assumed relative to an idle node, since reported loads can be arbitrary."""
_GAINS = 1.05  # a smaller factor of speed counts as none


class Target(msgspec.Struct, frozen=True):
    """One node with its forecast; `gain` compares the speed the job would have there with now (1 = the same)."""

    forecast: Forecast
    gain: float


def freeze_s(rss_bytes: int, tasks: int = 1) -> float:
    """Estimate the freeze of a plain move from the job's resident size and number of processes."""
    return FIXED_S + rss_bytes / BYTES_PER_S + max(0, tasks - 1) * TASK_S


def extra_s(examined: Examined) -> float:
    """Estimate the time that a job's scratch files, threads, mappings and descriptors add to the freeze."""
    files = min(max(0, examined.scratch_files), MOST_ENTRIES)  # another node's figures
    counts, processes = examined.counts, max(1, examined.tasks)
    return (
        files * FILE_S
        + max(0, examined.scratch_bytes) / BYTES_PER_S
        + _beyond(counts.threads, processes) * THREAD_S
        + _beyond(counts.mappings, processes * _USUAL_MAPPINGS) * MAPPING_S
        + _beyond(counts.descriptors, processes * _USUAL_DESCRIPTORS) * DESCRIPTOR_S
        + _beyond(counts.sockets, 0) * SOCKET_S
    )


def _beyond(count: int, usual: int) -> int:
    return min(max(0, count - usual), _MOST_COUNTED)


def crowding(sample: LoadSample, tasks: float = 0.0, moves: int = 0) -> float:
    """Return the factor by which a node's load and speed slow a move, not counting the job's own `tasks`.

    `moves` counts the other moves in progress; each keeps about one core busy, which `sample` does not show yet.
    """
    cores = max(sample.cores, 0.01)
    return min(MOST_CROWDED, patience(sample.speed) * max(1.0, sample.load + (moves - tasks) / cores))


def expected(
    rss_bytes: int,
    tasks: int,
    crowd: float = 1.0,
    ahead: Outlook = PLAIN,
    extra: float = 0.0,
) -> tuple[DurationParts, DurationParts]:
    """Estimate a move's freeze and total time.  Load slows it by the factor `crowd`.  `extra`: see `extra_s`."""
    fixed = freeze_s(0, tasks) + ahead.spared_bytes / FILL_BYTES_PER_S + extra
    size = (rss_bytes - ahead.spared_bytes) / BYTES_PER_S
    frozen = DurationParts(fixed * crowd, size * crowd)
    return frozen, DurationParts((AROUND_S + fixed) * crowd, (size + ahead.copied_bytes / BYTES_PER_S) * crowd)


def share(load: float, speed: float) -> float:
    """Return the speed of one CPU-bound task at `load` tasks per core, including itself."""
    return speed / max(1.0, load)


def forecast(
    node: NodeView,
    source: NodeView | None,
    examined: Examined,
    here: bool,
    home: bool,
    reason: str,
    hint: str,
    checks: tuple[Check, ...] = (),
    learned: Learned = NOTHING,
    moves: int = 0,
    ahead: Outlook = PLAIN,
) -> Target:
    """Forecast moving the job to `node`, or staying if it is `here`; `checks` are those of that node.

    `learned`: how earlier moves went; `moves`: how many are under way.
    """
    sample = node.sample
    cores = max(sample.cores, 0.01)
    tasks = examined.load * (source.sample.cores if source else 1.0)
    load_with = sample.load if here else sample.load + tasks / cores
    before = share(source.sample.load, source.sample.speed) if source else 1.0
    gain = 1.0 if here else share(load_with, sample.speed) / max(before, 1e-6)
    if here:
        verdict = "it is here and at home" if home else "it is here"
    elif reason:
        verdict = ""
    elif gain > _GAINS:
        verdict = f"gains {min(999, round((gain - 1) * 100))}% speed"
    elif gain < 0.95:
        verdict = f"slower: {node.name} gets crowded" if load_with > 1 else f"slower: {round(cores, 2):g} cores only"
    else:
        verdict = "as fast as here"
    if home and not here and not reason:
        verdict += ", its home"
    crowd = crowding(sample, 0.0, moves)
    if source:
        crowd = max(crowd, crowding(source.sample, tasks, moves))
    frozen, total = expected(
        rss_bytes=examined.rss_bytes,
        tasks=examined.tasks,
        crowd=crowd,
        ahead=ahead,
        extra=extra_s(examined),
    )
    made = Forecast(
        node=node.number,
        ok=not reason and not here,
        load_now=sample.load,
        load_with=load_with,
        freeze_s=learned.freeze.of(frozen),
        mem_free_bytes=max(0, sample.mem_total_bytes - sample.mem_used_bytes),
        cores=cores,
        verdict=verdict,
        reason=reason,
        hint=hint,
        total_s=0.0 if here else max(learned.total.of(total), learned.freeze.of(frozen)),
        checks=checks,
        files_bytes=size_of(examined.copies),
        ahead_bytes=ahead.spared_bytes,
        ahead_why_not=ahead.why_not,
    )
    return Target(made, gain)


def plan_targets(targets: list[Target]) -> tuple[Forecast, ...]:
    """Sort the nodes' forecasts: best first, then the current node, then refusals.  Label the best if it gains."""
    able = sorted((t for t in targets if t.forecast.ok), key=lambda t: (-t.gain, t.forecast.load_with))
    rest = sorted((t for t in targets if not t.forecast.ok), key=lambda t: (bool(t.forecast.reason), t.forecast.node))
    found = [target.forecast for target in (*able, *rest)]
    if able and able[0].gain > _GAINS:
        found[0] = replace(found[0], verdict=f"best: {found[0].verdict}", best=True)
    return tuple(found)
