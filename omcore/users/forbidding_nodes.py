"""Refuses work that only nodes without user namespaces could run."""

from __future__ import annotations

from collections.abc import Iterable

from omcore.common import remedies
from omcore.errors import Refused
from omcore.types import NodeView


def check_some_allow_pods(allowed: Iterable[NodeView]) -> None:
    """Raise `Refused`, with the command for root if this node is among them, if all these nodes forbid pods."""
    nodes = [node for node in allowed if not node.view_only]
    if not (nodes and all(node.info.forbids_pods for node in nodes)):
        return
    node = max(nodes, key=lambda node: node.me)
    who = f"{node.name} forbids" if len(nodes) == 1 else f"All {len(nodes)} nodes that it may use forbid"
    text = f"{who} user namespaces, without which no job can run."
    if node.me and (restriction := remedies.user_namespaces()):
        raise Refused(text, f"On {node.name}, {restriction[1]}")
    raise Refused(text, f"Run on {node.name}: omview doctor")
