"""Converts the load board into the node descriptions used for balancing, placement and draining."""

from __future__ import annotations

from random import Random

from omcore.decisions.facts import Seen
from omcore.runtime.context import Context
from omcore.runtime.node_views import no_guests
from omcore.types import LoadSample, NodeState
from omcore.types.balance import Price


def seen_nodes(
    context: Context, most: int | None = None, rng: Random | None = None, and_back: bool = False
) -> tuple[Seen, ...]:
    """Return all other nodes that have reported their load, or a random sample of `most` of them.

    With `and_back`, a node from which no job could return here counts as closed.
    """
    cluster, me = context.cluster, context.info.number
    rows = [row for row in context.gossip.view(context.now()) if row[0] != me and row[0] in cluster.numbers]
    if most is not None and rng is not None and len(rows) > most:
        rows = rng.sample(rows, most)
    found, prices = [], {price.node: price for price in context.settings.prices}
    for number, state, sample, age_s in rows:
        if sample is None or age_s is None:
            continue
        info = cluster.infos[cluster.numbers[number]]
        why_not = no_guests(context, info)
        if state is not NodeState.UP:
            why_not = f"it is {state.value}"
        elif info.settings.quiet:
            why_not = "it takes no part in balancing (quiet)"
        elif and_back and () < context.info.criu < info.criu:
            why_not = why_not or "its CRIU is newer, so there is no way back"
        found.append(seen_node(number, sample, age_s, why_not, prices.get(number)))
    return tuple(found)


def seen_node(number: int, sample: LoadSample, age_s: float, why_not: str, price: Price | None = None) -> Seen:
    """Describe a node by its load report.  `why_not` says why it takes no jobs; "" if it does."""
    return Seen(
        number=number,
        load=sample.load / sample.speed,
        age_s=age_s,
        cores=sample.cores,
        speed=sample.speed,
        mem_total_bytes=sample.mem_total_bytes,
        mem_free_bytes=max(0, sample.mem_total_bytes - sample.mem_used_bytes),
        open=not why_not,
        why_not=why_not,
        price=price,
    )
