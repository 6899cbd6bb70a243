"""How busy processes were in the last minutes, recorded from the changes of the process list.  Pure."""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Mapping
from math import isnan, nan

from omcore.types import JobId, ProcDelta, ProcKey, ProcView

SPAN_S = 300.0


class Trail:
    """The CPU history of one process. Each value applies from its timestamp on; NaN means unknown."""

    def __init__(self) -> None:
        self._times, self._values = array("d"), array("f")

    def put(self, now: float, percent: float) -> None:
        """Record a CPU percentage that applies from `now` on."""
        times, values = self._times, self._values
        if times and now < times[-1]:  # the clock was set back
            del times[:], values[:]
        half = len(times) // 2
        if half >= 32 and times[half] < now - SPAN_S:
            del times[:half], values[:half]
        times.append(now)
        values.append(percent)

    def ended(self, now: float) -> bool:
        """Return True if the process's CPU use has been unknown for more than `SPAN_S` seconds."""
        return isnan(self._values[-1]) and self._times[-1] < now - SPAN_S

    def means(self, start: float, step_s: float, count: int) -> tuple[float | None, ...]:
        """Return the mean CPU percentage in `count` intervals of `step_s` from `start`; None where it is unknown."""
        sums, known = [0.0] * count, [0.0] * count
        end = start + count * step_s
        for index, (since, value) in enumerate(zip(self._times, self._values, strict=True)):
            until = min(end, self._times[index + 1] if index + 1 < len(self._times) else end)
            at = max(since, start)
            while at < until and not isnan(value):
                column = min(count - 1, int((at - start) / step_s))
                part = max(min(until, start + (column + 1) * step_s) - at, 1e-6)
                sums[column] += part * value
                known[column] += part
                at += part
        return tuple(total / part if part > 0 else None for total, part in zip(sums, known, strict=True))


class Trails:
    """The CPU histories of all processes seen active. The history of a job's root process continues across moves."""

    def __init__(self) -> None:
        self._trails: dict[ProcKey | JobId, Trail] = {}
        self._heard = self._tidied = 0.0

    def take(self, delta: ProcDelta, known: Mapping[ProcKey, ProcView], now: float) -> None:
        """Record the CPU use in one update of the process list. `known` holds the processes before the update."""
        if delta.full:  # a full list says nothing about the time since the last update
            told = set(delta.nodes)
            self._end((proc for key, proc in known.items() if key.node in told), self._heard)
        self._end((known[key] for key in delta.gone if key in known), now)
        for proc in delta.changed:
            trail = self._trails.get(_name(proc))
            if trail is None and proc.cpu_percent > 0:
                trail = self._trails[_name(proc)] = Trail()
            if trail is not None:
                trail.put(now, proc.cpu_percent)
        for key in delta.gone:
            self._trails.pop(key, None)
        if abs(now - self._tidied) > SPAN_S:
            self._trails = {name: trail for name, trail in self._trails.items() if not trail.ended(now)}
            self._tidied = now
        self._heard = now

    def pause(self) -> None:
        """Mark all CPU histories as unknown from the last update on, because updates have stopped."""
        for trail in self._trails.values():
            trail.put(self._heard, nan)

    def _end(self, some: Iterable[ProcView], now: float) -> None:
        for proc in some:
            if (trail := self._trails.get(_name(proc))) is not None:
                trail.put(now, nan)

    def columns(self, proc: ProcView, count: int, now: float) -> tuple[float | None, ...]:
        """Return the CPU of a process in percent of one core, oldest first, in at most `count` columns; () if idle."""
        trail = self._trails.get(_name(proc))
        if trail is None or count < 1:
            return ()
        step = max(1, -(-int(SPAN_S) // count))
        columns = int(SPAN_S) // step
        return trail.means((int(now) // step - columns) * step, float(step), columns)


def _name(proc: ProcView) -> ProcKey | JobId:
    return proc.job if proc.root and proc.job else proc.key
