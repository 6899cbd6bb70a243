"""Load figures after MOSIX, with the constants of its Kerrighed port.

Load is runnable tasks per core and speed: 1.0 is one CPU-bound job on a core of speed 1.  Two filters make two figures
of it, each slow in the direction in which an error would do harm:

    local   x if x <= m else (5m + 3x)/8     rises slowly: a short peak sends nothing away
    export  x if x >= u else (7u + x)/8      falls slowly: a node that just became empty is not overrun
"""

from __future__ import annotations


class LoadFilters:
    """This node's local and exported load, updated once a second."""

    __slots__ = ("export", "local")

    def __init__(self) -> None:
        self.local: float = 0.0
        self.export: float = 0.0

    def feed(self, load: float, gone: float = 0.0) -> None:
        """Add the average `load` of the last second.  `gone` is the share of jobs known to have left or ended.

        For that share there is no need to wait whether the load stays low.
        """
        self.local = load if load <= self.local else (5 * self.local + 3 * load) / 8
        export = max(0.0, self.export - gone)
        self.export = load if load >= export else (7 * export + load) / 8
