"""Load figures after MOSIX, with the constants of its Kerrighed port.

Load is runnable tasks per core and speed: 1.0 is one CPU-bound job on a core of speed 1.  Two filters make two figures
of it, each slow in the direction in which an error would do harm:

    local   x if x <= m else (5m + 3x)/8     rises slowly: a short peak sends nothing away
    export  x if x >= u else (7u + x)/8      falls slowly: a node that just became empty is not overrun

The local figure takes in the load of other programs only once that has lasted.
"""

from __future__ import annotations

from collections import deque

LASTS, OF_LAST = 16, 20
"""A load has lasted if this many of the latest samples show it.  A program may pause, and a sample may be late."""


class LastingLoad:
    """Tells the lasting part of a load from the part that may soon pass."""

    __slots__ = ("samples",)

    def __init__(self) -> None:
        self.samples = deque([0.0] * OF_LAST, maxlen=OF_LAST)

    def passing(self, load: float) -> float:
        """Add the `load` of the last second, and return how much of it has not lasted yet."""
        self.samples.append(load)
        return max(0.0, load - sorted(self.samples)[-LASTS])


class LoadFilters:
    """This node's local and exported load, updated once a second."""

    __slots__ = ("export", "local")

    def __init__(self) -> None:
        self.local: float = 0.0
        self.export: float = 0.0

    def feed(self, load: float, gone: float = 0.0, passing: float = 0.0) -> None:
        """Add the average `load` of the last second.  `gone` is the share of jobs known to have left or ended.

        For that share there is no need to wait whether the load stays low.  The `passing` share keeps guests away, but
        sends no job away.
        """
        lasting = load - passing
        self.local = lasting if lasting <= self.local else (5 * self.local + 3 * lasting) / 8
        export = max(0.0, self.export - gone)
        self.export = load if load >= export else (7 * export + load) / 8
