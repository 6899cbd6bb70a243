"""The node metrics that screen 1 can display, keyed by mosmon's letters, and grouping of nodes by name.  Pure."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable

import msgspec

from omcore.types import LoadSample, NodeState, NodeView
from omview import format as fmt


class Display(msgspec.Struct, frozen=True):
    """A node metric and how to draw it. `colour` is a colour token, or "load" to colour by level."""

    key: str
    title: str
    value: Callable[[LoadSample], float | None]
    form: Callable[[float | None], str]
    least: float  # minimum upper end of the scale
    colour: str = "load"
    log: bool = False

    def of(self, node: NodeView) -> float | None:
        """Return the metric of a node; None if it is unknown now."""
        return self.value(node.sample) if node.age_s is not None and node.state is not NodeState.LOST else None

    def drawn(self, value: float) -> float:
        """Return the value's place on the scale; a logarithmic one keeps 1.0 at 1.0."""
        return math.log2(1 + max(0.0, value)) if self.log else value


def _two(value: float | None) -> str:
    return fmt.UNKNOWN if value is None else f"{value:.2f}"


def _memory(sample: LoadSample) -> float | None:
    return 100 * sample.mem_used_bytes / sample.mem_total_bytes if sample.mem_total_bytes else None


def _gib(value: float | None) -> str:
    return fmt.gib(None if value is None else round(value * 1024**3))


DISPLAYS = {
    display.key: display
    for display in (
        Display("l", "Load per core", lambda sample: sample.load, fmt.load, 2.5),
        Display("L", "Load per core, logarithmic", lambda sample: sample.load, fmt.load, 2.5, log=True),
        Display("s", "Speed of a core", lambda sample: sample.speed, _two, 1.5, "own"),
        Display("M", "Memory in use, %", _memory, fmt.percent, 100.0, "mem"),
        Display("r", "Memory in use, GiB", lambda sample: sample.mem_used_bytes / 1024**3, _gib, 1.0, "mem"),
        Display("u", "CPU utilization, %", lambda sample: sample.cpu_percent, fmt.percent, 100.0, "calm"),
        Display(
            "i", "Time threads waited for a core, %", lambda sample: sample.wait_percent, fmt.percent, 100.0, "busybar"
        ),
    )
}


class NodeGroup(msgspec.Struct, frozen=True):
    """Nodes whose names differ only in their number."""

    prefix: str
    nodes: tuple[NodeView, ...]

    @property
    def label(self) -> str:
        """The group as a host list: `gpu[1-8]`."""
        numbers = [match[0] for node in self.nodes if (match := re.search(r"\d+$", node.name))]
        return f"{self.prefix}[{numbers[0]}-{numbers[-1]}]" if len(numbers) > 1 else self.nodes[0].name


def groups(nodes: Iterable[NodeView]) -> list[NodeGroup]:
    """Group neighbouring nodes with the same prefix, in their order."""
    found: list[tuple[str, list[NodeView]]] = []
    for node in nodes:
        prefix = re.sub(r"\d+$", "", node.name)
        if found and found[-1][0] == prefix:
            found[-1][1].append(node)
        else:
            found.append((prefix, [node]))
    return [NodeGroup(prefix, tuple(some)) for prefix, some in found]


HEAT = (0.1, 0.3, 0.55, 0.8, 1.05, 1.5, 2.2)
"""The loads per core at which a cell of the heat map takes the next colour."""


def heat(load: float) -> int:
    """Return the heat map's colour level for a load, from 0 (idle) to 7. From level 5 on, threads wait for a CPU."""
    return sum(load >= step for step in HEAT)
