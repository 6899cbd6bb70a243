"""How much room a node has: its free cores and memory, as words and as a meter."""

from __future__ import annotations

import math

from omcore.types import NodeView
from omview import format as fmt
from omview.widgets.sheet import Ink

LONG, SHORT = 29, 25  # columns that the wordings of `room` need


def free_cores(node: NodeView) -> float:
    """Return how many cores are neither busy nor reserved; whole ones, unless the node itself has a fraction."""
    sample = node.sample
    reserved = node.gauges.reserved.cores if node.gauges and node.gauges.reserved else 0
    free = max(0.0, sample.cores - max(sample.load * sample.cores, reserved))
    return round(free) if sample.cores % 1 == 0 else min(sample.cores, round(free, 1))


def free_bytes(node: NodeView) -> int:
    """Return how much memory is available."""
    return max(0, node.sample.mem_total_bytes - node.sample.mem_used_bytes)


def cores_ink(node: NodeView, between: str = "/") -> Ink:
    """Format the free cores and all cores: `14/16`."""
    free = free_cores(node)
    return [(fmt.cores(free), "mem b" if free else "muted"), (between + fmt.cores(node.sample.cores), "muted")]


def room(node: NodeView, width: int) -> Ink:
    """Format the free cores and memory for this many columns: `14 of 16 cores, 100 GiB free`."""
    free = free_bytes(node)
    size = fmt.size(free) if width >= LONG else fmt.mem(free)
    cores = " core" if node.sample.cores == 1 else " cores"
    between, comma = (" of ", ", ") if width >= SHORT else ("/", " ")
    return [*cores_ink(node, between), (cores + comma, "muted"), (size, "text b"), (" free", "muted")]


def meter(node: NodeView, most_cores: float, width: int) -> Ink:
    """Return a cell for each core, hollow if it is free.  If the largest node would not fit, a cell is several."""
    each = math.ceil(most_cores / max(1, width)) or 1
    cells = math.ceil(node.sample.cores / each)
    free = round(cells * free_cores(node) / (node.sample.cores or 1))
    return [("▮" * (cells - free), "calm"), ("▯" * free, "mem")]
