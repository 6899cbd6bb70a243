"""`sinfo`: shows the cluster as one partition."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from omcore.engine.launch import connect_or_start
from omcore.language.hostlist import fold
from omcore.types import NodeState, NodeView
from omview.cli.connect import first_view
from omview.cli.slurm.layout import Format, show
from omview.cli.slurm.options import Options, unsupported
from omview.own_slurm import CLUSTER

USAGE = "sinfo [OPTIONS]"
OPTIONS = Options("o,format= h,noheader a,all")
USUAL = "%9P %.5a %.10l %.6D %.6t %N"
_SHORT = {"mixed": "mix", "drained": "drain"}


def _state(node: NodeView) -> str:
    if node.state is NodeState.LOST:
        return "down"
    if node.info.settings.drain:
        return "drained"
    return "mixed" if node.sample.jobs_here or node.sample.jobs_guest else "idle"


def _cores(node: NodeView) -> int:
    return max(1, int(node.sample.cores + 0.01))  # as the queue counts them


_FIELDS: dict[str, tuple[str, Callable[[list[NodeView]], str]]] = {
    "P": ("PARTITION", lambda _: f"{CLUSTER}*"),
    "R": ("PARTITION", lambda _: CLUSTER),
    "a": ("AVAIL", lambda _: "up"),
    "l": ("TIMELIMIT", lambda _: "infinite"),
    "t": ("STATE", lambda nodes: _SHORT.get(_state(nodes[0]), _state(nodes[0]))),
    "T": ("STATE", lambda nodes: _state(nodes[0])),
    "n": ("HOSTNAMES", lambda nodes: nodes[0].name),
    "c": ("CPUS", lambda nodes: str(_cores(nodes[0]))),
    "m": ("MEMORY", lambda nodes: str(nodes[0].sample.mem_total_bytes >> 20)),
    "G": ("GRES", lambda nodes: f"gpu:{nodes[0].info.queue_gpus}" if nodes[0].info.queue_gpus else "(null)"),
    "p": ("PRIO_TIER", lambda _: "1"),
    "D": ("NODES", lambda nodes: str(len(nodes))),
    "N": ("NODELIST", lambda nodes: fold(node.name for node in nodes)),
}
_OF_SEVERAL = "DN"


def main(words: list[str]) -> int:
    """Print a line for each set of nodes that are alike in the fields of the format."""
    given = OPTIONS.parse(words)
    if given.rest:
        raise unsupported(f"the argument {given.rest[0]}")
    form = Format(given.get("format", USUAL), _FIELDS)
    alike: dict[tuple[str, ...], list[NodeView]] = {}
    for node in asyncio.run(_nodes()):
        cells = tuple(_FIELDS[letter][1]([node]) for letter in form.letters if letter not in _OF_SEVERAL)
        alike.setdefault(cells, []).append(node)
    show([] if "noheader" in given else [form.line(_FIELDS[letter][0] for letter in form.letters)])
    show(form.line(_FIELDS[letter][1](nodes) for letter in form.letters) for nodes in alike.values())
    return 0


async def _nodes() -> list[NodeView]:
    async with await connect_or_start() as client:
        return sorted((await first_view(client)).nodes, key=lambda node: node.number)
