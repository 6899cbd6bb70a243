"""Builds this node's view of all nodes, for display and for job placement."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from omcore.runtime import updates
from omcore.runtime.context import Context
from omcore.types import JobView, LoadSample, NodeId, NodeInfo, NodeState, NodeView


def node_views(context: Context, jobs: Iterable[JobView] = ()) -> tuple[NodeView, ...]:
    """Return a view of each node, sorted by number.  `jobs` is used only to count each node's locked jobs."""
    locked = Counter(job.node for job in jobs if job.locked)
    names = context.cluster.names()
    seen = {number: (state, sample, age) for number, state, sample, age in context.gossip.view(context.now())}
    newest = updates.newest(context.cluster.infos.values(), context.info)
    return tuple(
        _view(context, number, node, name=names[node], seen=seen.get(number), locked=locked[number], newest=newest)
        for number, node in sorted(context.cluster.numbers.items())
    )


def _view(
    context: Context,
    number: int,
    node: NodeId,
    name: str,
    seen: tuple[NodeState, LoadSample | None, float | None] | None,
    locked: int,
    newest: NodeInfo,
) -> NodeView:
    info = context.cluster.infos[node]
    state, sample, age = seen or (NodeState.STALE, None, None)
    if node == context.me:
        state, sample, age = NodeState.UP, context.sample, max(0.0, age or 0.0)
    why = no_guests(context, info)
    return NodeView(
        id=node,
        number=number,
        name=name,
        state=state,
        me=node == context.me,
        age_s=age,
        sample=sample or LoadSample(),
        info=info,
        locked_jobs=locked,
        can_guest=not why,
        why_not=why,
        gauges=None if state is NodeState.LOST else context.gauges.get(node),
        needs_update=updates.is_older(info, newest),
    )


def update_warnings(context: Context) -> tuple[str, ...]:
    """Return a line about the nodes that need an update, if there are any."""
    infos = context.cluster.infos.values()
    newest = updates.newest(infos, context.info)
    old = sorted((one for one in infos if updates.is_older(one, newest)), key=lambda one: one.number)
    if not old:
        return ()
    who = f"{old[0].name} and {len(old) - 1} more need" if old[1:] else f"{old[0].name} needs"
    return (f"{who} an update. {updates.how_to_update(old[0], newest, system=context.kind == 'system')}",)


def no_guests(context: Context, info: NodeInfo) -> str:
    """Return why a node takes no guests from this one; "" if it does."""
    if refusal := context.other_release(info.id):
        why = "it needs an update" if updates.is_older(info, context.info) else "it has a newer omview"
        return f"{why}. {refusal.hint}"
    if info.forbids_pods:
        return "it forbids user namespaces. Run there: omview doctor"
    if not info.criu and info.serial:
        return "it has no CRIU. Run there: omview doctor --fix"
    return info.settings.guests_why_not
